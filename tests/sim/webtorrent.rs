//! The timers and the failover of WebTorrent on virtual time, with the default settings for WebTorrent.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::Duration;

use serde_json::{Value, json};
use tidings_common::clock::Uptime;
use tidings_testkit::figures::choose;
use tidings_testkit::sim::plan::Event;
use tidings_testkit::sim::webtorrent::script::{Client, Script};
use tidings_testkit::sim::webtorrent::socket::{Connectivity, Frame, Software};
use tidings_testkit::websocket_client::{announce, answer, id};

/// Time for a message to cross the cluster, if nothing makes it wait.
const DELIVERY: Duration = Duration::from_millis(600);
/// Time for which announces wait for a new owner.
const SETTLING: Duration = Duration::from_millis(2500);
/// Enough for every node to own one.
const TORRENTS: [&str; 12] = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l"];
/// The regions of the nodes, for the tests in which a node fails.
const CLUSTERS: [&[usize]; 2] = [&[0, 0, 0], &[0, 0, 1, 1]];

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// The nodes of the client under test, and of all others.
#[derive(Clone, Copy)]
struct Nodes {
    own: usize,
    other: usize,
}

fn run_across_regions(test: fn(&mut Script, Nodes)) {
    // At full scale, the client under test is both beside its swarm's owner and far from it.
    for own in 0..choose(1, 2) {
        test(&mut Script::start(&[0, 1]), Nodes { own, other: 1 - own });
    }
}

/// Defines a test on one node, and one across two regions.
macro_rules! in_each_layout {
    ($($test:ident),* $(,)?) => {$(
        mod $test {
            use super::{Nodes, Script};

            #[test]
            #[ignore = "slow"]
            fn on_one_node() {
                super::$test(&mut Script::start(&[0]), Nodes { own: 0, other: 0 });
            }

            #[test]
            #[ignore = "slow"]
            fn across_regions() {
                super::run_across_regions(super::$test);
            }
        }
    )*};
}

in_each_layout!(
    room_of_seeders_meets,
    answers_are_relayed_for_two_minutes,
    offline_browser_is_skipped_and_keeps_its_socket,
    offline_browser_is_closed_after_two_minutes,
    waiting_for_a_peer_id_gains_no_right_to_it,
    page_that_has_changed_its_address_comes_before_a_later_stranger,
    answers_keep_a_seeder_that_announces_once,
    seeder_without_visitors_stays_for_an_hour,
    only_the_torrent_without_announces_expires,
    socket_that_never_announces_is_closed,
    proxy_with_30_s_idle_timeout_cuts_no_socket,
    interval_is_108_to_132_s,
    announce_after_an_owner_restart_reaches_the_whole_swarm,
);

/// Removes and returns the first message that has `key`.
fn take(script: &mut Script, client: Client, key: &str) -> Option<Value> {
    let frames = &mut script[client].frames;
    let at =
        frames.iter().position(|(_, frame)| matches!(frame, Frame::Text(message) if message.get(key).is_some()))?;
    let (_, Frame::Text(message)) = frames.remove(at) else { unreachable!() };
    Some(message)
}

/// Waits for a message that has `key`.
fn receive(script: &mut Script, client: Client, key: &str) -> Option<Value> {
    script.wait(DELIVERY, |script| take(script, client, key))
}

/// Sends an announce, and returns its reply.
#[track_caller]
fn request(script: &mut Script, client: Client, announce: &Value) -> Value {
    script[client].send(announce);
    let reply = script.wait(SETTLING + 2 * DELIVERY, |script| take(script, client, "complete"));
    reply.unwrap_or_else(|| panic!("no reply among {:?}", script[client].frames))
}

/// Connects a browser, and announces the torrent `t` without offers.
fn join(script: &mut Script, node: usize, peer: &str, left: u64) -> Client {
    let client = script.connect(node, Software::Browser);
    request(script, client, &announce("t", peer, left, 0));
    client
}

/// Returns the number of peers of a torrent, as a new socket finds it.
#[track_caller]
fn count(script: &mut Script, node: usize, torrent: &str) -> u64 {
    let client = script.connect(node, Software::Browser);
    script[client].send(&json!({"action": "scrape", "info_hash": id(torrent)}));
    let reply = receive(script, client, "files").expect("no reply to a scrape");
    script[client].hang_up();
    let counts = &reply["files"][id(torrent)];
    counts["complete"].as_u64().unwrap() + counts["incomplete"].as_u64().unwrap()
}

