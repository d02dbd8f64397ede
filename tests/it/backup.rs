//! Backups through pipes, and directories of backups.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};
use std::thread;

use serde_json::Value;
use tempfile::TempDir;
use tidings_testkit::binary::binary;
use tidings_testkit::http;
use tidings_testkit::tracker::TrackerProcess;
use tidings_testkit::wait::wait_until;

/// The files of a standalone private node.
struct Host(TempDir);

impl Host {
    fn new() -> Self {
        let host = Self(TempDir::new().unwrap());
        let settings = format!("[node]\ndata_dir = {:?}\n[private]\nenabled = true\n", host.path("data"));
        fs::write(host.path("tidings.toml"), settings).unwrap();
        host
    }

    /// Returns a host whose node is running, and has the user `ann`.
    fn with_user() -> (Self, TrackerProcess) {
        let host = Self::new();
        let node = host.start(&[]);
        succeed(host.admin(node.admin, "private user add ann"));
        (host, node)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn start(&self, settings: &[String]) -> TrackerProcess {
        let config = self.path("tidings.toml");
        let node = TrackerProcess::start_with(None, settings, &[("TIDINGS_CONFIG", config.to_str().unwrap())]);
        wait_until("the node has its users", || {
            self.admin(node.admin, "private user list").output().unwrap().status.success()
        });
        node
    }

    fn command(&self, arguments: &str) -> Command {
        let mut command = Command::new(binary());
        command.current_dir(self.0.path()).args(arguments.split(' '));
        command
    }

    fn admin(&self, addr: SocketAddr, arguments: &str) -> Command {
        self.command(&format!("{arguments} --admin {addr} --token-file data/admin-token"))
    }

    /// Restores `file`, with a pipe that holds `input` as standard input.
    fn restore(&self, file: &str, input: &[u8]) -> Output {
        let mut command = self.command(&format!("cluster restore {file} --config tidings.toml"));
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        child.stdin.take().unwrap().write_all(input).unwrap();
        child.wait_with_output().unwrap()
    }

    fn has_user(&self) -> bool {
        let node = self.start(&[]);
        text(&succeed(self.admin(node.admin, "private user list"))).contains("ann")
    }
}

#[track_caller]
fn succeed(mut command: Command) -> Vec<u8> {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", text(&output.stderr));
    output.stdout
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[track_caller]
fn assert_fails(output: &Output, code: i32, message: &str) {
    assert_eq!(output.status.code(), Some(code), "{}", text(&output.stderr));
    assert!(text(&output.stderr).contains(message), "{}", text(&output.stderr));
}

#[test]
fn backup_passes_through_pipes() {
    let (host, node) = Host::with_user();
    for (output, input) in [("-", "-"), ("/dev/stdout", "/dev/stdin")] {
        let backup = succeed(host.admin(node.admin, &format!("cluster backup {output}")));
        let new = Host::new();
        let restored = new.restore(input, &backup);
        assert!(restored.status.success(), "{}", text(&restored.stderr));
        assert!(new.has_user());
    }
}

#[test]
fn truncated_stream_restores_nothing() {
    let (host, node) = Host::with_user();
    let backup = succeed(host.admin(node.admin, "cluster backup -"));
    let new = Host::new();
    // The last four bytes are the checksum.
    for len in [0, backup.len() / 2, backup.len().saturating_sub(4), backup.len().saturating_sub(1)] {
        assert_fails(&new.restore("-", &backup[..len]), 2, "standard input is damaged, incomplete");
    }
    assert!(!new.has_user());
}

#[test]
fn failed_write_to_standard_output_is_an_error() {
    let (host, node) = Host::with_user();
    let full = File::options().write(true).open("/dev/full").unwrap();
    let output = host.admin(node.admin, "cluster backup -").stdout(full).output().unwrap();
    assert_fails(&output, 1, "cannot write standard output");
}

#[test]
fn terminal_is_refused() {
    let host = Host::new();
    let terminal = || File::options().read(true).write(true).open("/dev/ptmx").unwrap();
    assert_fails(&host.command("cluster backup -").stdout(terminal()).output().unwrap(), 2, "a terminal");
    assert_fails(&host.command("cluster restore -").stdin(terminal()).output().unwrap(), 2, "a terminal");
}

#[test]
fn backup_does_not_replace_a_special_file() {
    let (host, node) = Host::with_user();
    std::os::unix::net::UnixListener::bind(host.path("socket")).unwrap();
    assert_fails(&host.admin(node.admin, "cluster backup socket").output().unwrap(), 1, "is not a backup");
}

#[test]
fn series_keeps_the_newest_backups_and_foreign_files() {
    const OLD: [&str; 3] =
        ["tidings-20200101T000000Z.backup", "tidings-20210101T000000Z.backup", "tidings-20220101T000000Z.backup.new"];
    const FOREIGN: &str = "tidings-before-upgrade.backup";
    let (host, node) = Host::with_user();
    let dir = host.path("backups");
    fs::create_dir(&dir).unwrap();
    for name in OLD.into_iter().chain([FOREIGN]) {
        fs::write(dir.join(name), "").unwrap();
    }
    let names = || {
        let mut names: Vec<_> = fs::read_dir(&dir).unwrap().map(|it| it.unwrap().file_name()).collect();
        names.sort_unstable();
        names
    };
    let before = names();
    let mut failing = host.admin(node.http[0], "cluster backup backups --keep 1");
    assert!(!failing.output().unwrap().status.success());
    assert_eq!(names(), before, "a failed backup deletes none");

    succeed(host.admin(node.admin, "cluster backup backups --keep 2"));
    let after = names();
    assert!(after.len() == 3 && after[0] == OLD[1] && after[2] == FOREIGN, "{after:?}");

    let new = Host::new();
    assert!(new.restore(dir.to_str().unwrap(), &[]).status.success());
    assert!(new.has_user());
}

#[test]
fn empty_tracker_does_not_displace_a_series() {
    let host = Host::new();
    let node = host.start(&[]);
    let user: Value = serde_json::from_slice(&succeed(host.admin(node.admin, "private user add ann --json"))).unwrap();
    succeed(host.admin(node.admin, &format!("private torrent add {}", "61".repeat(20))));
    let passkey = user["passkey"].as_str().unwrap();
    let query = format!("info_hash={0}&peer_id={0}&port=6881&uploaded=0&downloaded=0&left=0", "a".repeat(20));
    assert!(http::get(node.http[0], &format!("/announce/{passkey}?{query}")).contains(b"tracker id"));
    let dir = host.path("backups");
    fs::create_dir(&dir).unwrap();
    let good = dir.join("tidings-20200101T000000Z.backup");
    succeed(host.admin(node.admin, &format!("cluster backup {}", good.display())));
    let newer = dir.join("tidings-20200102T000000Z.backup");
    fs::write(&newer, zstd::encode_all(&b"tidings backup 99\n"[..], 0).unwrap()).unwrap();
    let truncated = dir.join("tidings-20200103T000000Z.backup");
    fs::write(&truncated, &fs::read(&good).unwrap()[..100]).unwrap();

    let (empty, node) = Host::with_user();
    let assert_refused = |reason| {
        let output = empty.admin(node.admin, &format!("cluster backup {} --keep 1", dir.display())).output().unwrap();
        assert_fails(&output, 1, reason);
        let mut left: Vec<_> = fs::read_dir(&dir).unwrap().map(|it| it.unwrap().path()).collect();
        left.sort();
        assert_eq!(left, [&*good, &*newer, &*truncated]);
    };
    assert_refused("is of another cluster");

    // Unlike a file without permissions, a dangling link cannot be opened by root either.
    fs::remove_file(&good).unwrap();
    symlink(host.path("unmounted"), &good).unwrap();
    assert_refused("cannot read");
}

#[test]
fn backup_fails_if_a_load_balancer_changes_the_node() {
    let (host, first) = Host::with_user();
    let other = Host::new();
    assert!(other.restore("-", &succeed(host.admin(first.admin, "cluster backup -"))).status.success());
    fs::copy(host.path("data/admin-token"), other.path("data/admin-token")).unwrap();
    let second = other.start(&["node.id=second".into()]);

    let balancer = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = balancer.local_addr().unwrap();
    let nodes = [first.admin, second.admin];
    thread::spawn(move || {
        for node in nodes {
            let mut client = balancer.accept().unwrap().0;
            let mut server = TcpStream::connect(node).unwrap();
            let mut request = [0; 4096];
            let len = client.read(&mut request).unwrap();
            server.write_all(&request[..len]).unwrap();
            std::io::copy(&mut server, &mut client).unwrap();
        }
    });
    let output = host.admin(addr, "cluster backup -").output().unwrap();
    assert_fails(&output, 1, "another node has answered");
    assert_fails(&Host::new().restore("-", &output.stdout), 2, "incomplete");
}

/// A public node whose identity outlives its disk, like that of a node in Kubernetes or on AWS.
fn public_host() -> Host {
    let host = Host::new();
    fs::write(host.path("secret"), "5a".repeat(32)).unwrap();
    let settings =
        format!("[node]\ndata_dir = {:?}\n[cluster]\nsecret_file = {:?}\n", host.path("data"), host.path("secret"));
    fs::write(host.path("tidings.toml"), settings).unwrap();
    fs::create_dir(host.path("backups")).unwrap();
    host
}

fn start_public(host: &Host) -> TrackerProcess {
    TrackerProcess::start_with(None, &[], &[("TIDINGS_CONFIG", host.path("tidings.toml").to_str().unwrap())])
}

#[test]
fn node_that_has_lost_its_lists_displaces_no_backup() {
    const GOOD: &str = "backups/tidings-20200101T000000Z.backup";
    let host = public_host();
    let deny = |node: &TrackerProcess, byte: &str| {
        succeed(host.admin(node.admin, &format!("acl add denied-torrents {}", byte.repeat(20))));
    };
    let node = start_public(&host);
    deny(&node, "aa");
    succeed(host.admin(node.admin, &format!("cluster backup {GOOD}")));
    let good = fs::read(host.path(GOOD)).unwrap();
    node.kill();
    fs::remove_dir_all(host.path("data")).unwrap();

    let node = start_public(&host);
    // A later takedown does not make up for the lost one.
    for later in [None, Some("bb")] {
        if let Some(byte) = later {
            deny(&node, byte);
        }
        for target in [GOOD, "backups --keep 1"] {
            let output = host.admin(node.admin, &format!("cluster backup {target}")).output().unwrap();
            assert_fails(&output, 1, "has denied-torrents, which this node has lost");
            assert_fails(&output, 1, &format!("`tidings cluster restore {GOOD}`"));
            assert_eq!(fs::read(host.path(GOOD)).unwrap(), good);
            assert_eq!(fs::read_dir(host.path("backups")).unwrap().count(), 1);
        }
    }

    node.kill();
    assert!(host.restore("backups", &[]).status.success());
    let node = start_public(&host);
    succeed(host.admin(node.admin, "cluster backup backups --keep 1"));
    assert_eq!(text(&succeed(host.admin(node.admin, "acl export denied-torrents"))).lines().count(), 2);
}

#[test]
fn list_that_was_emptied_by_command_is_backed_up() {
    let host = public_host();
    let hash = "aa".repeat(20);
    fs::write(host.path("other.txt"), "bb".repeat(20)).unwrap();
    for change in [
        format!("acl add denied-torrents {hash}"),
        format!("acl remove denied-torrents {hash}"),
        "acl import denied-torrents other.txt --replace".into(),
        format!("acl remove denied-torrents {}", "bb".repeat(20)),
    ] {
        let node = start_public(&host);
        succeed(host.admin(node.admin, &change));
        succeed(host.admin(node.admin, "cluster backup tidings.backup"));
        node.terminate();
    }
}

#[test]
fn empty_tracker_does_not_replace_a_single_backup() {
    let (host, node) = Host::with_user();
    let file = host.path("tidings.backup");
    let command = format!("cluster backup {}", file.display());
    succeed(host.admin(node.admin, &command));
    let empty = Host::new();
    let node = empty.start(&[]);
    assert_fails(&empty.admin(node.admin, &command).output().unwrap(), 1, "is of another cluster");
    let new = Host::new();
    assert!(new.restore(file.to_str().unwrap(), &[]).status.success());
    assert!(new.has_user());
}

#[test]
fn redirected_secrets_are_private() {
    let (host, node) = Host::with_user();
    let commands = [
        host.admin(node.admin, "cluster backup -"),
        host.admin(node.admin, "private user rotate ann"),
        host.admin(node.admin, "private token key"),
        host.command("cluster read-token --config tidings.toml"),
    ];
    for mut command in commands {
        let file = File::create(host.path("output")).unwrap();
        file.set_permissions(fs::Permissions::from_mode(0o644)).unwrap();
        assert!(command.stdout(file.try_clone().unwrap()).output().unwrap().status.success(), "{command:?}");
        assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600, "{command:?}");
    }
}

#[test]
fn restore_does_not_open_a_closed_tracker() {
    let host = Host::new();
    let configure = |host: &Host, rest: &str| {
        let settings = format!("[node]\ndata_dir = {:?}\n{rest}\n", host.path("data"));
        fs::write(host.path("tidings.toml"), settings).unwrap();
    };
    configure(&host, "[acl]\nmode = \"allow\"");
    let config = host.path("tidings.toml");
    let node = TrackerProcess::start_with(None, &[], &[("TIDINGS_CONFIG", config.to_str().unwrap())]);
    let mut backup = host.command("cluster backup - --config tidings.toml");
    backup.env("TIDINGS_ADMIN__LISTEN", node.admin.to_string());
    let backup = succeed(backup);

    let new = Host::new();
    configure(&new, "[announce]\ninterval = \"20m\"");
    assert_fails(&new.restore("-", &backup), 2, "would open to everyone");
    configure(&new, "[acl]\nmode = \"allow\"");
    assert!(new.restore("-", &backup).status.success());
}

/// Announces as a seeder of the torrent `aaaa…`, and returns whether that was served.
fn announce(node: &TrackerProcess, passkey: &str, uploaded: u64) -> bool {
    let query = format!("info_hash={0}&peer_id={0}&port=6881&uploaded={uploaded}&downloaded=0&left=0", "a".repeat(20));
    http::get(node.http[0], &format!("/announce/{passkey}?{query}")).is_served()
}

/// Runs `private user COMMAND`, and returns the new passkey.
fn new_passkey(host: &Host, node: &TrackerProcess, command: &str) -> String {
    let output = succeed(host.admin(node.admin, &format!("private user {command} --json")));
    serde_json::from_slice::<Value>(&output).unwrap()["passkey"].as_str().unwrap().to_owned()
}

#[test]
fn node_that_an_older_backup_has_restored_displaces_no_newer_one() {
    const NEWER: &str = "backups/tidings-20200101T000000Z.backup";
    for lost in ["changes to users", "totals"] {
        let host = Host::new();
        fs::create_dir(host.path("backups")).unwrap();
        let node = host.start(&[]);
        let passkey = new_passkey(&host, &node, "add ann");
        succeed(host.admin(node.admin, &format!("private torrent add {}", "61".repeat(20))));
        assert!(announce(&node, &passkey, 0) && announce(&node, &passkey, 1000));
        succeed(host.admin(node.admin, "cluster backup older"));
        if lost == "totals" {
            assert!(announce(&node, &passkey, 5000));
        } else {
            new_passkey(&host, &node, "add bob");
        }
        succeed(host.admin(node.admin, &format!("cluster backup {NEWER}")));
        let newer = fs::read(host.path(NEWER)).unwrap();
        node.kill();
        fs::remove_dir_all(host.path("data")).unwrap();

        assert!(host.restore("older", &[]).status.success());
        let node = host.start(&[]);
        // Later changes do not make up for the lost ones.
        new_passkey(&host, &node, "add cid");
        for target in [NEWER, "backups --keep 1"] {
            let output = host.admin(node.admin, &format!("cluster backup {target}")).output().unwrap();
            assert_fails(&output, 1, &format!("has {lost}, which this node has lost"));
            assert_eq!(fs::read(host.path(NEWER)).unwrap(), newer);
        }

        node.kill();
        assert!(host.restore(NEWER, &[]).status.success());
        let node = host.start(&[]);
        assert!(announce(&node, &passkey, 9000));
        succeed(host.admin(node.admin, &format!("cluster backup {NEWER}")));
    }
}

/// Runs a restore that must succeed, and returns its output.
#[track_caller]
fn restore(host: &Host, arguments: &str) -> String {
    text(&succeed(host.command(&format!("cluster restore {arguments} --config tidings.toml"))))
}

#[test]
fn restore_counts_lists_and_reinstates_what_a_replacement_has_removed() {
    // The larger replacement rewrites the list, and so leaves no tombstones.
    for count in [3, 2000] {
        let host = public_host();
        let hash = |number: u32| format!("{number:040x}");
        let export = |node: &TrackerProcess| text(&succeed(host.admin(node.admin, "acl export denied-torrents")));
        fs::write(host.path("right"), (1..=count + 1).map(|number| hash(number) + "\n").collect::<String>()).unwrap();
        fs::write(host.path("wrong"), hash(9999)).unwrap();
        let node = start_public(&host);
        succeed(host.admin(node.admin, "acl import denied-torrents right --reason notice-4711"));
        succeed(host.admin(node.admin, &format!("acl remove denied-torrents {}", hash(count + 1))));
        succeed(host.admin(node.admin, "acl add blocked-networks 192.0.2.0/24"));
        let saved = export(&node);
        succeed(host.admin(node.admin, "cluster backup good"));
        succeed(host.admin(node.admin, "acl import denied-torrents wrong --replace"));
        succeed(host.admin(node.admin, "acl remove blocked-networks 192.0.2.0/24"));
        node.terminate();

        for _ in 0..2 {
            let output = restore(&host, "good");
            assert!(output.contains(&format!("{count} entries of denied-torrents")), "{output}");
            assert!(output.contains("--reinstate=denied-torrents,blocked-networks"), "{output}");
        }
        let preview = restore(&host, "good --reinstate --dry-run");
        assert_eq!(preview.matches("denied-torrents: ").count(), count as usize, "{preview}");
        assert!(preview.contains("blocked-networks: 192.0.2.0/24"), "{preview}");
        let output = restore(&host, "good --reinstate=denied-torrents");
        assert!(output.contains(&format!("Reinstated {count} entries of denied-torrents")), "{output}");
        assert!(!restore(&host, "good --reinstate=denied-torrents").contains("Reinstated"));

        let node = start_public(&host);
        assert_eq!(export(&node), saved + &hash(9999) + "\n");
        assert_eq!(succeed(host.admin(node.admin, "acl export blocked-networks")), b"");
        let history = text(&succeed(host.admin(node.admin, "acl history denied-torrents")));
        assert!(history.lines().nth(1).unwrap().contains("notice-4711"), "{history}");
        succeed(host.admin(node.admin, "cluster backup good"));
    }
}

#[test]
fn reinstating_undoes_removals_but_no_revocation_or_ban() {
    let host = Host::new();
    let node = host.start(&[]);
    let run = |command: &str| succeed(host.admin(node.admin, &format!("private {command}")));
    let torrent = "61".repeat(20);
    run(&format!("torrent add {torrent}"));
    let [ann, bob, cid, dan] =
        ["ann", "bob", "cid", "dan"].map(|name| new_passkey(&host, &node, &format!("add {name}")));
    assert!(announce(&node, &ann, 0) && announce(&node, &ann, 4711));
    succeed(host.admin(node.admin, "cluster backup good"));
    let rotated = new_passkey(&host, &node, "rotate bob");
    run("user set cid --access disabled");
    for name in ["ann", "bob", "cid", "dan"] {
        run(&format!("user remove {name}"));
    }
    run("user add dan");
    run(&format!("torrent remove {torrent}"));
    node.terminate();

    let output = restore(&host, "good");
    assert!(output.contains("3 entries of users") && output.contains("1 entry of torrents"), "{output}");
    let preview = restore(&host, "good --dry-run");
    assert!(preview.contains("users: ann (ID ") && preview.contains("Cannot reinstate dan"), "{preview}");
    assert!(restore(&host, "good --reinstate").contains("Reinstated 3 entries of users"));
    assert!(!restore(&host, "good").contains("Removed since"));

    let node = host.start(&[]);
    let user: Value = serde_json::from_slice(&succeed(host.admin(node.admin, "private user show ann --json"))).unwrap();
    assert_eq!(user["totals"]["uploaded"], 4711);
    let served = [&ann, &rotated, &bob, &cid, &dan].map(|passkey| announce(&node, passkey, 0));
    assert_eq!(served, [true, true, false, false, false]);
}
