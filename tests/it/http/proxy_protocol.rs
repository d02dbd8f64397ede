//! The PROXY protocol, from trusted and untrusted sources.

use tidings_telemetry::outcome::{Action, Reason};
use tidings_testkit::http::Connection;
use tidings_testkit::wait::wait_until;

use super::harness::{HASH, Tracker, context, options};

const PROXY: [u8; 4] = [127, 0, 0, 9];

fn tracker() -> Tracker {
    let mut options = options();
    options.proxies.trusted = vec!["127.0.0.9/32".parse().unwrap()];
    options.proxies.proxy_protocol = true;
    Tracker::with(context(options))
}

/// Sends `preface` and an announce, and returns the client address that the tracker reports.
fn reported_ip(client: &mut Connection, preface: &[u8]) -> Vec<u8> {
    client.send(preface);
    client.get(&format!("/announce?info_hash={HASH}&port=6881")).bytes("external ip").to_vec()
}

#[test]
fn trusted_header_sets_client_address() {
    let tracker = tracker();
    let mut client = Connection::from_address(PROXY, tracker.addr);
    assert_eq!(reported_ip(&mut client, b"PROXY TCP4 198.51.100.7 192.0.2.1 56324 443\r\n"), [198, 51, 100, 7]);
    // The PROXY address applies to the whole connection and overrides request headers.
    client.send(format!("GET /announce?info_hash={HASH}&port=1001 HTTP/1.1\r\nx-forwarded-for: 192.0.2.9\r\n\r\n"));
    assert_eq!(client.reply().bytes("external ip"), [198, 51, 100, 7]);
    let header = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\xcb\0\x71\x05\xc0\0\x02\x01\xdc\x04\x01\xbb";
    assert_eq!(reported_ip(&mut Connection::from_address(PROXY, tracker.addr), header), [203, 0, 113, 5]);
}

#[test]
fn health_checks_succeed_but_cannot_announce() {
    let tracker = tracker();
    let mut check = Connection::from_address(PROXY, tracker.addr);
    check.send(b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0");
    assert_eq!(check.get("/").status, 200);
    let announced = check.get(&format!("/announce?info_hash={HASH}&port=6881"));
    assert!(announced.failure().contains("proxy"), "{}", announced.failure());
}

#[test]
fn rejects_missing_or_untrusted_header() {
    let tracker = tracker();
    for (from, bytes) in [
        (PROXY, &b"GET / HTTP/1.1\r\nhost: tracker\r\n\r\n"[..]),
        ([127, 0, 0, 1], b"PROXY TCP4 198.51.100.7 192.0.2.1 56324 443\r\nGET / HTTP/1.1\r\n\r\n"),
    ] {
        let mut client = Connection::from_address(from, tracker.addr);
        client.send(bytes);
        client.wait_closed();
    }
    for reason in [Reason::MissingProxyHeader, Reason::UntrustedProxyHeader] {
        wait_until(reason.label(), || tracker.counted(Action::Other, reason) == 1);
    }
    // Clients without a proxy are still served.
    assert_eq!(tracker.get("/").status, 200);
}