/// Asserts that each of `peers` gets one offer of a torrent, and that its answer reaches `offerer`.
#[track_caller]
fn assert_answers(script: &mut Script, offerer: Client, torrent: &str, peers: &[(Client, &str)]) {
    for &(client, peer) in peers {
        let offer = receive(script, client, "offer").unwrap_or_else(|| panic!("{peer} gets no offer for {torrent}"));
        assert_eq!(offer["info_hash"], id(torrent));
        script[client].send(&answer(&offer, peer));
        let answer = receive(script, offerer, "answer").unwrap_or_else(|| panic!("the answer of {peer} is lost"));
        assert_eq!(answer["peer_id"], id(peer));
        assert_eq!(answer["offer_id"], offer["offer_id"]);
    }
}

/// Asserts that a passing leecher with one offer for each of `peers` meets them all, and counts nobody else.
#[track_caller]
fn assert_visit(script: &mut Script, node: usize, torrent: &str, peers: &[(Client, &str)]) {
    let visitor = script.connect(node, Software::Browser);
    let reply = request(script, visitor, &announce(torrent, "visitor", 1, peers.len()));
    let counted = reply["complete"].as_u64().unwrap() + reply["incomplete"].as_u64().unwrap();
    assert_eq!(counted, peers.len() as u64 + 1, "peers of {torrent} at n{node}");
    assert_answers(script, visitor, torrent, peers);
    script[visitor].hang_up();
    script.advance(DELIVERY);
}

/// Asserts that the tracker ends a socket within `seconds` after `since`, with this close code.
#[track_caller]
fn assert_ends(script: &mut Script, client: Client, since: Uptime, seconds: RangeInclusive<u64>, code: Option<u16>) {
    let limit = (since + secs(*seconds.end() + 1)).duration_since(script.now());
    script.wait(limit, |script| (!script[client].is_open()).then_some(())).expect("the socket stays open");
    let (at, frame) = script[client].frames.last().unwrap();
    assert_eq!(*frame, Frame::End(code));
    assert!(seconds.contains(&at.duration_since(since).as_secs()), "closed after {:?}", at.duration_since(since));
}

/// Bugout joins a room by seeding it.
fn room_of_seeders_meets(script: &mut Script, nodes: Nodes) {
    let first = join(script, nodes.own, "first", 0);
    let second = script.connect(nodes.other, Software::Browser);
    request(script, second, &announce("t", "second", 0, 5));
    assert_answers(script, second, "t", &[(first, "first")]);
    let third = script.connect(nodes.own, Software::Browser);
    assert_eq!(request(script, third, &announce("t", "third", 0, 5))["complete"], 3);
    assert_answers(script, third, "t", &[(first, "first"), (second, "second")]);
}

/// Trystero answers after 15 to 17 s if a STUN server is silent.
fn answers_are_relayed_for_two_minutes(script: &mut Script, nodes: Nodes) {
    let delays = [(15_300, true), (17_000, true), (45_000, true), (119_000, true), (121_000, false)];
    let peers = ["p0", "p1", "p2", "p3", "p4"].map(|peer| (join(script, nodes.own, peer, 1), peer));
    let offerer = script.connect(nodes.other, Software::Browser);
    script[offerer].send(&announce("t", "offerer", 1, peers.len()));
    let offers = peers.map(|(client, _)| receive(script, client, "offer").expect("no offer"));
    let offered = script.now();
    for (((client, peer), offer), (millis, is_relayed)) in peers.into_iter().zip(offers).zip(delays) {
        script.advance_to(offered + Duration::from_millis(millis));
        script[client].send(&answer(&offer, peer));
        let answerer = receive(script, offerer, "answer").map(|answer| answer["peer_id"].clone());
        assert_eq!(answerer, is_relayed.then(|| id(peer).into()), "after {millis} ms");
        assert!(script[client].is_open());
    }
}

