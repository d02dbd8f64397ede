//! Replays what real JavaScript and Go clients have sent, with their partners at another node.

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpStream};

use serde_json::{Value, json};
use tidings_testkit::cluster::Cluster;
use tidings_testkit::http::Reply;
use tidings_testkit::udp_client::{self, ANNOUNCE, be32};
use tidings_testkit::wait::{assert_converges, wait_until};
use tidings_testkit::websocket_client::{Client, announce, answer, id};

use super::ENABLED;
use super::rules::QUIET;

const NODES: [&str; 2] = ["eu-1", "us-1"];

fn start() -> Cluster {
    Cluster::start(&NODES, &[ENABLED, "announce.trusted_proxies=[\"127.0.0.0/8\"]"])
}

fn read(name: &str) -> Vec<Value> {
    let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/webtorrent/recorded");
    let text = fs::read_to_string(format!("{directory}/{name}.jsonl")).unwrap();
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

fn connect_as(cluster: &Cluster, node: &str, address: &str) -> Client {
    Client::connect_with(cluster.announce(node), &[("x-forwarded-for", address)]).unwrap()
}

/// Returns the next message that has `key`. None before it may be a refusal.
#[track_caller]
fn receive(client: &mut Client, key: &str) -> Value {
    loop {
        let message = client.receive();
        assert_eq!(message.get("failure reason"), None);
        if message.get(key).is_some() {
            return message;
        }
    }
}

/// Replays a page at the first node. Each of its sockets has another address, and breaks without a close.
fn replay_page(name: &str) {
    let cluster = start();
    let mut partner = connect_as(&cluster, "us-1", "198.51.100.1");
    let mut sockets = Vec::new();
    let mut offerer = None;
    for (number, line) in read(name).iter().enumerate() {
        let message = &line["message"];
        let in_swarm = |mut announce: Value| {
            announce["info_hash"] = message["info_hash"].clone();
            announce
        };
        match line["kind"].as_str().unwrap() {
            "open" => sockets.push(connect_as(&cluster, "eu-1", &format!("198.18.{number}.1"))),
            "sent" if message["answer"].is_object() => {
                sockets.last_mut().unwrap().send(message);
                assert_eq!(receive(&mut offerer.take().unwrap(), "answer")["answer"], message["answer"]);
            }
            "sent" => {
                partner.send(&in_swarm(announce("", "partner", 1, 0)));
                receive(&mut partner, "interval");
                let is_first = sockets.len() == 1;
                let page = sockets.last_mut().unwrap();
                page.send(message);
                receive(page, "interval");
                if let Some(offers) = message["offers"].as_array().filter(|_| is_first) {
                    let offer = receive(&mut partner, "offer");
                    assert!(offers.iter().any(|sent| sent["offer"] == offer["offer"]), "{offer}");
                    partner.send(&answer(&offer, "partner"));
                    assert_eq!(receive(page, "answer")["peer_id"], id("partner"));
                }
            }
            "received" if message["offer"].is_object() => {
                // By then, the node has noticed the broken socket.
                sockets.drain(..sockets.len() - 1);
                let mut visit = in_swarm(announce("", "", 1, 0));
                visit["peer_id"] = message["peer_id"].clone();
                visit["offers"] = vec![json!({"offer_id": message["offer_id"], "offer": message["offer"]}); 5].into();
                let visitor = offerer.insert(connect_as(&cluster, "us-1", &format!("198.19.{number}.1")));
                wait_until("the page has the offer", || {
                    visitor.send(&visit);
                    sockets[0].receive_within(QUIET).as_ref() == Some(message)
                });
                // The partner does not answer visitors.
                partner.send(&in_swarm(announce("", "partner", 1, 0)));
                receive(&mut partner, "interval");
                while partner.receive_within(QUIET).is_some() {}
            }
            _ => {}
        }
    }
}

#[test]
#[ignore = "slow"]
fn javascript_clients_are_served_and_relayed() {
    for name in ["webtorrent-seeder", "webtorrent-leecher", "p2p-media-loader"] {
        replay_page(&format!("js/{name}"));
    }
}

#[test]
#[ignore = "slow"]
fn pages_are_not_refused_after_a_change_of_address() {
    replay_page("js/webtorrent-new-address");
    replay_page("js/trystero-new-address");
}

#[test]
#[ignore = "slow"]
fn two_anacrolix_leechers_meet_and_then_stop_offering() {
    let cluster = start();
    let [first, second] = ["192.0.2.4", "198.51.100.5"];
    let mut clients =
        BTreeMap::from([(first, connect_as(&cluster, "eu-1", first)), (second, connect_as(&cluster, "us-1", second))]);
    // The last offer and answer.
    let mut sent = BTreeMap::new();
    for line in read("go/websocket-two-leechers") {
        let [from, to, text] = ["from", "to", "text"].map(|field| line[field].as_str().unwrap());
        let mut message: Value = serde_json::from_str(text).unwrap();
        if let Some(client) = clients.get_mut(from) {
            client.send(&message);
            sent.insert(from.to_owned(), message);
        } else {
            let received = clients.get_mut(to).unwrap().receive();
            if let Some(interval) = message.get_mut("interval") {
                *interval = received["interval"].clone();
            }
            assert_eq!(received, message);
        }
    }

    // The recording ends after three rounds, but the clients would go on.
    let [mut answerer, mut offerer] = [first, second].map(|address| clients.remove(address).unwrap());
    for round in 4..=11 {
        offerer.send(&sent[second]);
        assert!(answerer.receive()["offer"].is_object(), "round {round}");
        answerer.send(&sent[first]);
        receive(&mut offerer, "answer");
    }
    offerer.send(&sent[second]);
    receive(&mut offerer, "interval");
    assert_eq!(answerer.receive_within(QUIET), None);
}

#[test]
#[ignore = "slow"]
fn anacrolix_is_served_over_udp_and_http() {
    let cluster = Cluster::start(&NODES, &[]);
    let mut downloaded = None;
    for line in read("go/announces") {
        if let Some(request) = line["http"].as_str() {
            let mut stream = TcpStream::connect(cluster.announce("eu-1")).unwrap();
            stream.write_all(request.as_bytes()).unwrap();
            let mut reply = Vec::new();
            stream.read_to_end(&mut reply).unwrap();
            assert!(Reply::parse(&reply).unwrap().is_served(), "{request}");
        } else {
            let client = udp_client::Client::from_address(cluster.announce("us-1"), Ipv4Addr::LOCALHOST);
            let mut request = hex::decode(line["udp_hex"].as_str().unwrap()).unwrap();
            request[..8].copy_from_slice(&client.id.to_be_bytes());
            assert_eq!(be32(&client.request(&request).unwrap()), ANNOUNCE, "{line}");
            downloaded.get_or_insert(<[u8; 20]>::try_from(&request[16..36]).unwrap());
        }
    }
    for node in NODES {
        let counts = || cluster.client(node).scrape(&[downloaded.unwrap()])[0];
        // It has announced once more after its stop.
        assert_converges("the client is one seeder and one download", [1, 1, 0], counts);
    }
}
