//! WebTorrent on one node, with default settings unless a test names others.

use std::time::Duration;

use rustix::process::Signal;
use serde_json::{Value, json};
use tidings_testkit::binary::command;
use tidings_testkit::http;
use tidings_testkit::process::Run;
use tidings_testkit::tracker::TrackerProcess;
use tidings_testkit::wait::wait_until;
use tidings_testkit::websocket_client::{Client, SDP, announce, answer, id};
use tokio_tungstenite::tungstenite::Message;

/// Time for a message that must not arrive to show itself.
const QUIET: Duration = Duration::from_millis(300);
const BEHIND_PROXY: &str = "announce.trusted_proxies=[\"127.0.0.1\"]";

fn start(settings: &[&str]) -> TrackerProcess {
    let settings = ["announce.webtorrent=true"].iter().chain(settings);
    TrackerProcess::start(&settings.map(ToString::to_string).collect::<Vec<_>>())
}

/// Connects, and announces a peer of the torrent `t` without offers.
fn join(tracker: &TrackerProcess, peer: &str, left: u64) -> Client {
    let mut client = Client::connect(tracker.http[0]);
    assert_eq!(client.request(&announce("t", peer, left, 0)).get("failure reason"), None);
    client
}

/// Connects as the trusted proxy of a client at `address`.
fn connect_from(tracker: &TrackerProcess, address: &str) -> Client {
    Client::connect_with(tracker.http[0], &[("x-forwarded-for", address)]).unwrap()
}

/// Announces, and returns the reply. Skips offers.
fn reply_to(client: &mut Client, message: &Value) -> Value {
    let mut reply = client.request(message);
    while reply["interval"].is_null() {
        reply = client.receive();
    }
    reply
}

/// Gives all offers of an announce this session description.
fn with_sdp(mut message: Value, sdp: &str) -> Value {
    for offer in message["offers"].as_array_mut().unwrap() {
        offer["offer"]["sdp"] = sdp.into();
    }
    message
}

/// Returns the senders of the offers that have reached a client's node so far.
fn offerers(client: &mut Client) -> Vec<Value> {
    let mut offerers = Vec::new();
    // A reply may overtake the offers that wait, but these are written before the next request is read.
    for _ in 0..2 {
        let mut message = client.request(&json!({"action": "scrape", "info_hash": id("t")}));
        while message["action"] != "scrape" {
            if message["offer"].is_object() {
                offerers.push(message["peer_id"].clone());
            }
            message = client.receive();
        }
    }
    offerers
}

fn with(mut message: Value, key: &str, value: Value) -> Value {
    message[key] = value;
    message
}

fn requests(tracker: &TrackerProcess, reason: &str) -> f64 {
    tracker.metrics().sum("tidings_requests_total", &["websocket", &format!("reason=\"{reason}\"")])
}

/// libtorrent never announces again after a refusal that lacks any of these fields.
#[track_caller]
fn assert_refused(reply: &Value, torrent: &str, reason: &str) {
    assert_eq!((&reply["action"], &reply["info_hash"]), (&json!("announce"), &json!(id(torrent))), "{reply}");
    assert!(reply["interval"].is_u64() && reply["failure reason"].as_str().unwrap().contains(reason), "{reply}");
}

#[test]
fn peers_exchange_an_offer_and_its_answer() {
    let tracker = start(&[]);
    let mut seeder = join(&tracker, "seeder", 0);
    // WebRTC finds its own way between address families.
    let mut leecher = Client::connect(tracker.http[1]);
    let reply = leecher.request(&with(announce("t", "leecher", 1, 5), "left", Value::Null));
    assert_eq!((&reply["complete"], &reply["incomplete"]), (&json!(1), &json!(1)));
    assert!((108..=132).contains(&reply["interval"].as_u64().unwrap()), "{reply}");

    let relayed = |kind: &str, peer| {
        let description = json!({"type": kind, "sdp": SDP});
        json!({"action": "announce", "info_hash": id("t"), "peer_id": id(peer), "offer_id": id("0"), kind: description})
    };
    let offer = seeder.receive();
    assert_eq!(offer, relayed("offer", "leecher"));
    seeder.0.send(Message::binary(answer(&offer, "seeder").to_string())).unwrap();
    assert_eq!(leecher.receive(), relayed("answer", "seeder"));
    assert_eq!(seeder.receive_within(QUIET), None, "a reply to an answer would postpone the next announce");
    assert_eq!(tracker.metrics().sum("tidings_requests_total", &["action=\"offer", "served"]), 1.0);
    assert_eq!(tracker.metrics().sum("tidings_requests_total", &["action=\"answer", "served"]), 1.0);
}