fn offline_browser_is_skipped_and_keeps_its_socket(script: &mut Script, nodes: Nodes) {
    let browser = join(script, nodes.own, "browser", 1);
    let neighbour = join(script, nodes.own, "neighbour", 1);
    for absence in [secs(15), secs(100)] {
        // Longer than the silence after which an offer comes with a ping.
        script.advance(secs(6));
        script[browser].frames.clear();
        script[browser].connectivity = Connectivity::Offline;
        let began = script.now();
        let early = script.connect(nodes.other, Software::Browser);
        request(script, early, &announce("t", "early", 1, 2));
        assert_answers(script, early, "t", &[(neighbour, "neighbour")]);
        script[early].hang_up();
        receive(script, browser, "offer").expect("nothing shows yet that it is offline");
        assert!(matches!(script[browser].frames[..], [(_, Frame::Ping)]), "no ping comes with the offer");

        // Without the offer, it would be counted for 29 s.
        script.advance_to(began + secs(9));
        assert_eq!(count(script, nodes.other, "t"), 2);
        script.advance_to(began + secs(11));
        while script.now() + secs(2) < began + absence {
            assert_visit(script, nodes.other, "t", &[(neighbour, "neighbour")]);
        }
        script.advance_to(began + absence);
        assert_eq!(take(script, browser, "offer"), None);

        // Its next frame is a pong.
        script[browser].connectivity = Connectivity::Online;
        script.advance(DELIVERY);
        assert_visit(script, nodes.other, "t", &[(browser, "browser"), (neighbour, "neighbour")]);
    }
}

fn offline_browser_is_closed_after_two_minutes(script: &mut Script, nodes: Nodes) {
    let began = script.now();
    let browser = join(script, nodes.own, "browser", 1);
    script[browser].connectivity = Connectivity::Offline;
    script.advance_to(began + secs(34));
    assert_eq!(count(script, nodes.other, "t"), 1);
    script.advance_to(began + secs(36));
    assert_eq!(count(script, nodes.other, "t"), 0);
    // Two minutes after the first ping.
    assert_ends(script, browser, began, 145..=145, None);
}

fn waiting_for_a_peer_id_gains_no_right_to_it(script: &mut Script, nodes: Nodes) {
    let first = join(script, nodes.own, "page", 0);
    let stranger = join(script, nodes.other, "page", 1);
    script.advance(secs(1));
    let second = script.connect_beside(first, nodes.own, Software::Browser);
    request(script, second, &announce("t", "page", 0, 0));
    script[first].hang_up();
    script.advance(DELIVERY);
    assert_visit(script, nodes.other, "t", &[(second, "page")]);

    script[second].connectivity = Connectivity::Offline;
    script.advance(secs(40));
    assert_eq!(request(script, stranger, &announce("t", "page", 1, 0))["incomplete"], 1);
    script[second].connectivity = Connectivity::Online;
    script.advance(DELIVERY);
    assert_visit(script, nodes.other, "t", &[(second, "page")]);
}

fn page_that_has_changed_its_address_comes_before_a_later_stranger(script: &mut Script, nodes: Nodes) {
    let before = join(script, nodes.own, "page", 0);
    let after = join(script, nodes.own, "page", 0);
    join(script, nodes.other, "page", 1);
    request(script, after, &announce("t", "page", 0, 0));
    script[before].hang_up();
    script.advance(DELIVERY);
    assert_visit(script, nodes.other, "t", &[(after, "page")]);
}

/// Announces the torrents `t` and `u` as anacrolix/torrent does: once, with one offer each.
fn seed_once(script: &mut Script, node: usize) -> Client {
    let seeder = script.connect(node, Software::Native);
    for torrent in ["t", "u"] {
        request(script, seeder, &announce(torrent, "seeder", 0, 1));
    }
    seeder
}

fn answers_keep_a_seeder_that_announces_once(script: &mut Script, nodes: Nodes) {
    let began = script.now();
    let seeder = seed_once(script, nodes.own);
    for minute in 1..=30 {
        script.advance_to(began + Duration::from_mins(minute));
        script[seeder].ping();
        if minute % 3 == 0 {
            assert_visit(script, nodes.other, "t", &[(seeder, "seeder")]);
        }
    }
    assert_visit(script, nodes.other, "u", &[(seeder, "seeder")]);
}

