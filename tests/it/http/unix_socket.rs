//! HTTP from a proxy on the same host, over a Unix socket.

use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::path::Path;

use tidings_testkit::http;
use tidings_testkit::tracker::TrackerProcess;

fn send(socket: &Path, before: &str, header: &str, port: u16) -> String {
    let mut stream = UnixStream::connect(socket).unwrap();
    let target = http::announce_target(&[7; 20], port, "");
    stream.write_all(before.as_bytes()).unwrap();
    http::exchange(stream, &format!("GET {target}"), header, b"").unwrap().text()
}

#[test]
fn unix_socket_proxy_supplies_client_address() {
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("http.sock");
    let settings = |more: &str| [format!("announce.http_socket={}", socket.display()), more.to_owned()];
    let tracker = TrackerProcess::start(&settings("announce.proxy_protocol=false"));
    assert_eq!(socket.metadata().unwrap().permissions().mode() & 0o777, 0o660);
    assert!(send(&socket, "", "x-forwarded-for: 203.0.113.5\r\n", 6881).contains("8:interval"));
    assert!(send(&socket, "", "", 6881).contains("failure reason"), "accepted without a client address");
    let peers = http::compact_peers(&http::announce(tracker.http[0], &[7; 20], 6882, ""));
    assert_eq!(peers, ["203.0.113.5:6881".parse().unwrap()]);

    // A stale socket file must not prevent a restart.
    tracker.kill();
    let tracker = TrackerProcess::start(&settings("announce.proxy_protocol=true"));
    assert!(send(&socket, "PROXY TCP4 203.0.113.6 192.0.2.1 4711 80\r\n", "", 6881).contains("8:interval"));
    let peers = http::compact_peers(&http::announce(tracker.http[0], &[7; 20], 6882, ""));
    assert_eq!(peers, ["203.0.113.6:6881".parse().unwrap()]);
}
