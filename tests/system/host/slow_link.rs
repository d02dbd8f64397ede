//! A burst of replies waits for a link that is slower than the node.

use std::path::Path;

use tidings_testkit::namespace::Namespace;
use tidings_testkit::process::Run;
use tidings_testkit::tracker::TrackerProcess;
use tidings_testkit::udp_client::{Announce, Client, leecher};

#[test]
#[ignore = "needs root, ip, tc"]
fn no_reply_is_lost_while_the_queue_of_the_link_has_room() {
    let namespace = Namespace::with_loopback();
    namespace.enter(|| {
        let tracker = TrackerProcess::start(&[]);
        let client = Client::new(tracker.udp[0]);
        let announce = |port| Announce { num_want: 200, ..leecher(port) };
        let port = tracker.udp[0].port();
        for port in 2000..2040 {
            client.announce(&announce(port));
        }
        for command in [
            "qdisc add dev lo root handle 1: htb".into(),
            "class add dev lo parent 1: classid 1:1 htb rate 1mbit".into(),
            "qdisc add dev lo parent 1:1 pfifo limit 10000".into(),
            format!("filter add dev lo parent 1: protocol ip u32 match ip sport {port} 0xffff flowid 1:1"),
        ] {
            namespace.command(Path::new("tc")).args(command.split(' ')).succeed();
        }
        let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        for number in 0..1000 {
            socket.send_to(&announce(2000).bytes(client.id, number), tracker.udp[0]).unwrap();
        }
        socket.set_read_timeout(Some(std::time::Duration::from_secs(5))).unwrap();
        assert_eq!((0..1000).take_while(|_| socket.recv(&mut [0; 1500]).is_ok()).count(), 1000);
    });
}
