//! `deploy/docker/up`, which starts the cluster without a registry.

use std::net::UdpSocket;
use std::os::unix::fs::symlink;
use std::process::Output;

use tempfile::TempDir;

use super::cluster::Cluster;
use super::engine::{self, Compose, TOOLS_CONFIG, docker};

/// Runs the script with the library of the test build, and with `cargo` replaced by `cargo_stand_in`.
fn up(cluster: &Cluster, cargo_stand_in: &str, docker_config: Option<&str>) -> Output {
    let bin = TempDir::new().unwrap();
    symlink(cargo_stand_in, bin.path().join("cargo")).unwrap();
    let mut command = engine::command(600, "deploy/docker/up");
    command.args(["--detach", "keys"]).current_dir(env!("CARGO_MANIFEST_DIR")).envs(cluster.variables());
    command.env("PATH", format!("{}:{}", bin.path().display(), std::env::var("PATH").unwrap()));
    command.envs(docker_config.map(|dir| ("DOCKER_CONFIG", dir))).output().unwrap()
}

#[test]
#[ignore = "needs docker, compose-v2"]
fn names_a_busy_port_before_compiling_and_builds_both_images() {
    // The host's Compose, which is version 1 on Debian 12, and then version 2.
    for docker_config in [None, Some(TOOLS_CONFIG)] {
        let cluster = Cluster::new(Compose::any().unwrap(), format!("{}-offline", engine::project()));
        let port = cluster.published("eu").port();
        let other_program = UdpSocket::bind(("0.0.0.0", port)).unwrap();
        let refused = String::from_utf8(up(&cluster, "/bin/false", docker_config).stderr).unwrap();
        assert!(refused.starts_with(&format!("error: port {port} is in use; ")), "{refused}");
        assert_eq!(refused.lines().count(), 1, "{refused}");
        drop(other_program);

        let output = up(&cluster, "/bin/true", docker_config);
        assert!(output.status.success(), "{output:?}");
        assert_eq!(docker(&["wait", &cluster.container("keys")]), "0");
        let images = [cluster.image.clone(), format!("{}-keepalived", cluster.image)];
        drop(cluster);
        // Fails unless both exist.
        docker(&["image", "rm", &images[0], &images[1]]);
    }
}
