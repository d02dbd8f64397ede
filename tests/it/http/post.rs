//! Announces and scrapes by POST.

use std::time::Duration;

use tidings_tracker::frontend::http::HttpOptions;

use super::harness::{HASH, Tracker, context, options};

const FORM: &str = "Content-Type: application/x-www-form-urlencoded\r\n";

fn query(port: u16) -> String {
    format!("info_hash={HASH}&port={port}&left=1")
}

/// As academictorrents 2.3.3 sends it, with the documented URL.
#[test]
fn trap_40_completed_by_post_counts() {
    let tracker = Tracker::new();
    let request = |method: &str, rest: &str, length: &str| {
        let mut client = tracker.connect();
        client.send(format!(
            "{method} /announce?compact=0&info_hash={HASH}&peer_id={HASH}&uploaded=0&{rest}&port=6881 HTTP/1.1\r\n\
             Host: a\r\nuser-agent: AT-Client/2.3.3 python-requests/2.34.2\r\nAccept-Encoding: gzip, deflate\r\n\
             Accept: */*\r\nConnection: keep-alive\r\n{length}\r\n"
        ));
        client.reply()
    };
    tracker.get(&format!("/announce?{}&left=0", query(1001)));
    let started = request("GET", "downloaded=0&left=9&event=started", "");
    assert!(started.body.ends_with(b"5:peersld2:ip9:127.0.0.14:porti1001eeee"), "{}", started.body.escape_ascii());
    let completed = request("POST", "downloaded=9&left=0&event=completed", "Content-Length: 0\r\n");
    assert_eq!((completed.status, completed.int("complete"), completed.int("downloaded")), (200, 2, 1));
}

#[test]
fn trap_40_post_is_served_on_every_path() {
    let tracker = Tracker::new();
    let requests = [
        // The short path.
        format!("POST /announce?{} HTTP/1.0\r\n\r\n", query(1001)),
        format!("POST /announce?{} HTTP/1.1\r\nContent-Length: 0\r\nConnection: close\r\n\r\n", query(1002)),
        // The pipeline, with a request line that needs repair.
        format!("POST /announce ?{}&key=\"^ HTTP/1.1\r\nContent-Length: 0\r\n\r\n", query(1003)),
        // hyper.
        format!("POST /announce?{} HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n", query(1004)),
        format!("POST /announce HTTP/1.1\r\n{FORM}Content-Length: {}\r\n\r\n{}", query(1005).len(), query(1005)),
        format!("POST /announce?{} HTTP/1.1\r\n{FORM}Content-Length: 9\r\n\r\nport=1006", query(1001)),
    ];
    for (leechers, request) in (1..).zip(requests) {
        let mut client = tracker.connect();
        client.send(&request);
        assert_eq!(client.reply().int("incomplete"), leechers, "{request}");
    }
}

#[test]
fn posts_without_a_body_share_a_connection() {
    let tracker = Tracker::new();
    let mut client = tracker.connect();
    let post = |target: String| format!("POST {target} HTTP/1.1\r\nContent-Length: 0\r\n\r\n");
    client.send(post(format!("/announce?{}", query(1001))));
    client.send(format!("GET /announce ?{} HTTP/1.1\r\n\r\n", query(1002)));
    client.send(post(format!("/scrape?info_hash={HASH}")));
    assert_eq!([client.reply().int("incomplete"), client.reply().int("incomplete")], [1, 2]);
    assert!(client.reply().body.ends_with(b"10:incompletei2eeee"));
}

#[test]
fn body_is_never_taken_for_a_request() {
    let tracker = Tracker::new();
    let inner = format!("GET /announce?{} HTTP/1.1\r\n\r\n", query(1002));
    let length = inner.len();
    for framing in [
        format!("Content-Length: {length}\r\n\r\n{inner}"),
        format!("{FORM}Content-Length: {length}\r\n\r\n{inner}"),
        format!("Content-Length: 0\r\nContent-Length: {length}\r\n\r\n{inner}"),
        format!("Content-Length: 0\r\nTransfer-Encoding: chunked\r\n\r\n{length:x}\r\n{inner}\r\n0\r\n\r\n"),
    ] {
        let mut client = tracker.connect();
        client.exchange(format!("POST /announce?{} HTTP/1.1\r\n{framing}", query(1001)));
        client.wait_closed();
        assert_eq!(tracker.get(&format!("/announce?{}", query(1001))).int("incomplete"), 1, "{framing}");
    }
}

#[test]
fn form_at_another_path_is_an_announce() {
    let tracker = Tracker::new();
    let mut client = tracker.connect();
    client.send(format!(
        "POST /tracker HTTP/1.1\r\n{FORM}Content-Length: {}\r\n\r\n{}",
        query(1001).len(),
        query(1001)
    ));
    assert_eq!(client.reply().int("incomplete"), 1);
}

#[test]
fn form_is_bounded_in_size_and_time() {
    let tracker = Tracker::new();
    let form = format!("{}&padding={}", query(1001), "a".repeat(8 << 10));
    for path in ["/announce", "/scrape"] {
        let mut client = tracker.connect();
        client.send(format!("POST {path} HTTP/1.1\r\n{FORM}Content-Length: 1000000\r\n\r\n{form}"));
        assert!(client.reply().failure().contains("form is too large"), "{path}");
    }

    let impatient = HttpOptions { first_request_timeout: Duration::from_millis(200), ..options() };
    let tracker = Tracker::with(context(impatient));
    let mut client = tracker.connect();
    client.send(format!("POST /announce HTTP/1.1\r\n{FORM}Content-Length: 100\r\n\r\ninfo_hash="));
    assert_eq!(client.rest(), b"");
}
