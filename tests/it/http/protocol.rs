//! HTTP framing, client quirks, timeouts and connection limits.

use std::io::{Read, Write};
use std::net::Shutdown;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tidings_telemetry::outcome::{Action, Reason};
use tidings_testkit::http::Connection;
use tidings_testkit::wait::wait_until;
use tidings_tracker::frontend::http::HttpOptions;

use super::harness::{HASH, Tracker, context, options};

fn target(number: u16) -> String {
    let port = 1000 + number;
    format!("/announce?info_hash={HASH}&port={port}&left=1")
}

fn request(number: u16) -> String {
    format!("GET {} HTTP/1.1\r\nHost: tracker\r\n\r\n", target(number))
}

/// Real clients put a space before the query, or use the wrong path.
#[test]
fn trap_32_accepts_space_before_query() {
    let tracker = Tracker::new();
    let mut client = tracker.connect();
    for path in ["announce", "scrape"] {
        let reply = client.exchange(request(1).replace("announce?", &format!("{path} ?")));
        assert!(!reply.body.starts_with(b"d14:failure"), "{}", reply.body.escape_ascii());
    }
}

#[test]
fn trap_31_accepts_question_mark_separator() {
    let tracker = Tracker::new();
    let mut client = tracker.connect();
    // The URL in the torrent has a query, and the client appends another; its peer id has bytes that look like keys.
    let peer_id = "peer_id=-TR4060-01234;left=0";
    let reply = client.get(&format!("/announce?passkey=x?info_hash={HASH}&{peer_id}&port=1001&left=1"));
    assert_eq!((reply.int("incomplete"), reply.int("complete")), (1, 0));
    let reply = client.get(&format!("/announce?info_hash={HASH}?{peer_id}?port=2?left=1"));
    assert_eq!((reply.int("incomplete"), reply.int("complete")), (2, 0));
}

#[test]
fn trap_33_accepts_split_request() {
    let tracker = Tracker::new();
    let mut client = tracker.connect();
    let request = request(6881);
    for chunk in request.as_bytes().chunks(7) {
        client.send(chunk);
        std::thread::sleep(Duration::from_millis(1));
    }
    assert_eq!(client.reply().int("incomplete"), 1);
}

#[test]
fn trap_33_accepts_pipelined_requests() {
    let tracker = Tracker::new();
    let mut client = tracker.connect();
    let requests: String = (1..=50).map(request).collect();
    client.send(requests);
    for peers in 1..=50 {
        assert_eq!(client.reply().int("incomplete"), peers);
    }
}

#[test]
fn trap_33_honours_connection_header() {
    let tracker = Tracker::new();
    let closes = |head: &str| {
        let mut client = tracker.connect();
        client.send(format!("GET {} HTTP/{head}\r\n\r\n", target(1)));
        assert_eq!(client.reply().status, 200);
        std::io::Read::read(&mut client.stream, &mut [0]).is_ok_and(|length| length == 0)
    };
    let stays = |head: &str| {
        let mut client = tracker.connect();
        client.send(format!("GET {} HTTP/{head}\r\n\r\n", target(1)));
        assert_eq!(client.reply().status, 200);
        client.get(&target(1)).status == 200
    };
    assert!(closes("1.0"));
    assert!(stays("1.0\r\nConnection: keep-alive"));
    assert!(closes("1.1\r\nHost: a\r\nConnection: close"));
    assert!(stays("1.1\r\nHost: a"));
}

#[test]
fn trap_33_rejects_malformed_request_immediately() {
    let tracker = Tracker::new();
    for garbage in ["\0\0\0\0", "GET\r\n\r\n", "GET /announce HTTP/3.0\r\n\r\n", "GET / HTTP/1.1\r\n: x\r\n\r\n"] {
        let mut client = tracker.connect();
        // The idle timeout exceeds the client's read timeout, so this response cannot result from it.
        let reply = client.exchange(garbage);
        assert_eq!((reply.status, client.rest()), (400, Vec::new()), "{garbage:?}");
    }
}

#[test]
fn trap_33_enforces_header_size_limit() {
    let tracker = Tracker::new();
    let mut client = tracker.connect();
    let headers: String = (0..99).map(|n| format!("X-Cdn-{n}: {n}\r\n")).collect();
    client.send(format!("GET {} HTTP/1.1\r\n{headers}\r\n", target(1)));
    assert_eq!(client.reply().status, 200);
    client.send(format!("GET /announce?{} HTTP/1.1\r\n\r\n", "x".repeat(17_000)));
    assert_eq!(client.reply().status, 431);
}

