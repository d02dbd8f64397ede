//! The binary under test.

use std::ffi::OsStr;
use std::path::PathBuf;
use std::process::Command;

/// Returns `TEST_BINARY` if set, or else the binary that cargo built for this test.
pub fn binary() -> PathBuf {
    let built = || std::env::var_os("CARGO_BIN_EXE_tidings").expect("run this test with cargo, or set TEST_BINARY");
    std::env::var_os("TEST_BINARY").unwrap_or_else(built).into()
}

/// Returns a command for the binary with a clean environment, optionally pinned to a core.
pub fn command(core: Option<u64>) -> Command {
    match core {
        Some(core) => {
            let mut taskset = isolated("taskset");
            taskset.args(["-c", &core.to_string()]).arg(binary());
            taskset
        }
        None => isolated(binary()),
    }
}

/// Returns the `tidings-edge` beside [`binary`].
pub fn edge_binary() -> PathBuf {
    binary().with_file_name("tidings-edge")
}

/// Returns a command for [`edge_binary`] with a clean environment.
pub fn edge_command() -> Command {
    isolated(edge_binary())
}

fn isolated(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    clear_environment(&mut command);
    // Ignores the settings of a node that is installed on this host.
    command.env("TIDINGS_CONFIG", "").stdin(std::process::Stdio::null());
    command
}

/// Leaves only `PATH`, and keeps a node from the default data directory of the user who runs the tests.
///
/// The default place that it gets points to data that is gone, so a node must be given a directory, or `"off"`.
pub fn clear_environment(command: &mut Command) {
    command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    command.env("XDG_STATE_HOME", concat!(env!("CARGO_MANIFEST_DIR"), "/no-state"));
}

/// Parses an environment variable as an integer, or returns `default` if it is unset.
pub fn env_number(variable: &str, default: u64) -> u64 {
    std::env::var(variable).map_or(default, |value| value.parse().expect(variable))
}

/// Returns the directory in `PATH` that contains `program`.
pub fn directory_of(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).find(|directory| directory.join(program).is_file())
}