#[test]
fn session_descriptions_are_not_logged_at_any_level() {
    for level in ["trace", "trace,tungstenite::protocol=trace"] {
        let tracker = TrackerProcess::start_with(None, &["announce.webtorrent=true".into()], &[("TIDINGS_LOG", level)]);
        let mut seeder = join(&tracker, "seeder", 0);
        Client::connect(tracker.http[0]).request(&announce("t", "leecher", 1, 1));
        assert_eq!(seeder.receive()["offer"]["sdp"], SDP);
        let log = tracker.log();
        assert!(log.contains("DEBUG") && !log.contains("203.0.113.77") && !log.contains("tungstenite"), "{log}");
    }
}

#[test]
fn webrtc_and_tcp_peers_never_meet() {
    let tracker = start(&[]);
    let hash = "a".repeat(20);
    let mut client = Client::connect(tracker.http[0]);
    client.request(&announce(&hash, "seeder", 0, 0));
    let reply = http::announce(tracker.http[0], &[b'a'; 20], 6881, "left=1");
    assert_eq!(http::compact_peers(&reply), []);
    assert_eq!(http::scrape(tracker.http[0], &[[b'a'; 20]])[0].iter().sum::<u32>(), 1);
    assert_eq!(client.scrape(&hash), [1, 0]);
    let lookup = http::get(tracker.admin, &format!("/api/v1/lookup?subject={}", "61".repeat(20))).text();
    assert!(lookup.contains("WebTorrent swarm, with 1 seeding and 0 leeching"), "{lookup}");
}

#[test]
fn peer_leaves_when_it_stops_or_its_socket_closes() {
    let tracker = start(&[]);
    let mut stopping = join(&tracker, "stopping", 0);
    let closing = join(&tracker, "closing", 1);
    let stop = json!({"action": "announce", "info_hash": id("t"), "peer_id": id("stopping"), "event": "stopped"});
    let reply = stopping.request(&stop);
    assert_eq!((&reply["complete"], &reply["incomplete"]), (&json!(0), &json!(1)));
    drop(closing);
    wait_until("the swarm is empty", || stopping.scrape("t") == [0, 0]);
    let metrics = tracker.metrics();
    assert_eq!(["tidings_webtorrent_sockets", "tidings_webtorrent_peers"].map(|it| metrics.sum(it, &[])), [1.0, 0.0]);
}

#[test]
fn nobody_acts_as_another_peer() {
    let tracker = start(&[]);
    let mut seeder = join(&tracker, "seeder", 0);
    // Its address is of the other family, so it is another host.
    let mut impostor = Client::connect(tracker.http[1]);
    let reply = impostor.request(&announce("t", "seeder", 1, 1));
    assert_eq!([&reply["complete"], &reply["incomplete"]], [1, 0], "{reply}");
    impostor.request(&with(announce("t", "seeder", 0, 0), "event", json!("stopped")));
    assert_eq!(impostor.scrape("t"), [1, 0]);

    let mut leecher = Client::connect(tracker.http[0]);
    leecher.request(&announce("t", "leecher", 1, 5));
    let offer = seeder.receive();
    impostor.request(&announce("t", "impostor", 0, 0));
    impostor.send(&answer(&offer, "seeder"));
    impostor.send(&answer(&offer, "impostor"));
    seeder.send(&answer(&offer, "impostor"));
    wait_until("all three are refused", || requests(&tracker, "unexpected_answer") == 3.0);
    seeder.send(&answer(&offer, "seeder"));
    seeder.send(&answer(&offer, "seeder"));
    assert_eq!(leecher.receive()["peer_id"], id("seeder"));
    assert_eq!(leecher.receive_within(QUIET), None);
    assert_eq!(impostor.receive_within(QUIET), None);
}

