//! Every build reads the directories and backups of all released formats, and refuses newer ones.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use tempfile::TempDir;
use tidings_cluster::KeyDir;
use tidings_common::format::{NEWEST, VERSION};
use tidings_common::frozen::{Format, Tree};
use tidings_node::server::Launch;
use tidings_pki as pki;
use tidings_testkit::binary::command;
use tidings_testkit::clock::{TestClock, now_millis};
use tidings_testkit::http;
use tidings_testkit::node::{Node, local_settings};
use tidings_testkit::tracker::TrackerProcess;
use tidings_testkit::wait::wait_until;

const TORRENT: [u8; 20] = [0x61; 20];
const DENIED: &str = "dddddddddddddddddddddddddddddddddddddddd";
const TEN_YEARS: Duration = Duration::from_hours(10 * 365 * 24);
const NEWER: u16 = NEWEST + 1;
const PRIVATE_SETTINGS: &str = "[node]\ndata_dir = \"data\"\n\n[private]\nenabled = true\n";

/// A directory with a node's `data`. That of a sample also has the `time` at which it was written.
struct Host(TempDir);

impl Host {
    fn new() -> Self {
        Self(TempDir::new().unwrap())
    }

    fn with_sample(sample: &Tree) -> Self {
        let host = Self::new();
        sample.write(host.0.path());
        host
    }

