//! Announces and scrapes.

use tidings_protocol::client::read_scrape;
use tidings_protocol::{Counts, InfoHash, bencode};
use tidings_telemetry::outcome::{Action, Reason};
use tidings_testkit::http::{Connection, Reply};
use tidings_tracker::access::Refusal;
use tidings_tracker::access::{FileLists, TorrentList};
use torrust_bencode::BRefAccess;

use super::harness::{HASH, Tracker, context, context_with, options};

fn announce(client: &mut Connection, rest: &str) -> Reply {
    client.get(&format!("/announce?info_hash={HASH}&peer_id=-TR4060-0123456789ab&left=1&{rest}"))
}

#[test]
fn two_peers_find_each_other() {
    let tracker = Tracker::new();
    let mut client = tracker.connect();
    let first = announce(&mut client, "port=6881&event=started");
    assert_eq!(
        first.head,
        format!("http/1.1 200 ok\r\nkeep-alive: timeout=2\r\ncontent-length: {}\r\n\r\n", first.body.len())
    );
    assert_eq!(first.bytes("peers"), b"");
    let second = announce(&mut client, "port=6882&event=paused");
    assert_eq!(second.bytes("peers"), b"\x7f\x00\x00\x01\x1a\xe1");
    assert_eq!((second.int("incomplete"), second.int("complete")), (2, 0));
    assert_eq!((second.int("interval"), second.int("min interval")), (1800, 900));
    assert_eq!(second.bytes("external ip"), [127, 0, 0, 1], "BEP 24");
    assert_eq!(tracker.counted(Action::Announce, Reason::Served), 2);
}

#[test]
fn ipv6_peers_are_in_peers6() {
    let tracker = Tracker::at("[::1]:0", context(options()));
    let mut client = tracker.connect();
    announce(&mut client, "port=6881");
    let reply = announce(&mut client, "port=6882");
    assert_eq!(reply.bytes("peers"), b"");
    assert_eq!(reply.bytes("peers6"), b"\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x01\x1a\xe1");
    assert_eq!(reply.bytes("external ip"), b"\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x01");
}

/// Anyone can forge `ip=` or a proxy header.
#[test]
fn trap_09_ignores_ip_parameter() {
    let tracker = Tracker::new();
    let mut client = tracker.connect();
    announce(&mut client, "port=6881&ip=198.51.100.1");
    assert_eq!(announce(&mut client, "port=6882").bytes("peers"), b"\x7f\x00\x00\x01\x1a\xe1");
}

fn forwarded(client: &mut Connection, header: &str, port: u16) -> Reply {
    client.get_with(&format!("/announce?info_hash={HASH}&port={port}&left=1"), header)
}

#[test]
fn ipv4_peers_for_an_ipv6_client_are_sized_by_its_need() {
    let tracker = Tracker::behind("127.0.0.0/8");
    let mut client = tracker.connect();
    let mut from = |ip: &str, rest: &str| {
        client.get_with(&format!("/announce?info_hash={HASH}&{rest}"), &format!("x-forwarded-for: {ip}\r\n"))
    };
    for port in 1001..=1100 {
        from("198.51.100.1", &format!("port={port}&left=0"));
    }
    for (rest, expected) in
        [("left=1&event=started", 100), ("left=1", 100), ("left=1&downloaded=1", 100), ("left=0", 10)]
    {
        let reply = from("2001:db8::2", &format!("port=1001&numwant=200&{rest}"));
        assert_eq!(reply.bytes("peers").len() / 6, expected, "{rest}");
    }
}

#[test]
fn ipv6_clients_also_receive_ipv4_peers() {
    let tracker = Tracker::behind("127.0.0.0/8");
    let mut client = tracker.connect();
    let mut from = |ip: &str, rest: &str| {
        client.get_with(&format!("/announce?info_hash={HASH}&{rest}"), &format!("x-forwarded-for: {ip}\r\n"))
    };
    for port in 1001..=1020 {
        // Many peers at one address would exceed its share of a small reply.
        let ip = if port == 1001 { "198.51.100.1".into() } else { format!("203.0.{}.1", port - 1000) };
        from(&ip, &format!("port={port}&left={}", u8::from(port <= 1003)));
    }
    for port in 1001..=1008 {
        from("2001:db8::1", &format!("port={port}&left=1"));
    }
    for (rest, expected) in [
        ("left=1", [20, 8]),
        ("left=1&numwant=20", [20, 8]),
        ("left=1&numwant=9", [9, 8]),
        ("left=1&numwant=1", [1, 1]),
        ("left=1&numwant=0", [0, 0]),
        ("left=0&numwant=10", [10, 8]),
        ("left=1&event=stopped", [0, 0]),
    ] {
        let reply = from("2001:db8::2", &format!("port=1001&{rest}"));
        assert_eq!([reply.bytes("peers").len() / 6, reply.bytes("peers6").len() / 18], expected, "{rest}");
    }
    let list = String::from_utf8_lossy(&from("2001:db8::2", "port=1001&left=1&compact=0").body).into_owned();
    assert_eq!(["198.51.100.1", "203.0.", "2001:db8::1"].map(|ip| list.matches(ip).count()), [1, 19, 8]);
    assert_eq!(from("198.51.100.1", "port=1001&left=1").bytes("peers").len() / 6, 19, "no IPv6 client joined them");
}

