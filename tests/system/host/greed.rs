//! One client that tries to use up what a node has for all: room for peers, connections, memory. The limits for a single client
//! are the defaults.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use socket2::{Domain, Socket, Type};
use tidings_testkit::binary::command;
use tidings_testkit::http;
use tidings_testkit::tracker::TrackerProcess;
use tidings_testkit::udp_client::{Announce, Client, HASH, leecher};
use tidings_testkit::wait::{DEADLINE, wait_until};

const GREEDY: [u8; 4] = [127, 77, 0, 1];

fn start(setting: &str) -> TrackerProcess {
    TrackerProcess::start(&["announce.threads=1", setting].map(String::from))
}

/// Sends bytes on a new connection of the greedy address, which has little room for a reply.
fn send(tracker: &TrackerProcess, bytes: &[u8]) -> TcpStream {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket.bind(&SocketAddr::from((GREEDY, 0)).into()).unwrap();
    socket.set_recv_buffer_size(4096).unwrap();
    socket.set_read_timeout(Some(DEADLINE)).unwrap();
    socket.connect(&tracker.http[0].into()).unwrap();
    let mut stream = TcpStream::from(socket);
    // The node may have closed it already.
    let _ = stream.write_all(bytes);
    stream
}

#[test]
fn one_host_does_not_take_all_room_for_peers() {
    let tracker = start("limits.peers=2000");
    let greedy = Client::from_address(tracker.udp[0], GREEDY);
    for port in 1..=2_100 {
        greedy.announce(&Announce { info_hash: [(port % 50) as u8; 20], num_want: 0, ..leecher(port) });
    }
    let good = Client::new(tracker.udp[0]);
    good.announce(&Announce { left: 0, ..leecher(1) });
    let seeder = SocketAddr::new(tracker.udp[0].ip(), 1);
    assert_eq!(good.announce(&leecher(2)).peers, [seeder], "the seeder of another host was refused");
}

#[test]
fn unfinished_requests_of_one_address_do_not_take_all_connections() {
    let tracker = start("limits.http_connections=32");
    let _slow: Vec<_> = (0..32).map(|_| send(&tracker, b"GET /announce?info_hash=")).collect();
    wait_until("all are accepted", || tracker.metrics().sum("tidings_http_connections_accepted_total", &[]) >= 32.0);
    let reply = http::send(tracker.http[0], &format!("GET {}", http::announce_target(&HASH, 1, "")), "");
    assert_eq!(reply.expect("a client at another address is answered").status, 200);
}

#[test]
fn unread_full_scrapes_do_not_each_keep_a_list_of_all_swarms() {
    let tracker = start("announce.full_scrape=true");
    // A list of these takes 2 MB, and a reply is too long for the kernel's buffers.
    let fill = format!("load --target udp://{} --fill --duration 0s --swarms 100000 --peers 100000", tracker.udp[0]);
    let output = command(None).args(fill.split(' ')).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let (before, _) = tracker.memory();

    let (mut unread, mut begun) = (Vec::new(), 0);
    for _ in 0..100 {
        let mut stream = send(&tracker, b"GET /scrape HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n");
        // The list exists once swarms arrive. A refusal is shorter than this.
        begun += u32::from(stream.read_exact(&mut [0; 1024]).is_ok());
        unread.push(stream);
    }
    let grown = tracker.memory().1.saturating_sub(before) >> 20;
    println!("{begun} unread full scrapes take {grown} MiB");
    assert!(begun > 0, "all were refused");
    assert!(grown <= 64, "they take more than 64 MiB");
}
