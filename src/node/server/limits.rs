//! The limits of the process: its memory, its file descriptors, and the share of those available to HTTP connections.

use std::fs::read_to_string;
use std::path::{Path, PathBuf};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tidings_config::Settings;

/// Descriptors reserved for listeners, links, the admin API and files. Capped at half the limit.
const RESERVED_DESCRIPTORS: u64 = 2048;

/// Raises the soft limit to the hard limit and returns the result, or `None` if unlimited.
pub fn raise_descriptor_limit() -> Option<u64> {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    // On failure, the existing limit is returned.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    getrlimit(Resource::Nofile).current
}

/// Lowers `limits.max_http_connections` to fit the descriptor limit. Returns a warning if it was lowered.
pub fn fit_connections(settings: &mut Settings, limit: Option<u64>) -> Option<String> {
    let limit = limit?;
    let available = usize::try_from(limit - RESERVED_DESCRIPTORS.min(limit / 2)).unwrap_or(usize::MAX);
    let connections = &mut settings.limits.max_http_connections;
    if *connections <= available {
        return None;
    }
    let configured = std::mem::replace(connections, available);
    Some(format!(
        "lowered limits.max_http_connections from {configured} to {available} because the open file limit is {limit}; raise it \
         with LimitNOFILE= (systemd) or --ulimit nofile= (Docker)"
    ))
}

/// Returns the minimum of physical memory and all cgroup limits in bytes, or `u64::MAX` if none is readable.
pub(crate) fn available_memory() -> u64 {
    memory_below(Path::new("/"))
}

fn memory_below(root: &Path) -> u64 {
    let machine = read_to_string(root.join("proc/meminfo")).ok().and_then(|text| machine(&text));
    let groups = read_to_string(root.join("proc/self/cgroup")).unwrap_or_default();
    let limits = groups.lines().filter_map(group_limit_files).flat_map(|(mount, group, file)| {
        let mount = root.join(mount);
        // Limits apply to all descendants. In a container, the cgroup path may be the host's and not exist here; the
        // container's limit is then at the mount point.
        let group: PathBuf = mount.join(group.trim_start_matches('/'));
        let groups: Vec<PathBuf> =
            group.ancestors().take_while(|it| it.starts_with(&mount)).map(Path::to_owned).collect();
        groups.into_iter().filter_map(move |group| read_limit(&group.join(file)))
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
fn read_limit(file: &Path) -> Option<u64> {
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

    #[test]
    fn connection_limit_leaves_reserved_descriptors() {
        for (limit, connections) in
            [(None, 16_384), (Some(1 << 20), 16_384), (Some(18_432), 16_384), (Some(8_192), 6_144), (Some(256), 128)]
        {
            let mut settings = Settings::default();
            assert_eq!(fit_connections(&mut settings, limit).is_some(), connections < 16_384);
            assert_eq!(settings.limits.max_http_connections, connections);
        }
    }

    /// Detects the limit in a fake root directory.
    fn with_files(files: &[(&str, &str)]) -> u64 {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in files {
            let path = root.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        memory_below(root.path())
    }

    const MACHINE: (&str, &str) = ("proc/meminfo", "MemTotal:        4096 kB\nMemFree:         100 kB\n");

    #[test]
    fn defaults_to_physical_memory() {
        assert_eq!(with_files(&[MACHINE]), 4 << 20);
        assert_eq!(with_files(&[]), u64::MAX);
        assert!((64 << 20..u64::MAX).contains(&available_memory()), "implausible limit on this machine");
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
