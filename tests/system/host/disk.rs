//! Full disks, simulated with a file size limit, and secret file permissions.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use tempfile::TempDir;
use tidings_testkit::binary::command;
use tidings_testkit::process::Run;
use tidings_testkit::tls;
use tidings_testkit::tracker::TrackerProcess;

use super::{EPHEMERAL_PORTS, code_and_stderr, shell_command};

/// Files can be created, but nothing can be written to them.
const FULL_DISK: &str = "trap '' XFSZ; ulimit -f 0";

fn names(dir: &Path) -> Vec<String> {
    let mut names: Vec<_> =
        fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort_unstable();
    names
}

#[test]
#[ignore = "slow"]
fn first_start_recovers_from_full_disk() {
    let dir = TempDir::new().unwrap();
    let data = format!("node.data_dir={}", dir.path().display());
    let mut full = shell_command(FULL_DISK);
    let (code, errors) = code_and_stderr(
        &full.arg("serve").settings(EPHEMERAL_PORTS).settings([&data, "node.startup_timeout=0s"]).output().unwrap(),
    );
    assert!(code == Some(1) && errors.contains("cannot write a new secret"), "{code:?}: {errors}");
    assert!(!names(dir.path()).iter().any(|name| name.starts_with("secret")), "{:?}", names(dir.path()));

    let tracker = TrackerProcess::start(&[data]);
    assert_eq!(fs::read_to_string(dir.path().join("secret")).unwrap().len(), 65);
    tracker.terminate();
}

#[test]
#[ignore = "needs root"]
fn metadata_recovers_from_full_disk() {
    let dir = TempDir::new().unwrap();
    // Leaves no room for the first bytes of any file. Only the output of the second start counts.
    let script = r#"mount -t tmpfs -o size=8m tmpfs "$DIR" && cd "$DIR" && head -c 32 /dev/urandom | od -An -tx1 |
        tr -d ' \n' >secret && { cat /dev/zero >filler; timeout 5 "$@" >/dev/null; rm filler; timeout 5 "$@"; }"#;
    let mut shell = std::process::Command::new("unshare");
    shell.args(["--mount", "sh", "-c", script, "sh"]).arg(tidings_testkit::binary::binary()).env("DIR", dir.path());
    let settings = ["node.data_dir=.", "node.startup_timeout=0s"];
    let output = shell.arg("serve").settings(EPHEMERAL_PORTS).settings(settings).output().unwrap();
    let (_, errors) = code_and_stderr(&output);
    assert!(!errors.contains("damage"), "{errors}");
    assert!(String::from_utf8_lossy(&output.stdout).contains("Tidings is running"), "{errors}");
}

#[test]
#[ignore = "slow"]
fn key_commands_recover_from_full_disk() {
    let dir = TempDir::new().unwrap();
    let path = dir.path().to_str().unwrap();
    let init = ["cluster", "keys", "init", "--if-missing", path, "--node", "a", "b"];
    let rotate = ["cluster", "keys", "rotate", path, "gossip"];

    let (code, errors) = code_and_stderr(&shell_command(FULL_DISK).args(init).output().unwrap());
    assert!(code == Some(1) && errors.starts_with("error: cannot write"), "{code:?}: {errors}");
    assert_eq!(names(dir.path()), [""; 0]);
    command(None).args(init).succeed();
    let made = ["a", "b", "ca.key", "ca.pem", "issued"];
    assert_eq!(names(dir.path()), made);

    let keys = || ["a", "b"].map(|node| fs::read_to_string(dir.path().join(node).join("gossip.keys")).unwrap());
    let before = keys();
    let (code, errors) = code_and_stderr(&shell_command(FULL_DISK).args(rotate).output().unwrap());
    assert!(code == Some(1) && errors.starts_with("error: cannot write"), "{code:?}: {errors}");
    assert_eq!(keys(), before);
    command(None).args(rotate).succeed();
    let [a, b] = keys();
    assert!(a == b && a.len() > before[0].len(), "{a}");
    assert_eq!(names(dir.path()), made);
    assert_eq!(names(&dir.path().join("a")), ["ca.pem", "gossip.keys", "node.key", "node.pem", "read-token", "secret"]);
}

#[test]
#[ignore = "slow"]
fn warns_about_world_accessible_secrets() {
    let dir = TempDir::new().unwrap();
    let path = |name: &str| dir.path().join(name);
    tls::self_signed(dir.path(), "localhost");
    fs::write(path("secret"), "5a".repeat(32)).unwrap();
    let of = |key: &str, name: &str| format!("{key}={}", path(name).display());
    let settings =
        [of("tls.cert_file", "cert.pem"), of("tls.key_file", "key.pem"), of("cluster.secret_file", "secret")];
    for (mode, warnings) in [(0o640, 0), (0o644, 2), (0o602, 2)] {
        for name in ["key.pem", "secret"] {
            fs::set_permissions(path(name), Permissions::from_mode(mode)).unwrap();
        }
        let log = TrackerProcess::start(&settings).log();
        let found = log.lines().filter(|line| line.contains("WARN") && line.contains("chmod o= ")).count();
        assert_eq!(found, warnings, "{mode:o}: {log}");
    }
}