/// Behind DNS64, a client that has only IPv6 arrives over IPv4.
#[test]
fn ipv4_clients_also_receive_ipv6_peers() {
    let tracker = Tracker::behind("127.0.0.0/8");
    let mut client = tracker.connect();
    let mut from = |ip: &str, rest: &str| {
        client.get_with(&format!("/announce?info_hash={HASH}&port=6881&{rest}"), &format!("x-forwarded-for: {ip}\r\n"))
    };
    assert!(!from("198.51.100.1", "left=1").contains(b"peers6"));
    from("2001:db8::1", "left=0");
    let reply = from("198.51.100.1", "left=1");
    assert_eq!(reply.bytes("peers6"), b"\x20\x01\x0d\xb8\0\0\0\0\0\0\0\0\0\0\0\x01\x1a\xe1");
    assert!(from("198.51.100.1", "left=1&compact=0").contains(b"2001:db8::1"));
}

#[test]
fn trap_09_honours_x_forwarded_for() {
    let tracker = Tracker::behind("127.0.0.0/8");
    let mut client = tracker.connect();
    let reply = forwarded(&mut client, "X-Forwarded-For: 203.0.113.9, 198.51.100.1, 127.0.0.9\r\n", 6881);
    assert_eq!(reply.bytes("external ip"), [198, 51, 100, 1]);
    let reply = forwarded(&mut client, "x-forwarded-for: 198.51.100.2\r\n", 6881);
    assert_eq!(reply.bytes("peers"), [198, 51, 100, 1, 0x1a, 0xe1]);
}

#[test]
fn trap_09_bad_proxy_header_fails_announce() {
    let tracker = Tracker::behind("127.0.0.1/32");
    let mut client = tracker.connect();
    for header in ["", "X-Forwarded-For:\r\n", "X-Forwarded-For: unknown\r\n", "Forwarded: for=198.51.100.1\r\n"] {
        assert!(forwarded(&mut client, header, 6881).failure().contains("proxy"), "{header}");
    }
    assert_eq!(tracker.counted(Action::Announce, Reason::BadProxy), 4);
}

#[test]
fn trap_09_honours_forwarded_header() {
    let mut options = options();
    options.proxies.trusted = vec!["127.0.0.0/8".parse().unwrap()];
    options.proxies.header = "Forwarded".parse().unwrap();
    let tracker = Tracker::with(context(options));
    let mut client = tracker.connect();
    let lines = "forwarded: for=203.0.113.9\r\nForwarded: FOR=\"198.51.100.1:47\";proto=http, for=127.0.0.9\r\n";
    assert_eq!(forwarded(&mut client, lines, 6881).bytes("external ip"), [198, 51, 100, 1]);
    let reply = forwarded(&mut client, "Forwarded: for=\"[2001:db8::1]:47\"\r\n", 6881);
    assert_eq!(reply.bytes("external ip"), "2001:db8::1".parse::<std::net::Ipv6Addr>().unwrap().octets());
    for hidden in ["unknown", "_hidden"] {
        let reply = forwarded(&mut client, &format!("Forwarded: for=198.51.100.1, for={hidden}\r\n"), 6881);
        assert!(reply.failure().contains("hides"), "{hidden}");
    }
}

#[test]
fn trap_09_ignores_untrusted_proxy_header() {
    let tracker = Tracker::new();
    let reply = forwarded(&mut tracker.connect(), "X-Forwarded-For: 198.51.100.1\r\n", 6881);
    assert_eq!(reply.bytes("external ip"), [127, 0, 0, 1]);
}

/// Outsiders cannot reach a peer's LAN address.
#[test]
fn trap_10_local_peer_gets_external_address() {
    let mut options = options();
    options.external.ipv4 = Some([203, 0, 113, 7].into());
    let tracker = Tracker::with(context(options));
    let mut client = tracker.connect();
    assert_eq!(announce(&mut client, "port=6881").bytes("external ip"), [203, 0, 113, 7]);
    assert_eq!(announce(&mut client, "port=6882").bytes("peers"), [203, 0, 113, 7, 0x1a, 0xe1]);
}