#[test]
fn trap_33_accepts_100_hash_scrape() {
    let tracker = Tracker::new();
    let hashes: String = (0..100).map(|n| format!("info_hash={}%{n:02X}&", "%FF".repeat(19))).collect();
    let reply = tracker.get(&format!("/scrape?{hashes}"));
    let files = tidings_protocol::client::read_scrape(&reply.body).unwrap();
    assert_eq!(files.len(), 100);
}

#[test]
fn trap_34_header_names_in_any_case() {
    let tracker = Tracker::behind("127.0.0.1/32");
    for name in ["X-FORWARDED-FOR", "x-forwarded-for", "X-fOrWaRdEd-FoR"] {
        let mut client = tracker.connect();
        client.send(format!(
            "GET {} HTTP/1.1\r\nhOST: a\r\n{name}: 198.51.100.1\r\ncOnNeCtIoN: CLOSE\r\n\r\n",
            target(1)
        ));
        assert_eq!(client.reply().bytes("external ip"), [198, 51, 100, 1]);
        assert_eq!(client.rest(), b"");
    }
}

#[test]
fn responds_after_half_close() {
    let tracker = Tracker::new();
    let mut client = tracker.connect();
    client.send(request(1));
    client.stream.shutdown(Shutdown::Write).unwrap();
    assert_eq!(client.reply().status, 200);
    assert_eq!(client.rest(), b"");
}

#[test]
fn head_has_no_body_and_changes_nothing() {
    let tracker = Tracker::new();
    let mut client = tracker.connect();
    for target in [target(1).as_str(), "/", "/nothing"] {
        client.send(format!("HEAD {target} HTTP/1.0\r\nConnection: keep-alive\r\n\r\n"));
        assert!(client.stream.peek(&mut [0]).is_ok());
        let mut buffer = [0; 4096];
        let length = std::io::Read::read(&mut client.stream, &mut buffer).unwrap();
        assert!(buffer[..length].ends_with(b"\r\n\r\n"), "{}", buffer[..length].escape_ascii());
    }
    assert_eq!(client.get(&target(2)).int("incomplete"), 1);
}

#[test]
fn other_paths_and_methods() {
    let tracker = Tracker::new();
    let mut client = tracker.connect();
    let welcome = client.get("/");
    assert_eq!(welcome.status, 200);
    assert!(String::from_utf8(welcome.body).unwrap().contains("BitTorrent tracker"));
    assert_eq!(client.get("/favicon.ico").status, 404);
    assert_eq!(client.get(&target(1).replace("announce?", "announce/?")).int("incomplete"), 1);
    assert_eq!(client.get(&format!("http://tracker:6969{}", target(1))).int("incomplete"), 1);
    client.send("PUT /announce HTTP/1.1\r\nHost: a\r\n\r\n");
    assert_eq!(client.reply().status, 405);
}

#[test]
fn health_checks_of_load_balancers_get_200() {
    let tracker = Tracker::new();
    for (request, stays_open) in [
        // HAProxy's default check, then common variants.
        ("OPTIONS / HTTP/1.0\r\n\r\n", false),
        ("OPTIONS / HTTP/1.0\r\nConnection: keep-alive\r\n\r\n", true),
        ("OPTIONS * HTTP/1.1\r\nHost: a\r\n\r\n", true),
        ("OPTIONS /announce HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n", false),
        ("GET / HTTP/1.0\r\n\r\n", false),
    ] {
        let mut client = tracker.connect();
        client.send(request);
        assert_eq!(client.reply().status, 200, "{request}");
        if stays_open {
            client.send(request.replace(" /", " //"));
            assert!([200, 404].contains(&client.reply().status), "{request}");
            assert_eq!(client.get(&target(1).replace("announce?", "announce ?")).int("incomplete"), 1);
        } else {
            assert_eq!(client.rest(), b"", "{request}");
        }
    }
    for request in ["HEAD / HTTP/1.0\r\n\r\n", "HEAD / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n"] {
        let mut client = tracker.connect();
        client.send(request);
        let reply = client.rest();
        assert!(reply.starts_with(b"HTTP/1.") && reply[8..].starts_with(b" 200 "), "{}", reply.escape_ascii());
        assert!(reply.ends_with(b"\r\n\r\n"), "{}", reply.escape_ascii());
    }
}

#[test]
fn trap_32_missing_path_is_an_announce() {
    let tracker = Tracker::new();
    let mut client = tracker.connect();
    for target in [format!("?info_hash={HASH}&port=1001"), format!(" ?info_hash={HASH}&port=1001")] {
        assert_eq!(client.get(&target).int("incomplete"), 1, "{target}");
    }
}

