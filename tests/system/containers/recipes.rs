//! The Compose forms of the recipes, with the commands that the manual prints.

use std::fs;

use tempfile::TempDir;
use tidings_testkit::process::Run;
use tidings_testkit::tls;
use tidings_testkit::wait::wait_for;

use super::engine::{self, TOOLS_CONFIG, docker, try_docker};
use crate::guide;

/// A directory with the production Compose file, which also stands for the root of the host's file system.
struct Host(TempDir);

impl Host {
    fn new() -> Self {
        let host = Self(TempDir::new().unwrap());
        // The network of an idle container stands for the host's, whose ports other tests need.
        let label = format!("--label={}={}", engine::LABEL, engine::project());
        let image = format!("{}-keepalived", engine::image());
        let network = docker(&["run", "-di", &label, "--add-host=eu.example.org:127.0.0.1", &image, "/bin/sh"]);
        let file = include_str!("../../../deploy/compose/docker-compose.yml");
        assert!(file.contains("network_mode: host"));
        host.write("docker-compose.yml", &file.replace("mode: host", &format!("mode: container:{network}")));
        host.write(".env", &format!("TIDINGS_IMAGE={}", engine::image()));
        host.succeed("mkdir -p /srv/files /usr/local/sbin");
        host
    }

    /// Moves the host's paths in `text` into the directory.
    fn relocate(&self, text: &str) -> String {
        let root = self.0.path().display();
        let mut text = text.to_owned();
        for path in ["/srv/", "/usr/local/", "/etc/tidings", "/var/backups"] {
            text = text.replace(path, &format!("{root}{path}"));
        }
        text
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.0.path().join(name), text).unwrap();
    }

    /// Returns the exit code and the output of a script.
    fn run(&self, script: &str) -> (i32, String) {
        let mut shell = engine::command(300, "sh");
        shell.args(["-ec", &self.relocate(script)]).current_dir(self.0.path());
        shell.env("COMPOSE_PROJECT_NAME", engine::project());
        if try_docker(&["compose", "version"]).is_none() {
            shell.env("DOCKER_CONFIG", TOOLS_CONFIG);
        }
        shell.outcome()
    }

    #[track_caller]
    fn succeed(&self, script: &str) -> String {
        let (code, output) = self.run(script);
        assert_eq!(code, 0, "{script}: {output}");
        output
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        engine::remove(&engine::project());
    }
}

#[test]
#[ignore = "needs docker, compose-v2, transmission-create"]
fn own_files_are_listed() {
    let host = Host::new();
    host.write("srv/files/release.iso", "content");
    host.succeed(&guide::commands("own-files", 3).join("\n"));
    let table = host.succeed(&guide::commands("own-files", 8).join("\n"));
    assert!(table.contains("release.iso"), "{table}");

    let shown = host.succeed("transmission-show /srv/torrents/release.iso.torrent");
    let listed = host.succeed("docker compose exec tidings tidings acl export allowed-torrents");
    let hash = listed.split_whitespace().find(|word| word.len() == 40).expect(&listed);
    assert!(shown.contains(hash), "{shown}");

    let (_, refusal) =
        host.run(&format!("docker compose exec -u 0 tidings tidings acl remove allowed-torrents {hash}"));
    assert!(refusal.contains("run this as the node's user"), "{refusal}");
}

#[test]
#[ignore = "needs docker, compose-v2, root"]
fn https_is_served_and_checked_against_the_root_certificates() {
    let host = Host::new();
    host.succeed("docker compose run --rm tidings cluster init --region eu");
    host.write("usr/local/sbin/tidings-certificate", &host.relocate(&guide::block("https", "sh", 1)));
    host.succeed(&guide::commands("https", 3).join("\n"));
    // These are the files and the variable with which certbot runs the hook.
    tls::write_certificate(host.0.path(), "eu.example.org", 2100);
    host.succeed("cp cert.pem fullchain.pem && cp key.pem privkey.pem");
    host.succeed("RENEWED_LINEAGE=. sh /usr/local/sbin/tidings-certificate");
    host.write("docker-compose.override.yml", &host.relocate(&guide::block("https", "yaml", 1)));

    let [up, probe] = &guide::commands("https", 4)[..] else { panic!("unexpected commands") };
    host.succeed(up);
    // No public authority has signed this certificate.
    let (_, refusal) = host.run(probe);
    assert!(refusal.contains("UnknownIssuer"), "{refusal}");
    host.succeed(&probe.replace("exec", "exec --env SSL_CERT_FILE=/tls/cert.pem"));
}

