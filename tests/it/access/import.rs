//! Lists that are imported again while clients announce.

use std::io::{Write, copy};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::Output;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::{scope, spawn};

use serde_json::Value;
use tempfile::{NamedTempFile, TempDir};
use tidings_testkit::binary::command;
use tidings_testkit::http;
use tidings_testkit::tracker::TrackerProcess;

/// More than a request has.
const MANY: u32 = 40_000;

fn hash(number: u32) -> [u8; 20] {
    std::array::from_fn(|at| number.to_be_bytes()[at % 4])
}

/// A tracker that keeps its lists in `dir`.
fn start(dir: &TempDir) -> TrackerProcess {
    TrackerProcess::start(&[format!("node.data_dir={}", dir.path().display())])
}

/// Runs `tidings list` for the denied torrents.
fn list(dir: &TempDir, ops: SocketAddr, arguments: &[&str]) -> Output {
    let mut list = command(None);
    list.arg("list").args(arguments).args(["--ops", &ops.to_string(), "--token-file"]);
    list.arg(dir.path().join("ops-token")).output().unwrap()
}

fn import(dir: &TempDir, ops: SocketAddr, file: &Path, more: &[&str]) -> Result<String, String> {
    let import = ["import", "denied-torrents", file.to_str().unwrap(), "--replace", "--reason", "a test"];
    let Output { status, stdout, stderr } = list(dir, ops, &[&import, more].concat());
    if status.success() { Ok(String::from_utf8(stdout).unwrap()) } else { Err(String::from_utf8(stderr).unwrap()) }
}

/// The entries of the denied torrents, and the changes that make them up.
fn size(dir: &TempDir, ops: SocketAddr) -> [u64; 2] {
    let lists: Value = serde_json::from_slice(&list(dir, ops, &["show", "--json"]).stdout).unwrap();
    ["entries", "changes"].map(|key| lists["lists"][0][key].as_u64().unwrap())
}

/// An address that passes one connection on and refuses all others.
fn only_one_request(ops: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    spawn(move || {
        let (mut client, _) = listener.accept().unwrap();
        drop(listener);
        let mut node = TcpStream::connect(ops).unwrap();
        let (mut requests, mut to_node) = (client.try_clone().unwrap(), node.try_clone().unwrap());
        spawn(move || copy(&mut requests, &mut to_node));
        copy(&mut node, &mut client)
    });
    address
}

#[test]
fn a_long_list_holds_while_it_is_imported_again() {
    let dir = TempDir::new().unwrap();
    let tracker = start(&dir);
    let mut file = NamedTempFile::new().unwrap();
    let lines: String = (0..MANY).map(|number| hex::encode(hash(number)) + "\n").collect();
    file.write_all(lines.as_bytes()).unwrap();
    let import = |ops| import(&dir, ops, file.path(), &[]);
    let is_refused = || {
        // The last entry of the file.
        let reply = http::announce(tracker.http[0], &hash(MANY - 1), 7000, "");
        reply.contains(b"does not serve this torrent")
    };
    assert_eq!(import(tracker.ops).unwrap(), format!("{MANY} entries changed; denied-torrents has {MANY}.\n"));
    assert!(is_refused());

    let error = import(only_one_request(tracker.ops)).unwrap_err();
    assert!(error.contains("stopped at part 2 of 2, and can be repeated"), "{error}");
    assert!(is_refused(), "an interrupted import has removed entries");

    let done = AtomicBool::new(false);
    let (again, held) = scope(|threads| {
        let held = threads.spawn(|| {
            let mut held = is_refused();
            while !done.load(Relaxed) {
                held &= is_refused();
            }
            held
        });
        let again = import(tracker.ops);
        done.store(true, Relaxed);
        (again, held.join().unwrap())
    });
    assert_eq!(again.unwrap(), format!("0 entries changed; denied-torrents has {MANY}.\n"));
    assert!(held, "an import has removed entries for a moment");
    assert_eq!(size(&dir, tracker.ops), [u64::from(MANY), 2]);
}

#[test]
fn a_list_is_emptied_only_on_purpose() {
    let dir = TempDir::new().unwrap();
    let tracker = start(&dir);
    let (mut file, empty) = (NamedTempFile::new().unwrap(), NamedTempFile::new().unwrap());
    writeln!(file, "{}", hex::encode(hash(1))).unwrap();
    import(&dir, tracker.ops, file.path(), &[]).unwrap();

    let error = import(&dir, tracker.ops, empty.path(), &[]).unwrap_err();
    assert!(error.contains("add --allow-empty"), "{error}");
    assert_eq!(size(&dir, tracker.ops), [1, 1]);
    let emptied = import(&dir, tracker.ops, empty.path(), &["--allow-empty"]).unwrap();
    assert_eq!(emptied, "1 entries changed; denied-torrents has 0.\n");
    assert_eq!(size(&dir, tracker.ops), [0, 1]);
}