fn seeder_without_visitors_stays_for_an_hour(script: &mut Script, nodes: Nodes) {
    let began = script.now();
    let seeder = seed_once(script, nodes.own);
    for minute in 1..=59 {
        script.advance_to(began + Duration::from_mins(minute));
        script[seeder].ping();
    }
    assert_eq!(["t", "u"].map(|torrent| count(script, nodes.other, torrent)), [1, 1]);
    // The expiry is noticed up to 40 s later.
    assert_ends(script, seeder, began, 3600..=3640, Some(1000));
    script.advance(DELIVERY);
    assert_eq!(["t", "u"].map(|torrent| count(script, nodes.other, torrent)), [0, 0]);
}

/// libtorrent sends no `stopped` for a torrent that is removed.
fn only_the_torrent_without_announces_expires(script: &mut Script, nodes: Nodes) {
    let began = script.now();
    let client = script.connect(nodes.own, Software::Native);
    let interval = request(script, client, &announce("t", "p", 0, 0))["interval"].as_u64().unwrap();
    let expiry = began + secs(2 * interval + 60);
    // On a busy socket, the search is at most 15 s apart.
    for (until, peers) in [(expiry.saturating_sub(secs(2)), 1), (expiry + secs(18), 0)] {
        while script.now() + secs(1) < until {
            assert_eq!(request(script, client, &announce("u", "p", 0, 0))["complete"], 1);
            script.advance(DELIVERY);
        }
        script.advance_to(until);
        assert_eq!(count(script, nodes.other, "t"), peers);
    }
    assert_visit(script, nodes.other, "u", &[(client, "p")]);
}

fn socket_that_never_announces_is_closed(script: &mut Script, nodes: Nodes) {
    let began = script.now();
    let client = script.connect(nodes.own, Software::Browser);
    // It is noticed with the next ping.
    assert_ends(script, client, began, 120..=145, Some(1000));
}

fn proxy_with_30_s_idle_timeout_cuts_no_socket(script: &mut Script, nodes: Nodes) {
    let began = script.now();
    let quiet = join(script, nodes.own, "quiet", 1);
    let silent = join(script, nodes.own, "silent", 1);
    script[silent].connectivity = Connectivity::Offline;
    script.advance(secs(140));
    for client in [quiet, silent] {
        assert!(script[client].is_open());
        // Some proxies count only what the server sends.
        let frames = script[client].frames.iter().map(|(at, _)| *at);
        let times: Vec<_> = [began].into_iter().chain(frames).chain([script.now()]).collect();
        assert!(times.is_sorted_by(|earlier, later| later.duration_since(*earlier) < secs(30)), "{times:?}");
    }
    assert_visit(script, nodes.other, "t", &[(quiet, "quiet")]);
}

fn interval_is_108_to_132_s(script: &mut Script, nodes: Nodes) {
    let client = script.connect(nodes.own, Software::Browser);
    let mut intervals = BTreeSet::new();
    for _ in 0..200 {
        intervals.insert(request(script, client, &announce("t", "p", 1, 0))["interval"].as_u64().unwrap());
    }
    assert!(matches!(intervals.first(), Some(108..=110)), "{intervals:?}");
    assert!(matches!(intervals.last(), Some(130..=132)), "{intervals:?}");
}

fn announce_after_an_owner_restart_reaches_the_whole_swarm(script: &mut Script, nodes: Nodes) {
    let near = join(script, nodes.own, "near", 1);
    let far = join(script, nodes.other, "far", 1);
    for round in 1..=5 {
        // At another point between two renewals each time.
        script.advance(secs(5) + round * Duration::from_millis(100));
        for node in BTreeSet::from([nodes.own, nodes.other]) {
            script.apply(Event::FailOwner { node, owner: 0 });
            script.apply(Event::FailOwner { node, owner: 1 });
        }
        let has_restarted = |script: &mut Script| {
            [nodes.own, nodes.other]
                .iter()
                .all(|node| script.owner_restarts(*node) == u64::from(2 * round))
                .then_some(())
        };
        script.wait(DELIVERY, has_restarted).expect("the owners have not restarted");
        assert_visit(script, nodes.own, "t", &[(near, "near"), (far, "far")]);
    }
}

fn announce_all(script: &mut Script, client: Client, peer: &str) {
    for torrent in TORRENTS {
        request(script, client, &announce(torrent, peer, 1, 0));
    }
}