#[test]
#[ignore = "needs docker, compose-v2, root"]
fn lost_volumes_do_not_open_a_closed_tracker() {
    let host = Host::new();
    host.succeed("docker compose run --rm tidings cluster init --region eu --set acl.mode=allow");
    host.succeed("docker compose up --wait");
    let back_up = guide::commands("install", 7).join("\n").replace("sudo ", "");
    host.succeed(&back_up);
    assert_eq!(host.succeed("stat --format %a /var/backups/tidings/*"), "600\n");
    // This stands for cron, and keeps the job's command.
    let crontab = "crontab() { [ $1 = - ] && cut -d ' ' -f 6- >nightly; }";
    host.succeed(&format!("{crontab}\n{}", guide::commands("backup", 2).join("\n")));
    host.succeed("sh nightly");
    let backups = host.succeed("sha256sum /var/backups/tidings/*");

    for volumes in ["settings", "settings data"] {
        host.succeed("docker compose down");
        for volume in volumes.split(' ') {
            docker(&["volume", "rm", &format!("{}_{volume}", engine::project())]);
        }
        assert_ne!(host.run("docker compose up --wait").0, 0, "without {volumes}");
        let log = host.succeed("docker compose logs");
        assert!(
            ["init", "join", "restore"].iter().all(|name| log.contains(&format!("tidings cluster {name}"))),
            "{log}"
        );
        assert!(!log.contains("is running"), "{log}");
    }
    assert_ne!(host.run(&back_up).0, 0);

    host.succeed("docker compose run --rm tidings cluster init --region eu");
    host.succeed("docker compose up --wait --force-recreate");
    let (code, text) = host.run("sh nightly");
    assert!(code == 1 && text.contains("is of another cluster"), "{text}");
    assert_eq!(host.succeed("sha256sum /var/backups/tidings/*"), backups);

    host.succeed("docker compose down --volumes");
    host.succeed(&guide::commands("backup", 5)[0].replace("FILE", "$(ls /var/backups/tidings/* | tail -n 1)"));
    host.succeed("docker compose up --wait --force-recreate");
    assert!(host.succeed("docker compose exec tidings tidings probe").contains("has an allow list"));
}

#[test]
#[ignore = "needs docker, compose-v2"]
fn empty_folders_and_another_user_do_not_open_a_tracker() {
    let host = Host::new();
    let file = fs::read_to_string(host.0.path().join("docker-compose.yml")).unwrap();
    for folders in [&["settings", "data"][..], &["settings"]] {
        let with_folder = |file: String, name: &&str| file.replace(&format!("- {name}:"), &format!("- ./{name}:"));
        host.write("docker-compose.yml", &folders.iter().fold(file.clone(), with_folder));
        let (code, log) = host.run("timeout 20 docker compose run --rm tidings");
        assert!(code == 2 && log.contains("not set up"), "{folders:?}: {log}");
    }
    let run = format!("timeout 20 docker run --rm --network=none --label={}={}", engine::LABEL, engine::project());
    for flags in ["--user 4711 --env HOME=/tmp --tmpfs /tmp", "--tmpfs /var/lib/tidings:ro"] {
        let (code, log) = host.run(&format!("{run} {flags} {}", engine::image()));
        assert!(code == 2 && log.contains("node.data_dir"), "{flags}: {log}");
    }
}

#[test]
#[ignore = "needs docker"]
fn container_without_settings_keeps_its_state() {
    let label = format!("--label={}={}", engine::LABEL, engine::project());
    let node = docker(&["run", "-d", "--network=none", "--read-only", &label, &engine::image()]);
    let acl = |arguments: &[&str]| {
        wait_for("the node answers", || try_docker(&[&["exec", &node, "tidings", "acl"], arguments].concat()))
    };
    let hash = "ab".repeat(20);
    acl(&["add", "denied-torrents", &hash]);
    docker(&["restart", &node]);
    assert_eq!(acl(&["export", "denied-torrents"]), hash);
    engine::remove(&engine::project());
}