#[test]
fn closes_connection_after_request_body() {
    // A body is not a request, not even if it looks like one with a stray space.
    let tracker = Tracker::new();
    let mut client = tracker.connect();
    let body = format!("GET /announce ?info_hash={HASH}&port=2 HTTP/1.1\r\n\r\n");
    let reply = client.exchange(format!(
        "GET {} HTTP/1.1\r\ncontent-length: {}\r\n\r\n{body}{}",
        target(1),
        body.len(),
        request(3)
    ));
    assert_eq!((reply.int("incomplete"), reply.header("connection")), (1, Some("close")));
    let mut rest = Vec::new();
    let _ = std::io::Read::read_to_end(&mut client.stream, &mut rest);
    assert_eq!(rest, b"");
    assert_eq!(tracker.get(&target(1)).int("incomplete"), 1);
}

#[test]
fn serves_concurrent_h2c_streams() {
    let tracker = Tracker::new();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let addr = tracker.addr;
    runtime.block_on(async {
        let stream = tokio::net::TcpStream::connect(addr).await.unwrap();
        let (sender, connection) =
            http2::handshake::<_, _, String>(TokioExecutor::new(), TokioIo::new(stream)).await.unwrap();
        tokio::spawn(connection);
        let mut replies = tokio::task::JoinSet::new();
        for port in 1001..=1200 {
            let mut sender = sender.clone();
            replies.spawn(async move {
                let request = hyper::Request::get(format!("http://tracker{}", target(port))).body(String::new());
                sender.send_request(request.unwrap()).await.unwrap()
            });
        }
        while let Some(reply) = replies.join_next().await {
            let reply = reply.unwrap();
            assert_eq!((reply.status().as_u16(), reply.version()), (200, hyper::Version::HTTP_2));
        }
    });
    assert_eq!(tracker.get(&target(1001)).int("incomplete"), 200);
}

#[test]
fn only_idle_connections_time_out() {
    let mut options = options();
    options.idle_timeout = Duration::from_secs(2);
    let tracker = Tracker::with(context(options));
    let mut busy = tracker.connect();
    busy.get(&target(1));
    // One sends nothing, one sends a partial request, and one completes a single request.
    let mut idle: Vec<Connection> = (0..3).map(|_| tracker.connect()).collect();
    idle[1].send("GET /announce");
    idle[2].get(&target(2));
    let metrics = &tracker.context.metrics;
    wait_until("the idle connections are closed", || {
        busy.get(&target(1));
        metrics.connections_timed_out.load(Relaxed) == 3
    });
    for client in &mut idle {
        assert_eq!(client.rest(), b"");
    }
    busy.get(&target(1));
    wait_until("only the busy one is open", || metrics.connections_open.load(Relaxed) == 1);
}

#[test]
fn evicts_least_recently_used_connection() {
    let mut options = options();
    options.max_connections = 3;
    let tracker = Tracker::with(context(options));
    let metrics = &tracker.context.metrics;
    let mut used: Vec<Connection> = (0..3).map(|_| tracker.connect()).collect();
    for client in used.iter_mut() {
        assert_eq!(client.get(&target(1)).status, 200);
    }
    std::thread::sleep(Duration::from_millis(5));
    used[0].get(&target(1));
    for closed in [1, 2] {
        std::thread::sleep(Duration::from_millis(5));
        let mut newcomer = tracker.connect();
        assert_eq!(newcomer.get(&target(1)).status, 200);
        assert_eq!(used[closed].rest(), b"");
        assert_eq!(tracker.counted(Action::Other, Reason::ConnectionLimit), 0, "it was idle");
        assert_eq!(used[0].get(&target(1)).status, 200, "the active connection must survive");
        used.push(newcomer);
    }
    wait_until("only three are open", || metrics.connections_open.load(Relaxed) == 3);
}

#[test]
fn host_with_the_most_connections_loses_them() {
    let mut options = options();
    options.max_connections = 9;
    options.proxies.trusted = vec!["127.0.0.3/32".parse().unwrap()];
    let tracker = Tracker::with(context(options));
    let metrics = &tracker.context.metrics;
    let mut others: Vec<Connection> = (0..2).map(|_| Connection::from_address([127, 0, 0, 2], tracker.addr)).collect();
    let mut proxied: Vec<Connection> = (0..3).map(|_| Connection::from_address([127, 0, 0, 3], tracker.addr)).collect();
    wait_until("they are accepted", || metrics.connections_open.load(Relaxed) == 5);
    let mut hoard: Vec<Connection> = (0..10).map(|_| tracker.connect()).collect();
    for client in hoard.iter_mut() {
        client.send("GET /announce");
    }
    // Which six of the ten go depends on the order in which their first bytes are read.
    wait_until("six are evicted", || tracker.counted(Action::Other, Reason::Evicted) >= 6);
    wait_until("four are left", || metrics.connections_open.load(Relaxed) == 9);
    assert_eq!(tracker.counted(Action::Other, Reason::Evicted), 6);
    for client in others.iter_mut().chain(&mut proxied) {
        assert_eq!(client.get("/").status, 200);
    }
}

