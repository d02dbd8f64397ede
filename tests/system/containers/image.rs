//! Image contents and the Compose lifecycle.

use std::time::Duration;

use tidings_testkit::figures::Figures;
use tidings_testkit::wait::{wait_for, wait_until};

use super::cluster::{Cluster, NODES};
use super::engine::{self, Compose, docker, try_docker};

/// Complete contents of the image.
const FILES: [&str; 21] = [
    "all-keys/",
    "all-keys/ap-1/",
    "all-keys/ap-2/",
    "all-keys/eu-1/",
    "all-keys/eu-2/",
    "all-keys/eu-3/",
    "all-keys/us-1/",
    "all-keys/us-2/",
    "data/",
    "keys/",
    "licences/",
    "licences/LICENSE-APACHE",
    "licences/LICENSE-MIT",
    "licences/THIRD-PARTY-NOTICES",
    "usr/",
    "usr/bin/",
    "usr/bin/tidings",
    "usr/bin/tidings-edge",
    "var/",
    "var/lib/",
    "var/lib/tidings/",
];
/// Directories that Docker adds to every container.
const RUNTIME_DIRS: [&str; 4] = ["dev/", "etc/", "proc/", "sys/"];

#[test]
#[ignore = "needs docker"]
fn contains_only_static_binaries() {
    let image = engine::image();
    let mut figures = Figures::default();
    let size: f64 = docker(&["image", "inspect", "--format", "{{.Size}}", &image]).parse().unwrap();
    figures.note("image size", format!("{:.1} MB", size / 1e6));
    let user = docker(&["image", "inspect", "--format", "{{.Config.User}}", &image]);
    figures.check("image user", &user, "65532:65532", user == "65532:65532");
    // The image has no libraries, so a binary that runs is static.
    let version = docker(&["run", "--rm", "--network", "none", "--no-healthcheck", &image, "--version"]);
    assert_eq!(version, format!("tidings {}", env!("CARGO_PKG_VERSION")));
    let version = docker(&["run", "--rm", "--network", "none", "--entrypoint", "tidings-edge", &image, "--version"]);
    assert_eq!(version, format!("tidings-edge {}", env!("CARGO_PKG_VERSION")));

    let label = format!("{}={}", engine::LABEL, engine::project());
    let container = docker(&["create", "--label", &label, &image]);
    let mut list = engine::command(60, "sh");
    let files = engine::output(list.args(["-c", &format!("docker export {container} | tar --list")]));
    docker(&["rm", "--force", &container]);
    let is_runtime_file =
        |file: &&str| file.starts_with(".dockerenv") || RUNTIME_DIRS.iter().any(|name| file.starts_with(name));
    let mut files: Vec<&str> = files.lines().filter(|file| !is_runtime_file(file)).collect();
    files.sort_unstable();
    assert_eq!(files, FILES);
    figures.assert_passed();
}

#[test]
#[ignore = "needs docker"]
fn compose_starts_and_removes_cluster() {
    lifecycle(&Cluster::start());
}

#[test]
#[ignore = "needs docker, compose-v2"]
fn compose_v2_starts_and_removes_cluster() {
    lifecycle(&Cluster::start_with(Compose::v2().expect("Compose v2 is not installed"), &[]));
}

/// Checks startup, key isolation, replication and teardown.
fn lifecycle(cluster: &Cluster) {
    let mut figures = Figures::default();
    check_startup(cluster, &mut figures);
    let exec = |args: &[&str]| docker(&[&["exec", &cluster.container("us-2"), "/usr/bin/tidings"], args].concat());
    // Without flags: the admin address comes from the container's settings.
    let command = ["exec", &cluster.container("us-2"), "/usr/bin/tidings", "status"];
    let status = wait_for("status reports no error", || try_docker(&command));
    assert!(NODES.iter().all(|node| status.contains(node)), "{status}");
    check_key_isolation(cluster);
    exec(&["probe", "--target", "udp://eu-1:6969", "--target", "udp://ap-2:6969"]);
    check_network_loss(cluster);
    check_teardown(cluster, &mut figures);
    figures.assert_passed();
}

fn check_startup(cluster: &Cluster, figures: &mut Figures) {
    let name = format!("Compose {}: time until all nodes are healthy", cluster.compose.version());
    figures.within(&name, cluster.healthy_after, Duration::from_secs(60));
    // A second `up` changes nothing: the containers and the keys stay the same.
    let ids =
        || NODES.map(|node| docker(&["inspect", "--format", "{{.Id}} {{.State.StartedAt}}", &cluster.container(node)]));
    let before = ids();
    cluster.compose(&["up", "-d"]);
    assert_eq!(ids(), before);
    let keys = docker(&["logs", "--tail", "1", &cluster.container("keys")]);
    assert!(keys.contains("nothing changed"), "{keys}");
}

/// Checks that a node mounts only its own keys, not the CA key, and sees renewals by the `keys` service.
fn check_key_isolation(cluster: &Cluster) {
    let archived = |node: &str, path: &str, tar: &str| {
        let line = format!("docker cp {}:{path} - | tar {tar}", cluster.container(node));
        engine::output(engine::command(60, "sh").args(["-c", &line]))
    };
    for node in NODES {
        let names = ["inspect", "--format", "{{range .Mounts}}{{.Name}} {{end}}", &cluster.container(node)];
        let names = docker(&names);
        let mut volumes: Vec<&str> = names.split_whitespace().collect();
        volumes.sort_unstable();
        assert_eq!(volumes, ["", "-keys"].map(|end| format!("{}_{node}{end}", cluster.name)));
        let files = archived(node, "/keys", "--list");
        let mut files: Vec<&str> = files.lines().filter_map(|file| file.strip_prefix("keys/")).collect();
        files.sort_unstable();
        assert_eq!(files, ["", "ca.pem", "gossip.keys", "node.key", "node.pem", "read-token", "secret"], "{node}");
    }
    let certificates = || ["ap-1", "ap-2"].map(|node| archived(node, "/keys/node.pem", "--extract --to-stdout"));
    let before = certificates();
    cluster.compose(&["run", "--rm", "-T", "keys", "cluster", "keys", "renew", "/all-keys", "--node", "ap-2"]);
    let after = certificates();
    assert!(after[0] == before[0] && after[1] != before[1], "only the certificate of ap-2 must change");
}

/// Checks that a node follows its keepalived container into the network namespace that a restart gives it.
fn check_network_loss(cluster: &Cluster) {
    let started_at = || docker(&["inspect", "--format", "{{.State.StartedAt}}", &cluster.container("eu-2")]);
    let before = started_at();
    docker(&["restart", "--time", "0", &cluster.keepalived("eu-2")]);
    wait_until("eu-2 restarts", || started_at() != before);
    cluster.wait_ready();
}

fn check_teardown(cluster: &Cluster, figures: &mut Figures) {
    cluster.down();
    let left = engine::resources(&cluster.name);
    let name = format!("Compose {}: resources left after down -v", cluster.compose.version());
    figures.zero(&name, left.iter().map(Vec::len).sum::<usize>() as u64);
}
