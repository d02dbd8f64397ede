//! Datagrams with a forged source are not charged to the owner of the address.

use std::net::Ipv4Addr;

use tidings_testkit::hostile::{packet, raw_socket};
use tidings_testkit::http;
use tidings_testkit::tracker::TrackerProcess;
use tidings_testkit::udp_client::{CONNECT, CONNECT_MAGIC, Client, HASH, head, leecher};

use super::{TIMEOUT, honest_ipv4, in_slash_24, with_public_addresses};

#[test]
#[ignore = "needs root, ip"]
fn spoofed_requests_do_not_use_up_the_share_of_their_victim() {
    with_public_addresses(|| {
        // The victim's own requests fit into this burst, and the forged ones exceed that of its whole prefix.
        let tracker = TrackerProcess::start(&["rate_limit.burst=1s".to_owned()]);
        let target = tracker.udp[0];
        let address = honest_ipv4(0);
        let mut victim = Client::from_address(target, address);
        victim.socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        let attacker = Client::from_address(target, in_slash_24(0));
        let forged = [head(CONNECT_MAGIC, CONNECT, 1), leecher(1001).bytes(attacker.id, 1)];
        let socket = raw_socket();

        for round in 0..80 {
            // Few enough for the node's receive buffer, which the victim's requests then wait to drain.
            for number in 0..32 {
                let neighbour = Ipv4Addr::from(address.to_bits() + 1 + (32 * round + number) % 250);
                for (source, request) in
                    [address, neighbour].into_iter().flat_map(|ip| forged.each_ref().map(|it| (ip, it)))
                {
                    socket.send_to(&packet(source, target, request), &target.into()).unwrap();
                }
            }
            victim.connect();
            assert_eq!(victim.announce(&leecher(6881)).leechers, 1);
        }
        let reply = http::get_from(address.into(), tracker.http[0], &http::announce_target(&HASH, 6881, ""));
        assert!(reply.is_served(), "{}", reply.text());
        assert!(tracker.metrics().sum("tidings_requests_total", &["reason=\"bad_connection_id\""]) > 0.0);
    });
}