#[test]
fn trap_14_numwant_is_exact_and_capped() {
    let tracker = Tracker::with(context_with(options(), "announce.max_numwant=55"));
    let mut client = tracker.connect();
    for port in 1001..1070 {
        announce(&mut client, &format!("port={port}"));
    }
    for (numwant, peers) in
        [("", 50), ("&numwant=-1", 50), ("&numwant=0", 0), ("&numwant=3", 3), ("&numwant=70000", 55)]
    {
        assert_eq!(announce(&mut client, &format!("port=99{numwant}")).bytes("peers").len(), peers * 6, "{numwant}");
    }
    assert_eq!(announce(&mut client, "port=99&event=stopped&numwant=9").bytes("peers"), b"");
}

#[test]
fn trap_13_client_without_port_gets_peers_but_is_not_listed() {
    let tracker = Tracker::new();
    let mut client = tracker.connect();
    announce(&mut client, "port=6881");
    let reply = announce(&mut client, "port=0&event=stopped&numwant=9");
    assert_eq!((reply.bytes("peers"), reply.int("incomplete")), (vec![], 1));
    for port in ["port=0", "port=65536", "key=1"] {
        let reply = announce(&mut client, port);
        assert_eq!((reply.bytes("peers").len(), reply.int("incomplete")), (6, 1), "{port}");
    }
}

/// Rejecting this event (BEP 21) would shut out partial seeds.
#[test]
fn trap_26_accepts_paused_event() {
    assert_eq!(announce(&mut Tracker::new().connect(), "port=6881&event=paused").int("interval"), 1800);
}

#[test]
fn trap_27_http_interval_jitter_is_bounded() {
    for (random, interval) in [((|| 0) as fn() -> u32, 1620), (|| u32::MAX, 1980), (|| 1 << 31, 1800)] {
        let mut context = context(options());
        context.random = random;
        let tracker = Tracker::with(context);
        assert_eq!(announce(&mut tracker.connect(), "port=6881&event=paused").int("interval"), interval);
    }
}

/// Many clients ignore a failure reason unless the status is 200.
#[test]
fn trap_28_failures_have_status_200_and_a_reason() {
    let tracker = Tracker::new();
    for (target, reason) in [
        ("/announce", "info_hash"),
        ("/announce?info_hash=short&port=1001", "info_hash"),
        ("/scrape?info_hash=short", "info_hash"),
        ("/scrape", "single"),
        ("/tracker.php?info_hash=x", "info_hash"),
    ] {
        let failure = tracker.get(target).failure();
        assert!(failure.contains(reason), "{target}: {failure}");
    }
}

#[test]
fn urls_of_other_tracker_software_work() {
    let tracker = Tracker::new();
    for url in ["/announce.php?", "/announce.php?passkey=KEY&", "/KEY/announce?", "/announce/KEY?", "/myannounce.cgi?"]
    {
        assert!(tracker.get(&format!("{url}info_hash={HASH}&port=6881&left=1")).int("interval") > 0, "{url}");
        let scrape = tracker.get(&format!("{}info_hash={HASH}", url.replace("announce", "scrape")));
        let body = scrape.body.escape_ascii().to_string();
        assert!(body.contains("5:files") && body.contains("10:incompletei1e"), "{url}: {body}");
    }
    for url in ["/a?", "/stats?"] {
        assert!(tracker.get(&format!("{url}info_hash={HASH}&port=6881&left=1")).int("interval") > 0, "{url}");
    }
}

#[test]
fn trap_28_overload_sets_retry_delay() {
    let tracker = Tracker::without_owners();
    let mut client = tracker.connect();
    let reply = announce(&mut client, "port=6881");
    reply.failure();
    assert_eq!(reply.int("retry in"), 8, "BEP 31, in minutes");
    assert_eq!(reply.int("interval"), 450, "for libtorrent, in seconds");
    client.get(&format!("/scrape?info_hash={HASH}")).failure();
    assert_eq!(tracker.counted(Action::Announce, Reason::Overloaded), 1);
    assert_eq!(tracker.counted(Action::Scrape, Reason::Overloaded), 1);
}

#[test]
fn retry_delays_are_spread() {
    let randoms: [(fn() -> u32, _); 2] = [(|| 0, (300, 5)), (|| u32::MAX, (599, 10))];
    for (random, expected) in randoms {
        let mut context = context_with(options(), "announce.full_scrape=true");
        context.random = random;
        context.full_scrape = Box::new(|| Box::pin(async { Err(Refusal::FullScrapeBusy) }));
        let reply = Tracker::with(context).get("/scrape");
        assert_eq!((reply.int("interval"), reply.int("retry in")), expected);
    }
}