#[test]
fn socket_at_a_new_address_takes_over_only_when_the_old_one_is_gone() {
    let tracker = start(&[BEHIND_PROXY]);
    let [mut old, mut new, mut visitor] =
        ["192.0.2.1", "198.51.100.1", "203.0.113.1"].map(|it| connect_from(&tracker, it));
    old.request(&announce("t", "page", 0, 0));
    for _ in 0..2 {
        assert_eq!(new.request(&announce("t", "page", 0, 5))["complete"], 1);
    }
    visitor.request(&announce("t", "visitor", 1, 5));
    assert!(old.receive()["offer"].is_object());
    assert_eq!(new.receive_within(QUIET), None);

    drop(old);
    wait_until("the new socket gets offers", || {
        visitor.request(&announce("t", "visitor", 1, 5));
        new.receive_within(QUIET).is_some()
    });
}

#[test]
fn standby_does_not_act_as_the_active_socket() {
    let tracker = start(&[]);
    let mut active = join(&tracker, "seeder", 0);
    let mut leecher = join(&tracker, "leecher", 1);
    let mut standby = Client::connect(tracker.http[0]);
    let reply = standby.request(&announce("t", "seeder", 1, 5));
    assert_eq!((&reply["complete"], &reply["incomplete"]), (&json!(1), &json!(1)), "its role counts: {reply}");
    assert_eq!(leecher.receive_within(QUIET), None, "its offers are relayed");

    leecher.request(&announce("t", "leecher", 1, 5));
    let offer = active.receive();
    standby.send(&answer(&offer, "seeder"));
    wait_until("its answer is refused", || requests(&tracker, "unexpected_answer") == 1.0);
    active.send(&answer(&offer, "seeder"));
    assert_eq!(leecher.receive()["peer_id"], id("seeder"));
    assert_eq!(leecher.receive_within(QUIET), None);

    active.request(&announce("t", "seeder", 0, 1));
    let offer = leecher.receive();
    leecher.send(&answer(&offer, "leecher"));
    assert_eq!(active.receive()["answer"]["sdp"], SDP);
    assert_eq!(standby.receive_within(QUIET), None, "it gets offers or answers");

    standby.request(&with(announce("t", "seeder", 0, 0), "event", json!("stopped")));
    assert_eq!(leecher.request(&announce("t", "leecher", 1, 5))["complete"], 1);
    assert_eq!(active.receive()["offer"]["sdp"], SDP);
}

