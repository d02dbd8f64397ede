//! Interaction with the operating system: resource limits, networking, signals and systemd.

mod canary;
mod default_places;
mod descriptors;
mod disk;
mod doctor;
mod families;
mod mtu;
mod network_loss;
mod open_paths;
mod output;
mod per_host_limits;
mod preparation;
mod resource_exhaustion;
mod restart;
mod secrets;
mod slow_link;
mod startup_retry;
mod strangers;
mod systemd;

use std::net::{Ipv4Addr, SocketAddr};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use tidings_testkit::binary::binary;
use tidings_testkit::namespace::Namespace;
use tidings_testkit::process::{Process, Run};
use tidings_testkit::route::Route;
use tidings_testkit::udp_client::Client;

/// Settings that avoid conflicts between concurrent trackers.
const EPHEMERAL_PORTS: [&str; 4] = [
    "node.data_dir=off",
    "announce.udp_listen=[\"127.0.0.1:0\"]",
    "announce.http_listen=[\"127.0.0.1:0\"]",
    "admin.listen=off",
];

/// Runs the binary in a clean environment, after the shell command `first`.
fn shell_command(first: &str) -> Command {
    let mut command = Command::new("sh");
    command.arg("-c").arg(format!("{first}; exec \"$0\" \"$@\"")).arg(binary());
    without_environment(&mut command);
    command
}

fn without_environment(command: &mut Command) {
    tidings_testkit::binary::clear_environment(command);
    command.env("TIDINGS_NODE__DATA_DIR", "off").stdin(Stdio::null());
}

fn code_and_stderr(output: &Output) -> (Option<i32>, String) {
    (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
}

/// Returns a loopback address unique to this process, for trackers that cannot report an ephemeral port.
fn unique_address(port: u16) -> SocketAddr {
    let [.., a, b] = std::process::id().to_be_bytes();
    (Ipv4Addr::new(127, 87, a, b), port).into()
}

/// Whether the tracker responds to a UDP connect request.
fn responds(tracker: SocketAddr) -> bool {
    Client::over(Route::to(tracker).timeout(Duration::from_millis(200))).is_some()
}

/// Starts a tracker in a namespace.
fn serve_in(namespace: &Namespace, settings: &[&str]) -> Process {
    let mut command = namespace.command(&binary());
    without_environment(command.arg("serve").settings(settings));
    Process::spawn(command)
}