#[test]
#[ignore = "slow"]
fn swarms_reunite_after_a_node_changes_its_address() {
    // Shorter and longer than the time for which a former owner is kept.
    for time in [secs(6), secs(30)] {
        for regions in CLUSTERS {
            let script = &mut Script::start(regions);
            let last = regions.len() - 1;
            let peers =
                [(0, "moved"), (last, "stayed")].map(|(node, peer)| (script.connect(node, Software::Browser), peer));
            for (client, peer) in peers {
                announce_all(script, client, peer);
            }
            // A node changes its address only while no other reaches it.
            script.apply(Event::Isolate { node: 0, time });
            script.advance(time - secs(1));
            script.change_address(0);
            script.advance(secs(1 + 5));
            for torrent in TORRENTS {
                assert_visit(script, 0, torrent, &peers);
                assert_visit(script, last, torrent, &peers);
            }
        }
    }
}

/// Returns the two sockets of a page: the active one at the first node, and the standby at the last.
fn open_page(script: &mut Script, last: usize) -> (Client, Client) {
    let active = script.connect(0, Software::Browser);
    let standby = script.connect_beside(active, last, Software::Browser);
    announce_all(script, active, "page");
    announce_all(script, standby, "page");
    assert_visit(script, 1, "a", &[(active, "page")]);
    assert_eq!(take(script, standby, "offer"), None);
    (active, standby)
}

/// Asserts that an offer for each torrent that is made now reaches the standby within `limit`.
#[track_caller]
fn assert_has_taken_over(script: &mut Script, standby: Client, limit: Duration) {
    let visitor = script.connect(1, Software::Browser);
    for torrent in TORRENTS {
        script[visitor].send(&announce(torrent, "visitor", 1, 1));
    }
    script.advance(limit);
    let offers = script[standby].take_messages();
    let offered = |torrent: &&str| offers.iter().any(|offer| offer["info_hash"] == id(torrent));
    assert_eq!(TORRENTS.into_iter().filter(offered).collect::<Vec<_>>(), TORRENTS);
    script[standby].send(&answer(&offers[0], "page"));
    receive(script, visitor, "answer").expect("the answer is lost");
}

#[test]
#[ignore = "slow"]
fn standby_gets_offers_seconds_after_a_crash() {
    // A node without calls in flight takes 3.5 s to give up on a silent host. The new owner of that host's swarms has
    // then settled 6 s after the crash.
    for (silent, limit) in [(false, DELIVERY), (true, secs(1) + DELIVERY)] {
        for regions in CLUSTERS {
            let script = &mut Script::start(regions);
            let (active, standby) = open_page(script, regions.len() - 1);
            script.apply(Event::Crash { node: 0, down: secs(60), silent });
            script.advance(secs(5));
            assert!(!script[active].is_open());
            assert_has_taken_over(script, standby, limit);
        }
    }
}

/// The first node has just taken its swarms back, and their former owners return.
#[test]
#[ignore = "slow"]
fn standby_gets_offers_in_a_crash_loop() {
    for regions in CLUSTERS {
        let script = &mut Script::start(regions);
        script.apply(Event::Crash { node: 0, down: secs(4), silent: false });
        script.advance(secs(14));
        let active = script.connect(0, Software::Browser);
        let standby = script.connect_beside(active, regions.len() - 1, Software::Browser);
        // So that the standby's node has its leases already.
        let earlier = script.connect(regions.len() - 1, Software::Browser);
        announce_all(script, earlier, "earlier");
        announce_all(script, active, "page");
        announce_all(script, standby, "page");
        script[earlier].hang_up();
        script.apply(Event::Crash { node: 0, down: secs(60), silent: false });
        script.advance(secs(5));
        assert_has_taken_over(script, standby, DELIVERY);
    }
}

#[test]
#[ignore = "slow"]
fn standby_gets_offers_at_once_after_a_planned_stop() {
    for regions in CLUSTERS {
        let script = &mut Script::start(regions);
        let (active, standby) = open_page(script, regions.len() - 1);
        let began = script.now();
        script.apply(Event::Leave { node: 0 });
        assert_ends(script, active, began, 0..=30, Some(1012));
        // The removals travel to the other region.
        script.advance(Duration::from_millis(100));
        assert_has_taken_over(script, standby, DELIVERY);
    }
}
