//! Detection of the process's memory limit.

use std::fs::read_to_string;
use std::path::{Path, PathBuf};

/// Returns the minimum of physical memory and all cgroup limits in bytes, or `u64::MAX` if none is readable.
pub(crate) fn available() -> u64 {
    available_below(Path::new("/"))
}

fn available_below(root: &Path) -> u64 {
    let machine = read_to_string(root.join("proc/meminfo")).ok().and_then(|text| machine(&text));
    let groups = read_to_string(root.join("proc/self/cgroup")).unwrap_or_default();
    let limits = groups.lines().filter_map(group_limit_files).flat_map(|(mount, group, file)| {
        let mount = root.join(mount);
        // Limits apply to all descendants. In a container, the cgroup path may be the host's and not exist here; the
        // container's limit is then at the mount point.
        let group: PathBuf = mount.join(group.trim_start_matches('/'));
        let groups: Vec<PathBuf> =
            group.ancestors().take_while(|it| it.starts_with(&mount)).map(Path::to_owned).collect();
        groups.into_iter().filter_map(move |group| limit(&group.join(file)))
    });
    limits.chain(machine).min().unwrap_or(u64::MAX)
}

/// Maps a line of `/proc/self/cgroup` to its mount point, cgroup and limit file. The line is `0::/group` in cgroup v2
/// and `9:memory:/group` in v1.
fn group_limit_files(line: &str) -> Option<(&'static str, &str, &'static str)> {
    let mut parts = line.splitn(3, ':');
    let id = parts.next()?;
    let controllers = parts.next()?;
    let group = parts.next()?;
    if id == "0" && controllers.is_empty() {
        return Some(("sys/fs/cgroup", group, "memory.max"));
    }
    let is_memory = controllers.split(',').any(|controller| controller == "memory");
    is_memory.then_some(("sys/fs/cgroup/memory", group, "memory.limit_in_bytes"))
}

/// Reads a limit file. Returns `None` for `max`.
fn limit(file: &Path) -> Option<u64> {
    read_to_string(file).ok()?.trim().parse().ok()
}

/// Parses `MemTotal` from `/proc/meminfo`, in bytes.
fn machine(meminfo: &str) -> Option<u64> {
    let line = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kibibytes: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    kibibytes.checked_mul(1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Detects the limit in a fake root directory.
    fn with_files(files: &[(&str, &str)]) -> u64 {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in files {
            let path = root.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        available_below(root.path())
    }

    const MACHINE: (&str, &str) = ("proc/meminfo", "MemTotal:        4096 kB\nMemFree:         100 kB\n");

    #[test]
    fn defaults_to_physical_memory() {
        assert_eq!(with_files(&[MACHINE]), 4 << 20);
        assert_eq!(with_files(&[]), u64::MAX);
        assert!((64 << 20..u64::MAX).contains(&available()), "implausible limit on this machine");
    }

    #[test]
    fn uses_lowest_ancestor_limit() {
        let group = ("proc/self/cgroup", "0::/system.slice/tidings.service\n");
        let own = |limit| ("sys/fs/cgroup/system.slice/tidings.service/memory.max", limit);
        let above = |limit| ("sys/fs/cgroup/system.slice/memory.max", limit);
        assert_eq!(with_files(&[MACHINE, group, own("1048576\n"), above("max\n")]), 1 << 20);
        assert_eq!(with_files(&[MACHINE, group, own("max\n"), above("2097152\n")]), 2 << 20);
        assert_eq!(with_files(&[MACHINE, group, own("max\n"), above("max\n")]), 4 << 20);
        assert_eq!(with_files(&[MACHINE, group, own("8388608\n")]), 4 << 20, "capped at physical memory");
    }

    #[test]
    fn finds_container_limit_at_mount_point() {
        let limit = ("sys/fs/cgroup/memory.max", "3145728\n");
        assert_eq!(with_files(&[MACHINE, ("proc/self/cgroup", "0::/\n"), limit]), 3 << 20);
        let host = ("proc/self/cgroup", "11:cpu,cpuacct:/docker/1\n9:memory:/docker/1\n0::/docker/1\n");
        let limit = ("sys/fs/cgroup/memory/memory.limit_in_bytes", "3145728\n");
        assert_eq!(with_files(&[MACHINE, host, limit]), 3 << 20);
        let none = ("sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712\n");
        assert_eq!(with_files(&[MACHINE, host, none]), 4 << 20);
    }
}