    fn into_sample(self) -> Tree {
        fs::write(self.path("time"), now_millis().to_string()).unwrap();
        let mut sample = Tree::read(self.0.path());
        // The first is large, and the second describes the machine.
        sample.0.retain(|file, _| !file.ends_with("reserve") && !file.ends_with("facts.json"));
        sample
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Returns a clock that starts `later` than the sample was written.
    fn clock(&self, later: Duration) -> Arc<TestClock> {
        let written: u64 = fs::read_to_string(self.path("time")).unwrap().parse().unwrap();
        // Rounded up, so that the clock is never behind the sample.
        TestClock::skewed((written as i64 - now_millis() as i64) / 1000 + 1 + later.as_secs() as i64)
    }

    fn spawn(&self, is_private: bool) -> TrackerProcess {
        let data_dir = format!("node.data_dir={}", self.path("data").display());
        TrackerProcess::start(&[data_dir, format!("private.enabled={is_private}"), "announce.threads=1".into()])
    }

    fn start(&self, is_private: bool, later: Duration) -> Node {
        let mut settings = local_settings(1);
        settings.node.data_dir = tidings_config::DataDir::Named(self.path("data"));
        settings.private.enabled = is_private;
        let launch = Launch { features: tidings::FEATURES, ..Launch::default() };
        Node::launch(launch, settings, self.clock(later), None).unwrap()
    }

    fn command(&self, arguments: &str) -> Command {
        let mut command = command(None);
        command.current_dir(self.0.path()).args(arguments.split(' '));
        command
    }

    fn run(&self, arguments: &str) -> Output {
        self.command(arguments).output().unwrap()
    }

    fn try_admin(&self, addr: SocketAddr, arguments: &str) -> Output {
        self.run(&format!("{arguments} --admin {addr} --token-file data/admin-token"))
    }

    #[track_caller]
    fn admin(&self, addr: SocketAddr, arguments: &str) -> String {
        succeed(self.try_admin(addr, arguments))
    }

    fn wait_for_users(&self, addr: SocketAddr) {
        wait_until("the node has its users", || self.try_admin(addr, "private user list").status.success());
    }

    /// Asserts that a command fails with the reason, and changes nothing.
    #[track_caller]
    fn assert_refuses(&self, arguments: &str, newer: &str) {
        let before = Tree::read(self.0.path());
        let output = self.run(arguments);
        let errors = String::from_utf8_lossy(&output.stderr);
        let reason = format!(
            "{newer} is from a newer release of Tidings: it has format version {NEWER}, and this release supports up \
             to {NEWEST}"
        );
        assert!(output.status.code() == Some(2) && errors.contains(&reason), "{arguments}: {output:?}");
        assert!(Tree::read(self.0.path()) == before, "{arguments} has changed a file");
    }
}

#[track_caller]
fn succeed(output: Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn announce(tracker: SocketAddr, path: &str, port: u16, rest: &str) -> http::Reply {
    let hash = http::escaped(&TORRENT);
    let reply = http::get(tracker, &format!("{path}?info_hash={hash}&peer_id=-XX0001-{port:012}&port={port}&{rest}"));
    assert!(!reply.contains(b"failure reason"), "{}", reply.text());
    reply
}

fn write_public() -> Tree {
    let host = Host::new();
    let node = host.spawn(false);
    host.admin(node.admin, &format!("acl add denied-torrents {DENIED} --reason sample"));
    announce(node.http[0], "/announce", 6881, "uploaded=0&downloaded=0&left=9&event=started");
    announce(node.http[0], "/announce", 6882, "uploaded=0&downloaded=0&left=9&event=started");
    announce(node.http[0], "/announce", 6882, "uploaded=0&downloaded=9&left=0&event=completed");
    assert!(node.terminate().success());
    host.into_sample()
}

/// Kills the node, so that its announces are only in the journal. Also writes a backup.
fn write_private() -> Tree {
    let host = Host::new();
    fs::write(host.path("tidings.toml"), PRIVATE_SETTINGS).unwrap();
    let node = host.spawn(true);
    host.wait_for_users(node.admin);
    host.admin(node.admin, &format!("acl add denied-torrents {DENIED} --reason sample"));
    host.admin(node.admin, &format!("private torrent add {}", hex::encode(TORRENT)));
    let user: Value = serde_json::from_str(&host.admin(node.admin, "private user add ann --json")).unwrap();
    let path = format!("/announce/{}", user["passkey"].as_str().unwrap());
    fs::write(host.path("announce-path"), &path).unwrap();
    announce(node.http[0], &path, 6881, "uploaded=0&downloaded=0&left=900&event=started");
    announce(node.http[0], &path, 6881, "uploaded=700&downloaded=900&left=0&event=completed");
    let mut backup = host.command("cluster backup backup --config tidings.toml");
    succeed(backup.env("TIDINGS_ADMIN__LISTEN", node.admin.to_string()).output().unwrap());
    node.kill();
    host.into_sample()
}

fn private_samples() -> Vec<Tree> {
    Format::new("node", VERSION).trees("private", write_private)
}

fn assert_private_data(host: &Host, later: Duration) {
    let node = host.start(true, later);
    host.wait_for_users(node.admin());
    assert_eq!(host.admin(node.admin(), "acl export denied-torrents").trim(), DENIED);
    let totals = || {
        let users: Value = serde_json::from_str(&host.admin(node.admin(), "private user list --json")).unwrap();
        let ann = &users[0];
        assert_eq!(ann["name"], "ann");
        ["uploaded", "downloaded", "completed"].map(|total| ann["totals"][total].as_u64().unwrap())
    };
    assert_eq!(totals(), [700, 900, 1]);
    // The passkey and the torrent are known, and the client continues from its last counters.
    let path = fs::read_to_string(host.path("announce-path")).unwrap();
    announce(node.http(), &path, 6881, "uploaded=750&downloaded=900&left=0");
    assert_eq!(totals(), [750, 900, 1]);
}

#[test]
fn public_node_starts_on_released_data() {
    for sample in Format::new("node", VERSION).trees("public", write_public) {
        let host = Host::with_sample(&sample);
        let node = host.start(false, Duration::ZERO);
        assert_eq!(http::scrape(node.http(), &[TORRENT]), [[1, 1, 1]]);
        assert_eq!(host.admin(node.admin(), "acl export denied-torrents").trim(), DENIED);
        node.stop();
        assert_eq!(fs::read(host.path("data/secret")).unwrap(), sample.0[Path::new("data/secret")]);
    }
}

#[test]
fn private_node_starts_on_released_data() {
    for sample in private_samples() {
        for later in [Duration::ZERO, TEN_YEARS] {
            assert_private_data(&Host::with_sample(&sample), later);
        }
    }
}

#[test]
fn released_backup_is_restored() {
    for sample in private_samples() {
        let host = Host::with_sample(&sample);
        fs::remove_dir_all(host.path("data")).unwrap();
        fs::remove_file(host.path("tidings.toml")).unwrap();
        succeed(host.run("cluster restore backup --config tidings.toml"));
        for file in ["tidings.toml", "data/secret", "data/admin-token"] {
            assert_eq!(fs::read(host.path(file)).unwrap(), sample.0[Path::new(file)], "{file}");
        }
        assert_private_data(&host, Duration::ZERO);
    }
}

#[test]
fn released_authority_is_read() {
    let write = || {
        let host = Host::new();
        let dir = host.path("authority");
        pki::ensure(&dir, &["eu-1".into(), "eu-2".into()]).unwrap();
        pki::revoke(&dir, &["eu-2".into()]).unwrap();
        pki::create_token(&dir, pki::DAY).unwrap();
        host.into_sample()
    };
    for sample in Format::new("node", VERSION).trees("issuer", write) {
        let host = Host::with_sample(&sample);
        let dir = host.path("authority");
        KeyDir::load(&dir.join("eu-1"), &"eu-1".into(), &*host.clock(Duration::ZERO)).unwrap();
        assert!(pki::has_issued(&dir, "eu-1").unwrap());
        assert_eq!(pki::read_tokens(&dir).unwrap().len(), 1);
    }
}

#[test]
fn newer_data_directory_is_refused_and_untouched() {
    let host = Host::with_sample(&private_samples().pop().unwrap());
    let marker = |version| host.path(&format!("data/format-version.{version}"));
    fs::rename(marker(VERSION), marker(NEWER)).unwrap();
    // This release would repair the first, and delete the second.
    fs::write(host.path("data/tables/manifest.0"), "newer").unwrap();
    fs::write(host.path("data/snapshot/owner-0.snap.tmp"), "newer").unwrap();
    fs::write(host.path("secret"), "ab".repeat(32)).unwrap();
    let new_node = "--region eu --id eu-1 --advertise 127.0.0.1";
    for arguments in [
        "serve",
        "cluster restore backup",
        "cluster restore --accept-loss",
        &format!("cluster init {new_node}"),
        &format!("cluster bootstrap {new_node} --secret-file secret"),
        "cluster token create",
        "cluster revoke eu-2",
    ] {
        host.assert_refuses(&format!("{arguments} --config tidings.toml"), "data");
    }
    host.assert_refuses("cluster keys init data --node eu-1", "data");
    host.assert_refuses("cluster keys init data/authority --node eu-1", "data");
    fs::create_dir_all(host.path("data/authority/eu-1")).unwrap();
    host.assert_refuses("cluster keys init data/authority/eu-1/.. --node eu-2", "data");
}

#[test]
fn newer_authority_is_refused_and_untouched() {
    let host = Host::new();
    fs::write(host.path("secret"), "ab".repeat(32)).unwrap();
    let bootstrap = "cluster bootstrap --region eu --id eu-1 --advertise 127.0.0.1 --data-dir data --secret-file secret \
                     --config tidings.toml";
    succeed(host.run(bootstrap));
    fs::write(host.path(&format!("data/authority/format-version.{NEWER}")), "").unwrap();
    for arguments in [bootstrap, "cluster keys renew data/authority", "serve --config tidings.toml"] {
        host.assert_refuses(arguments, "authority");
    }
}

#[test]
fn newer_authority_outside_the_data_directory_is_refused_and_untouched() {
    let host = Host::with_sample(&private_samples().pop().unwrap());
    let settings = "node = { id = 'eu-1', data_dir = 'data' }
                    cluster = { authority_dir = 'authority', keys_dir = 'authority/eu-1' }
                    private.enabled = true";
    fs::write(host.path("issuer.toml"), settings).unwrap();
    fs::create_dir(host.path("authority")).unwrap();
    fs::write(host.path(&format!("authority/format-version.{NEWER}")), "").unwrap();
    for command in ["restore backup", "restore --accept-loss", "backup backup", "token create", "certificates"] {
        host.assert_refuses(&format!("cluster {command} --config issuer.toml"), "authority");
    }
}

#[test]
fn newer_backup_is_refused_and_untouched() {
    let host = Host::with_sample(&private_samples().pop().unwrap());
    let backup = zstd::encode_all(format!("tidings backup {NEWER}\nanything").as_bytes(), 0).unwrap();
    fs::write(host.path("backup"), backup).unwrap();
    host.assert_refuses("cluster restore backup --config tidings.toml", "backup");
    host.assert_refuses("cluster backup backup --config tidings.toml", "backup");
}

#[test]
fn replay_reports_newer_events() {
    let host = Host::new();
    let node = host.spawn(false);
    let newer = tidings_events::VERSION + 1;
    let mut events = Format::new("events", tidings_events::VERSION).samples("recovery.jsonl").remove(0).bytes;
    events.extend(format!("{{\"version\":{newer}}}\n").bytes());
    fs::write(host.path("events"), events).unwrap();
    let output = host.try_admin(node.admin, "events replay events");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(3), "{errors}");
    assert!(errors.contains(&format!("offset 5: unknown event version {newer}")), "{errors}");
    assert!(errors.contains("from a newer release"), "{errors}");
}
