//! Replacing lists with `tidings acl import` while clients announce.

use std::io::{Write, copy};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::Output;
use std::thread::spawn;
use std::time::Duration;

use serde_json::Value;
use tempfile::{NamedTempFile, TempDir};
use tidings_testkit::binary::command;
use tidings_testkit::tracker::TrackerProcess;
use tidings_testkit::{http, traffic};

/// More entries than fit into one request.
const ENTRIES: u32 = 40_000;

fn hash(number: u32) -> [u8; 20] {
    std::array::from_fn(|at| number.to_be_bytes()[at % 4])
}

/// A tracker that keeps its lists in `dir`.
fn start(dir: &TempDir) -> TrackerProcess {
    TrackerProcess::start(&[format!("node.data_dir={}", dir.path().display())])
}

/// Runs `tidings acl` for the denied torrents.
fn list(dir: &TempDir, admin: SocketAddr, arguments: &[&str]) -> Output {
    let mut list = command(None);
    list.arg("acl").args(arguments).args(["--admin", &admin.to_string(), "--token-file"]);
    list.arg(dir.path().join("admin-token")).output().unwrap()
}

fn import(dir: &TempDir, admin: SocketAddr, file: &Path, more: &[&str]) -> Result<String, String> {
    let import = ["import", "denied-torrents", file.to_str().unwrap(), "--replace", "--reason", "a test"];
    let Output { status, stdout, stderr } = list(dir, admin, &[&import, more].concat());
    if status.success() { Ok(String::from_utf8(stdout).unwrap()) } else { Err(String::from_utf8(stderr).unwrap()) }
}

/// Returns the number of entries and of stored changes in denied-torrents.
fn size(dir: &TempDir, admin: SocketAddr) -> [u64; 2] {
    let lists: Value = serde_json::from_slice(&list(dir, admin, &["show", "--json"]).stdout).unwrap();
    ["entries", "changes"].map(|key| lists["lists"][0][key].as_u64().unwrap())
}

/// Starts a proxy that forwards some connections and refuses the rest.
fn failing_proxy(admin: SocketAddr, connections: usize) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    spawn(move || {
        for client in listener.incoming().take(connections) {
            let mut client = client.unwrap();
            let mut node = TcpStream::connect(admin).unwrap();
            let mut requests = client.try_clone().unwrap();
            let mut to_node = node.try_clone().unwrap();
            spawn(move || copy(&mut requests, &mut to_node));
            spawn(move || copy(&mut node, &mut client));
        }
    });
    address
}

#[test]
fn reimport_never_lifts_a_denial() {
    let dir = TempDir::new().unwrap();
    let tracker = start(&dir);
    let import = |admin, entries| {
        let mut file = NamedTempFile::new().unwrap();
        let lines: String = (0..entries).map(|number| hex::encode(hash(number)) + "\n").collect();
        file.write_all(lines.as_bytes()).unwrap();
        import(&dir, admin, file.path(), &[])
    };
    let is_denied = || {
        // The last entry of the file.
        let reply = http::announce(tracker.http[0], &hash(ENTRIES - 1), 7000, "");
        reply.contains(b"does not serve this torrent")
    };
    // Removing this many entries rewrites the list.
    let surplus = ENTRIES / 4;
    import(tracker.admin, ENTRIES + surplus).unwrap();
    assert!(is_denied());

    let mut errors =
        (1..100).map(|connections| import(failing_proxy(tracker.admin, connections), ENTRIES).unwrap_err());
    assert!(errors.any(|error| error.contains("stopped at part 2 of 2, and can be repeated")));
    assert!(is_denied(), "an interrupted import has removed entries");

    let check = || assert!(is_denied(), "the import briefly removed an entry");
    let again = traffic::beside(Duration::ZERO, [check], || import(tracker.admin, ENTRIES));
    assert_eq!(again.unwrap(), format!("0 entries added and {surplus} removed; denied-torrents has {ENTRIES}.\n"));
    assert_eq!(size(&dir, tracker.admin), [u64::from(ENTRIES), 2]);
}

#[test]
fn emptying_a_list_requires_a_flag() {
    let dir = TempDir::new().unwrap();
    let tracker = start(&dir);
    let mut file = NamedTempFile::new().unwrap();
    let empty = NamedTempFile::new().unwrap();
    writeln!(file, "{}", hex::encode(hash(1))).unwrap();
    import(&dir, tracker.admin, file.path(), &[]).unwrap();

    let error = import(&dir, tracker.admin, empty.path(), &[]).unwrap_err();
    assert!(error.contains("add --allow-empty"), "{error}");
    assert_eq!(size(&dir, tracker.admin), [1, 1]);
    let emptied = import(&dir, tracker.admin, empty.path(), &["--allow-empty"]).unwrap();
    assert_eq!(emptied, "0 entries added and 1 removed; denied-torrents has 0.\n");
    assert_eq!(size(&dir, tracker.admin), [0, 1]);
}