/// Clients expect compact peer lists without asking for them (BEP 23).
#[test]
fn trap_29_honours_compact_parameter() {
    let tracker = Tracker::new();
    let mut client = tracker.connect();
    announce(&mut client, "port=6881");
    let dictionaries = announce(&mut client, "port=6882&compact=0");
    assert!(dictionaries.body.ends_with(b"5:peersld2:ip9:127.0.0.14:porti6881eeee"));
    assert_eq!(announce(&mut client, "port=6882&compact=1").bytes("peers").len(), 6);
}

/// Reading `info_hash` as text would corrupt it. Python's `urlencode` writes the byte 0x20 as `+`.
#[test]
fn trap_30_accepts_any_info_hash_encoding() {
    let tracker = Tracker::new();
    let mut client = tracker.connect();
    for (port, encoded) in (1001..).zip(["%124Vx%9a%bc%de%f1%23Eg%89%ab%cd%ef%124Vx%9a", HASH]) {
        client.get(&format!("/announce?info_hash={encoded}&port={port}&left=0"));
    }
    // Unencoded, with bytes that no URI may contain.
    client.send(
        b"GET /announce?info_hash=\x124Vx\x9a\xbc\xde\xf1#Eg\x89\xab\xcd\xef\x124Vx\x9a&port=3&left=0 HTTP/1.1\r\n\
          host: a\r\n\r\n",
    );
    assert_eq!(client.reply().int("complete"), 3);
}

#[test]
fn scrapes_count_one_or_many_swarms() {
    let tracker = Tracker::new();
    let mut client = tracker.connect();
    client.get(&format!("/announce?info_hash={HASH}&port=1001&left=0"));
    let other = "a".repeat(20);
    let reply = client.get(&format!("/scrape?info_hash={other}&info_hash={HASH}&info_hash={other}"));
    let parsed = bencode::parse(&reply.body).unwrap();
    let files = bencode::get(&parsed, "files").unwrap();
    let hash: InfoHash = "123456789abcdef123456789abcdef123456789a".parse().unwrap();
    assert_eq!(bencode::get(bencode::get(files, hash.0).unwrap(), "complete").unwrap().int(), Some(1));
    assert_eq!(bencode::get(bencode::get(files, &other).unwrap(), "complete").unwrap().int(), Some(0));
}

#[test]
fn acl_changes_apply_without_restart() {
    let tracker = Tracker::new();
    let mut client = tracker.connect();
    announce(&mut client, "port=6881").int("interval");
    let denied = ["123456789abcdef123456789abcdef123456789a".parse().unwrap()].into_iter().collect();
    tracker.context.access.replace(FileLists { torrents: TorrentList::Deny(denied), ..FileLists::default() });
    assert!(announce(&mut client, "port=6881").failure().contains("does not serve"));
    assert_eq!(client.get(&format!("/scrape?info_hash={HASH}")).body, b"d5:filesdee");
    tracker.context.access.replace(FileLists::default());
    announce(&mut client, "port=6881").int("interval");
    assert_eq!(tracker.counted(Action::Announce, Reason::DeniedTorrent), 1);
}

#[test]
fn streams_full_scrape_when_enabled() {
    let mut context = context_with(options(), "announce.full_scrape=true");
    context.full_scrape = Box::new(|| {
        Box::pin(async {
            let (sender, receiver) = tokio::sync::mpsc::channel(1);
            tokio::spawn(async move {
                for batch in 0..100_u8 {
                    let hashes = (0..100_u8).map(|n| {
                        let mut hash = InfoHash([batch; 20]);
                        hash.0[19] = n;
                        (hash, Counts { seeders: n.into(), ..Counts::default() })
                    });
                    sender.send(Ok(hashes.collect())).await.unwrap();
                }
            });
            Ok(receiver)
        })
    });
    let tracker = Tracker::with(context);
    let mut client = tracker.connect();
    let body = client.full_scrape("").unwrap().body;
    assert_eq!(read_scrape(&body).unwrap().len(), 10_000);
}

#[test]
fn aborted_full_scrape_is_visibly_truncated() {
    let mut context = context_with(options(), "announce.full_scrape=true");
    context.full_scrape = Box::new(|| {
        Box::pin(async {
            let (sender, receiver) = tokio::sync::mpsc::channel(1);
            tokio::spawn(async move {
                sender.send(Ok(vec![(InfoHash([1; 20]), Counts::default())])).await.unwrap();
                sender.send(Err(tidings_tracker::router::Unavailable)).await.unwrap();
            });
            Ok(receiver)
        })
    });
    let tracker = Tracker::with(context);
    let mut client = tracker.connect();
    client.send("GET /scrape HTTP/1.1\r\nhost: x\r\n\r\n");
    let raw = client.rest();
    assert!(raw.starts_with(b"HTTP/1.1 200"));
    assert!(!raw.ends_with(b"0\r\n\r\n"), "a truncated body must not end with the final chunk");
}