#[test]
fn bodies_that_wait_for_an_http_2_window_are_charged() {
    const DATA: u8 = 0;
    const HEADERS: u8 = 1;
    const SETTINGS: u8 = 4;
    let frame = |kind: u8, flags: u8, stream: u32, payload: &[u8]| {
        [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
    };
    let path = format!("/scrape?{}", (0..100).map(|it| format!("info_hash={it:020}&")).collect::<String>());
    // GET, http, and a literal path whose length takes three bytes (RFC 7541).
    let length = path.len() - 127;
    let fields = [&[0x82, 0x86, 0x04, 0x7f, length as u8 | 0x80, (length >> 7) as u8], path.as_bytes()].concat();
    let tracker = Tracker::with(context(HttpOptions { max_connection_memory_per_prefix: 256 << 10, ..options() }));
    let mut client = tracker.connect();
    let window_of_one_byte = frame(SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 1]);
    client.send([b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".as_slice(), &window_of_one_byte].concat());

    // One at a time, so that no two tasks are charged at once.
    let mut first_byte = |stream| -> std::io::Result<()> {
        client.stream.write_all(&frame(HEADERS, 5, stream, &fields))?;
        loop {
            let mut header = [0; 9];
            client.stream.read_exact(&mut header)?;
            client.stream.read_exact(&mut vec![0; u16::from_be_bytes([header[1], header[2]]).into()])?;
            if header[3] == DATA {
                return Ok(());
            }
        }
    };
    let begun = (1..100).step_by(2).take_while(|stream| first_byte(*stream).is_ok()).count();
    assert!((5..30).contains(&begun), "{begun} replies of 7 kB");
    assert_eq!(tracker.counted(Action::Other, Reason::Evicted), 1);
}

#[test]
fn short_path_replies_as_hyper_does() {
    let tracker = Tracker::new();
    tracker.get(&target(2));
    for target in [
        target(1),
        format!("{}&compact=0", target(1)),
        "/announce?port=1001".into(),
        format!("/scrape?info_hash={HASH}"),
        format!("/scrape?info_hash={HASH}&info_hash=x"),
    ] {
        for ending in ["HTTP/1.0\r\n", "HTTP/1.1\r\nConnection: close\r\n"] {
            // The short path leaves a request with this header to hyper.
            let [short, long] = ["", "upgrade: none\r\n"].map(|header| {
                let mut client = tracker.connect();
                let reply = client.exchange(format!("GET {target} {ending}{header}\r\n"));
                assert_eq!(client.rest(), b"");
                (reply.head.lines().map(str::to_owned).collect::<std::collections::BTreeSet<_>>(), reply.body)
            });
            assert_eq!(short, long, "{target} {ending}");
        }
    }
}

#[test]
fn first_request_has_shorter_timeout() {
    let mut options = options();
    options.first_request_timeout = Duration::from_secs(2);
    let tracker = Tracker::with(context(options));
    let mut used = tracker.connect();
    // The second request earns the full idle timeout.
    used.get(&target(1));
    used.get(&target(1));
    let mut silent = [tracker.connect(), tracker.connect()];
    silent[1].send("GET /announce?info_hash=");
    // Both are closed long before the two-minute idle timeout.
    for client in silent.iter_mut() {
        assert_eq!(client.rest(), b"");
    }
    wait_until("both are recorded", || tracker.counted(Action::Other, Reason::NoRequest) == 2);
    assert_eq!(tracker.context.metrics.connections_timed_out.load(Relaxed), 2);
    assert_eq!(used.get(&target(1)).status, 200);
}

#[test]
fn shutdown_closes_idle_connections() {
    let mut tracker = Tracker::new();
    let mut client = tracker.connect();
    client.get(&target(1));
    let mut silent = tracker.connect();
    // The kernel would reset connections that have not been accepted yet.
    wait_until("both are accepted", || tracker.context.metrics.connections_open.load(Relaxed) == 2);
    // The idle timeout exceeds the client's read timeout, so only the shutdown can close them.
    tracker.stop();
    assert_eq!((client.rest(), silent.rest()), (Vec::new(), Vec::new()));
}
