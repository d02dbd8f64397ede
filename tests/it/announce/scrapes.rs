//! Scrapes over UDP, which are positional.

use tidings_testkit::node::Node;
use tidings_testkit::udp_client::{Announce, HASH, SCRAPE, head, leecher, scraped};

use super::settings;

/// Info hashes that spread over all partitions.
fn hash(number: u8) -> [u8; 20] {
    [number.wrapping_mul(151); 20]
}

#[test]
fn scrape_stats_count_client_not_software() {
    let node = Node::start(settings());
    let client = node.v4();
    // The second info hash is at the offset of an announce's peer id.
    for _ in 0..200 {
        client.scrape(&[HASH, hash(1)]);
    }
    let member = node.member();
    let stats = member.access.stats();
    assert!(!stats.busiest(member.clock.now(), 1).is_empty());
    assert_eq!(stats.programs()["other"], 0);
}

#[test]
fn trap_16_scrape_ignores_partial_hash() {
    let node = Node::start(settings());
    let client = node.v4();
    client.announce(&leecher(1001));
    for extra in 1..20 {
        let request = [&head(client.id, SCRAPE, 9)[..], &HASH, &vec![7; extra]].concat();
        assert_eq!(scraped(&client.request(&request).unwrap()), [[0, 0, 1]], "{extra} bytes more");
    }
    assert_eq!(client.error(&[&head(client.id, SCRAPE, 9)[..], &[7; 19]].concat()), "no hash");
    // As many as fit into an Ethernet frame.
    assert_eq!(client.scrape(&[HASH; 72]), [[0, 0, 1]; 72]);
}

#[test]
fn oversized_scrape_gets_the_first_counts() {
    let node = Node::start(settings());
    let client = node.v4();
    client.announce(&leecher(1001));
    for count in [101, 102, 103, 500, 3_000] {
        assert_eq!(client.scrape(&vec![HASH; count]), [[0, 0, 1]; 101], "{count} info hashes");
    }
}

/// Clients match the results of a UDP scrape by position.
#[test]
fn trap_17_scrape_keeps_order_across_partitions() {
    let node = Node::start(settings());
    let client = node.v4();
    // Swarm n has n leechers.
    for number in 1..=20 {
        for port in 1..=u16::from(number) {
            client.announce(&Announce { info_hash: hash(number), ..leecher(1000 + port) });
        }
    }
    // In several orders, with duplicates and with unknown hashes.
    for step in [1, 3, 7, 11] {
        let numbers: Vec<u8> = (0..70u8).map(|at| at.wrapping_mul(step) % 25).collect();
        let hashes: Vec<_> = numbers.iter().map(|number| hash(*number)).collect();
        let expected: Vec<_> =
            numbers.iter().map(|number| [0, 0, if *number > 20 { 0 } else { (*number).into() }]).collect();
        assert_eq!(client.scrape(&hashes), expected);
    }
}
