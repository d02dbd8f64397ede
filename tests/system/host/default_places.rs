//! The default data directories of the last release, which `PREVIOUS_BINARY` names.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;
use tidings_testkit::binary::binary;
use tidings_testkit::http;
use tidings_testkit::process::{Process, Run};
use tidings_testkit::wait::wait_until;

use super::unique_address;

const LISTED: [u8; 20] = [1; 20];

/// Root on a host whose `/var/lib` is a temporary directory.
struct Host(TempDir);

impl Host {
    fn new() -> Self {
        let host = Self(TempDir::new().unwrap());
        fs::create_dir(host.0.path().join("lib")).unwrap();
        host
    }

    /// `variables` have paths below the host's directory.
    fn command(&self, program: &Path, variables: &[(&str, &str)], port: u16) -> Command {
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", "mount --bind lib /var/lib && exec \"$0\" \"$@\""]).arg(program);
        command.current_dir(self.0.path()).env_clear().env("PATH", std::env::var_os("PATH").unwrap());
        command.env("HOME", self.0.path().join("home")).env("TIDINGS_CONFIG", "");
        command.envs(variables.iter().map(|(name, path)| (name, self.0.path().join(path))));
        command.env("TIDINGS_ANNOUNCE__UDP_LISTEN", "[]");
        command.env("TIDINGS_ANNOUNCE__HTTP_LISTEN", format!("['{}']", unique_address(port)));
        command.env("TIDINGS_ADMIN__LISTEN", unique_address(port + 1).to_string());
        command
    }

    fn start(&self, program: &Path, variables: &[(&str, &str)], port: u16) -> Process {
        let node = Process::spawn(self.command(program, variables, port));
        node.wait_until("it is ready", || http::is_ok(unique_address(port + 1), "/readyz"));
        node
    }
}

fn previous() -> PathBuf {
    std::env::var_os("PREVIOUS_BINARY").expect("PREVIOUS_BINARY is not set").into()
}

#[track_caller]
fn assert_whole(port: u16) {
    assert_eq!(http::scrape(unique_address(port), &[LISTED]), [[0, 0, 1]]);
    assert!(!http::get(unique_address(port), &http::announce_target(&[2; 20], 6881, "")).is_served());
}

#[test]
#[ignore = "needs root, unshare, PREVIOUS_BINARY"]
fn data_opens_whole_from_each_place_and_after_a_rollback() {
    let default_value = ("XDG_STATE_HOME", "home/.local/state");
    let custom = ("XDG_STATE_HOME", "state");
    let service = ("STATE_DIRECTORY", "service");
    // The variables before and after the upgrade, and whether a trial has had the first directory.
    let cases: [(&[_], &[_], bool); 7] = [
        (&[], &[], false),
        (&[], &[default_value], false),
        (&[default_value], &[], false),
        (&[custom], &[custom], false),
        (&[service], &[service], false),
        (&[], &[], true),
        (&[default_value], &[default_value], true),
    ];
    for (before, after, has_trial) in cases {
        let host = Host::new();
        let trial = has_trial.then(|| host.start(&previous(), before, 7300));
        let node = host.start(&previous(), before, 7310);
        for arguments in [&format!("acl add allowed-torrents {}", hex::encode(LISTED)), "config set acl.mode=allow"] {
            host.command(&previous(), before, 7310).args(arguments.split(' ')).succeed();
        }
        http::announce(unique_address(7310), &LISTED, 6881, "");
        node.shut_down();
        drop(trial);

        if has_trial {
            let unknown = Process::spawn(host.command(&binary(), after, 7320));
            wait_until("it has ended or serves", || {
                !unknown.is_alive() || http::is_ok(unique_address(7321), "/readyz")
            });
            assert!(unknown.log().contains("any of these") && unknown.log().contains("node-2"), "{}", unknown.log());
        }
        for (program, variables, port) in [(binary(), after, 7310), (binary(), after, 7320), (previous(), before, 7320)]
        {
            let node = host.start(&program, variables, port);
            assert_whole(port);
            node.shut_down();
        }
    }
}