#[test]
fn invalid_message_gets_a_refusal_or_a_close() {
    let tracker = start(&[]);
    let mut client = Client::connect(tracker.http[0]);
    assert_refused(&client.request(&with(announce("t", "p", 0, 0), "peer_id", json!("short"))), "t", "20 characters");
    assert_refused(&client.request(&with(announce("t", "p", 0, 0), "offers", json!([7]))), "t", "invalid request");
    let reply = client.request(&with(announce("t", "p", 0, 0), "left", json!("unregistered")));
    assert_refused(&reply, "t", "invalid request");
    assert!(!reply.to_string().contains("unregistered"), "the input is echoed: {reply}");
    for info_hash in [Value::Null, vec![id("t"); 101].into()] {
        let reply = client.request(&json!({"action": "scrape", "info_hash": info_hash}));
        assert!(reply["action"] == "scrape" && reply["failure reason"].is_string(), "{reply}");
    }
    assert_eq!(client.scrape("t"), [0, 0]);
    let lookup = http::get(tracker.admin, &format!("/api/v1/lookup?subject=74{}", "ff".repeat(19))).text();
    assert!(lookup.contains("\"bad_parameter\""), "{lookup}");

    let oversized = " ".repeat((64 << 10) + 1);
    for (text, code) in [("", 1007), ("[]", 1007), ("{", 1007), (r#"{"action":"announce"}"#, 1007), (&oversized, 1009)]
    {
        let mut client = Client::connect(tracker.http[0]);
        client.0.send(Message::text(text)).unwrap();
        assert_eq!(client.close_code(), code, "{text:.30}");
    }
    client.0.send(Message::binary(b"\xff".as_slice())).unwrap();
    assert_eq!(client.close_code(), 1007);
    assert_eq!(requests(&tracker, "bad_parameter"), 4.0);
    assert_eq!(requests(&tracker, "malformed"), 6.0);
}

#[test]
fn upgrade_that_a_proxy_has_stripped_is_recorded() {
    let tracker = start(&[BEHIND_PROXY]);
    let headers = "x-forwarded-for: 198.51.100.1\r\nsec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n";
    let reply = http::get_with(tracker.http[0], "/", headers).text();
    assert!(reply.contains("removed the Upgrade header"), "{reply}");
    wait_until("the refusal is counted", || requests(&tracker, "upgrade_stripped") == 1.0);
}

#[test]
fn quiet_socket_that_ends_without_a_close_frame_is_recorded() {
    let dir = tempfile::tempdir().unwrap();
    let token_file = dir.path().join("token").display().to_string();
    let tracker = start(&[BEHIND_PROXY, &format!("admin.token_file={token_file}")]);
    let join_from = |address: &str| {
        let mut client = connect_from(&tracker, address);
        reply_to(&mut client, &announce("t", address, 1, 0));
        client
    };
    let peerless = connect_from(&tracker, "198.51.100.1");
    let mut polite = join_from("198.51.100.2");
    let mut cut = join_from("198.51.100.3");
    assert_eq!(cut.receive_within(Duration::from_secs(4)), None);
    drop(peerless);
    polite.0.close(None).unwrap();
    while polite.0.read().is_ok() {}
    drop(cut);

    let authorization = format!("authorization: Bearer {}\r\n", std::fs::read_to_string(&token_file).unwrap().trim());
    let lookup = || http::get_with(tracker.admin, "/api/v1/lookup?subject=198.51.100.3", &authorization).text();
    wait_until("the lookup has the cut", || lookup().contains("socket_cut"));
    assert_eq!(requests(&tracker, "socket_cut"), 1.0);
}

#[test]
fn blocked_host_loses_its_sockets_and_peers() {
    let dir = tempfile::tempdir().unwrap();
    let token_file = dir.path().join("token").display().to_string();
    let tracker = start(&[&format!("admin.token_file={token_file}"), "announce.trusted_proxies=[\"127.0.0.1\"]"]);
    // Loopback itself cannot be blocked.
    let mut banned = Client::connect_with(tracker.http[0], &[("x-forwarded-for", "192.0.2.9")]).unwrap();
    banned.request(&announce("t", "banned", 0, 0));
    let mut other = Client::connect(tracker.http[1]);
    assert_eq!(other.scrape("t"), [1, 0]);
    let mut ban = command(None);
    ban.args(["acl", "add", "blocked-networks", "192.0.2.9", "--reason=a test", "--token-file", &token_file]);
    ban.arg(format!("--admin={}", tracker.admin)).succeed();

    wait_until("the peer has left", || other.scrape("t") == [0, 0]);
    assert!(banned.0.read().is_err(), "the socket is open");
    let authorization = format!("authorization: Bearer {}\r\n", std::fs::read_to_string(&token_file).unwrap().trim());
    let lookup = http::get_with(tracker.admin, "/api/v1/lookup?subject=192.0.2.9", &authorization).text();
    assert!(lookup.contains("\"blocked_network\""), "{lookup}");
}

#[test]
fn lists_and_limits_apply_to_the_clients_of_a_proxy() {
    let dir = tempfile::tempdir().unwrap();
    let file = |name: &str, content: &str| {
        std::fs::write(dir.path().join(name), content).unwrap();
        format!("acl.{name}={}", dir.path().join(name).display())
    };
    let tracker = start(&[
        "announce.trusted_proxies=[\"127.0.0.1\"]",
        "limits.max_peers_per_host=2",
        "acl.mode=deny",
        &file("torrents_file", &"61".repeat(20)),
        &file("blocked_networks_file", "192.0.2.9"),
    ]);
    let connect = |client| Client::connect_with(tracker.http[0], &[("x-forwarded-for", client)]);
    assert_eq!(Client::connect_with(tracker.http[0], &[]).err(), Some(400));
    assert_eq!(connect("192.0.2.9").err(), Some(403));
    let [mut first, mut second, mut other] = ["192.0.2.1", "192.0.2.1", "192.0.2.2"].map(|it| connect(it).unwrap());

    let denied = "a".repeat(20);
    assert_refused(&first.request(&announce(&denied, "p", 0, 0)), &denied, "does not serve this torrent");
    first.request(&announce("1", "p", 0, 0));
    second.request(&announce("2", "p", 0, 0));
    assert_refused(&second.request(&announce("3", "p", 0, 0)), "3", "too many");
    assert_eq!(other.request(&announce("3", "p", 0, 0))["complete"], 1);
    drop(first);
    wait_until("the host has room again", || second.request(&announce("3", "q", 0, 0))["complete"] == 2);
}

#[test]
fn socket_has_many_torrents_but_few_peers_in_each() {
    let tracker = start(&[]);
    let mut client = Client::connect(tracker.http[0]);
    for number in 0..500 {
        client.send(&announce(&number.to_string(), &number.to_string(), 0, 10));
    }
    assert!((0..500).all(|_| client.receive()["complete"] == 1));
    for number in 0..20 {
        client.request(&announce("t", &number.to_string(), 0, 0));
    }
    assert_eq!(client.scrape("t"), [4, 0]);
}

#[test]
fn slow_reader_loses_only_its_own_messages() {
    let tracker = start(&[]);
    let _slow = join(&tracker, "slow", 0);
    let mut prompt = join(&tracker, "prompt", 0);
    let mut leecher = Client::connect(tracker.http[0]);
    let message = with_sdp(announce("t", "leecher", 1, 2), &"a".repeat(8000));
    wait_until("the slow reader's queue is full", || {
        for _ in 0..100 {
            assert_eq!(leecher.request(&message)["complete"], 2);
            while prompt.receive().get("offer").is_none() {}
        }
        requests(&tracker, "queue_full") > 0.0
    });
}

#[test]
fn junk_offers_neither_exhaust_nor_displace_honest_seeders() {
    let one_host: fn(usize) -> String = |_| "203.0.113.1".into();
    let one_prefix: fn(usize) -> String = |number| format!("2001:db8:bad:{number:x}::1");
    for (hostile_address, sdp) in [(one_host, ""), (one_prefix, SDP)] {
        let tracker = start(&[BEHIND_PROXY]);
        let join = |address: String, message: Value| {
            let mut client = connect_from(&tracker, &address);
            assert_eq!(reply_to(&mut client, &message).get("failure reason"), None);
            client
        };
        // They make ten offers, like libtorrent.
        let seeder = |number| join(format!("198.18.{number}.1"), announce("t", &format!("seeder{number}"), 0, 10));
        let mut seeders: Vec<Client> = (0..60).map(seeder).collect();
        let junk = |number: usize| with_sdp(announce("t", &format!("hostile{number}"), 1, 20), sdp);
        let mut hostile: Vec<Client> = (0..12).map(|number| join(hostile_address(number), junk(number))).collect();
        for number in (0..12).cycle().take(40) {
            reply_to(&mut hostile[number], &junk(number));
        }

        let name = |number: usize| format!("newcomer{number}");
        let newcomer = |number: usize| join(format!("198.19.{number}.1"), announce("t", &name(number), 1, 10));
        for number in 0..30 {
            // Each leaves again, so that only seeders are honest recipients.
            let stop = with(announce("t", &name(number), 1, 0), "event", json!("stopped"));
            reply_to(&mut newcomer(number), &stop);
        }
        let to_seeders: Vec<Vec<Value>> = seeders.iter_mut().map(offerers).collect();
        for offerers in &to_seeders {
            let junk = offerers.iter().filter(|it| it.as_str().unwrap().starts_with("hostile")).count();
            assert!(junk <= 5, "{junk} of a seeder's ten answers are used up");
        }
        for number in 0..30 {
            let reached = to_seeders.iter().flatten().filter(|it| **it == id(&name(number))).count();
            assert!(reached >= 9, "newcomer {number} has reached {reached} honest peers with ten offers");
        }
    }
}

#[test]
fn one_prefix_cannot_fill_the_peers_of_a_node() {
    // Room for 100 WebRTC peers.
    let tracker = start(&[BEHIND_PROXY, "limits.max_peers=1600"]);
    let mut hostile: Vec<_> =
        (0..17).map(|host| connect_from(&tracker, &format!("2001:db8:bad:{host:x}::1"))).collect();
    for (host, client) in hostile.iter_mut().enumerate() {
        for torrent in 0..20 {
            client.request(&announce(&format!("{host}-{torrent}"), "p", 0, 0));
        }
    }
    assert_eq!(tracker.metrics().sum("tidings_webtorrent_peers", &[]), 50.0);
    assert_refused(&hostile[16].request(&announce("t", "p", 0, 0)), "t", "too many");
    let mut honest = connect_from(&tracker, "2001:db8:1::1");
    for torrent in 0..10 {
        assert_eq!(honest.request(&announce(&torrent.to_string(), "p", 0, 0))["complete"], 1);
    }
}

#[test]
fn seeder_is_asked_to_announce_early_when_a_host_has_used_its_share() {
    let tracker = start(&[BEHIND_PROXY]);
    let mut seeder = connect_from(&tracker, "192.0.2.1");
    seeder.request(&announce("t", "seeder", 0, 10));
    let mut leecher = connect_from(&tracker, "198.51.100.1");
    for _ in 0..5 {
        leecher.request(&announce("t", "leecher", 1, 1));
    }
    assert!((0..3).all(|_| seeder.receive()["offer"].is_object()));
    assert_eq!(seeder.receive()["interval"], 60);
    assert_eq!(seeder.receive_within(QUIET), None);
}

#[test]
fn exhausted_seeder_is_asked_to_announce_early_unless_it_is_a_browser() {
    let tracker = start(&[]);
    let mut seeder = join(&tracker, "seeder", 0);
    let mut browser = Client::connect_with(tracker.http[0], &[("origin", "https://example.org")]).unwrap();
    browser.request(&announce("t", "browser", 0, 0));
    let mut leecher = Client::connect(tracker.http[0]);
    for _ in 0..11 {
        leecher.request(&announce("t", "leecher", 1, 2));
        assert!(seeder.receive()["offer"].is_object() && browser.receive()["offer"].is_object());
    }
    assert_eq!(seeder.receive()["interval"], 60);
    assert_eq!(browser.receive_within(QUIET), None);
}

#[test]
fn large_scrapes_do_not_crowd_out_announces() {
    let tracker = start(&["announce.threads=1"]);
    let info_hashes: Vec<_> = (0..100).map(|number| id(&number.to_string())).collect();
    let scrape = json!({"action": "scrape", "info_hash": info_hashes});
    // Together, they ask for more swarms than `limits.max_in_flight` allows.
    let mut scrapers = [(); 16].map(|()| Client::connect(tracker.http[0]));
    for _ in 0..32 {
        for scraper in &mut scrapers {
            scraper.send(&scrape);
        }
    }
    join(&tracker, "p", 0);
    for scraper in &mut scrapers {
        for _ in 0..32 {
            assert_eq!(scraper.receive().get("failure reason"), None);
        }
    }
}

#[test]
fn planned_stop_brings_clients_back_early() {
    let tracker = start(&[]);
    let mut client = join(&tracker, "p", 0);
    client.request(&announce("u", "p", 1, 0));
    tracker.signal(Signal::TERM);
    for torrent in ["t", "u"] {
        let reply = client.receive();
        assert_eq!((&reply["info_hash"], &reply["interval"]), (&json!(id(torrent)), &json!(60)));
    }
    assert_eq!(client.close_code(), 1012);
    // Each thread closes its own listener. Meanwhile, the node waits for this client's close frame.
    wait_until("connections are refused", || std::net::TcpStream::connect(tracker.http[0]).is_err());
    assert!(tracker.is_alive(), "a draining node must refuse connections, or libtorrent does not move on");
    assert!(tracker.wait().success());
}

#[test]
fn upgrade_is_refused_when_it_is_off() {
    let off = TrackerProcess::start(&[]);
    assert_eq!(Client::connect_with(off.http[0], &[]).err(), Some(200));
    wait_until("the refusal is counted", || requests(&off, "webtorrent_off") > 0.0);
    let is_about_sockets = |name: &str| name.contains("websocket") || name.contains("tidings_webtorrent");
    assert!(!off.metrics().samples().any(|(name, _)| is_about_sockets(name) && !name.contains("webtorrent_off")));
}

#[test]
fn origin_that_no_browser_sends_is_a_settings_error() {
    let origins = r#"--set=announce.webtorrent_origins=["https://example.org", "example.net"]"#;
    let output = command(None).args(["serve", "--set=announce.webtorrent=true", origins]).output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(2), "{error}");
    assert!(error.contains(r#"announce.webtorrent_origins cannot contain "example.net""#), "{error}");
}

#[test]
fn private_mode_excludes_it() {
    let dir = tempfile::tempdir().unwrap();
    let data_dir = format!("--set=node.data_dir={}", dir.path().display());
    let arguments = ["serve", "--set=private.enabled=true", "--set=announce.webtorrent=true", &data_dir];
    let output = command(None).args(arguments).output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && error.contains("announce.webtorrent"), "{error}");
}
