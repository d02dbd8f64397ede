//! Batched I/O on real sockets.

use std::net::UdpSocket;
use std::os::fd::AsFd;
use std::time::Duration;

use super::*;

impl From<SocketAddr> for Endpoint {
    fn from(addr: SocketAddr) -> Self {
        let addr = socket2::SockAddr::from(addr);
        // SAFETY: the pointer is to a `sockaddr_storage`, which socket2 has zeroed and which is longer than a name.
        let name = unsafe { addr.as_ptr().cast::<[u8; NAME_LEN]>().read() };
        Self { name, name_len: addr.len() as u8, local: None }
    }
}

/// Echoes datagrams of different sizes through a socket bound to `listen`, and checks that the replies come from
/// `destination`.
fn echo(listen: &str, destination: &str) {
    let server = UdpSocket::bind(listen).unwrap();
    let destination = SocketAddr::new(destination.parse().unwrap(), server.local_addr().unwrap().port());
    enable_packet_info(server.as_fd(), destination.is_ipv6()).unwrap();
    let client = UdpSocket::bind((destination.ip(), 0)).unwrap();
    client.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    client.connect(destination).unwrap();
    let sent: Vec<Vec<u8>> = (1u8..=9).map(|n| vec![n; usize::from(n) * 10]).collect();
    for data in &sent {
        assert_eq!(client.send(data).unwrap(), data.len());
    }

    let mut receiver = BatchReceiver::new(16, 80);
    let mut sender = BatchSender::new(16);
    assert_eq!(receiver.receive(server.as_fd()).unwrap(), 9);
    assert_eq!(receiver.datagram(8).0, [9; 80], "the last one is longer than the buffer");
    assert_eq!([7, 8].map(|at| receiver.is_truncated(at)), [false, true]);
    let received: Vec<_> = (0..8).map(|at| receiver.datagram(at)).collect();
    for ((data, from), sent) in received.iter().zip(&sent) {
        assert_eq!(data, sent);
        assert_eq!(from.remote().unwrap(), client.local_addr().unwrap());
    }
    let replies = received.iter().map(|(data, from)| (*data, from));
    assert_eq!(sender.send(server.as_fd(), replies).unwrap(), 8);
    let mut buffer = [0; 100];
    for sent in &sent[..8] {
        // A connected socket discards datagrams from any other address.
        let len = client.recv(&mut buffer).unwrap();
        assert_eq!(buffer[..len], **sent);
    }
    assert_eq!(receiver.receive(server.as_fd()).unwrap_err().kind(), io::ErrorKind::WouldBlock);
}

#[test]
fn reports_how_long_a_datagram_has_waited() {
    use tidings_common::clock::{Clock, SystemClock};

    const WAIT: Duration = Duration::from_millis(100);
    let server = crate::net::bind::udp("0.0.0.0:0".parse().unwrap(), false).unwrap();
    enable_timestamps(server.as_fd()).unwrap();
    // The kernel turns timestamps on asynchronously.
    std::thread::sleep(WAIT);
    let client = UdpSocket::bind("127.0.0.1:0").unwrap();
    let start = SystemClock::start();
    for _ in 0..2 {
        client.send_to(b"x", ("127.0.0.1", server.local_addr().unwrap().port())).unwrap();
        std::thread::sleep(WAIT);
    }

    let mut receiver = BatchReceiver::new(16, 80);
    assert_eq!(receiver.receive(server.as_fd()).unwrap(), 2);
    let [first, second] = [0, 1].map(|at| receiver.waited(at));
    assert!(second >= WAIT && first >= second + WAIT && first <= start.uptime().since_start(), "{first:?}, {second:?}");
    assert!(receiver.local(0).is_some(), "the timestamp hides the destination address");
}

#[test]
fn trap_11_replies_from_destination_address() {
    echo("0.0.0.0:0", "127.0.0.1");
    echo("0.0.0.0:0", "127.9.8.7");
    echo("[::]:0", "::1");
}

#[test]
fn endpoint_canonicalises_mapped_addresses() {
    let endpoint = Endpoint::from("[::ffff:1.2.3.4]:5".parse::<SocketAddr>().unwrap());
    assert_eq!(endpoint.remote(), Some("1.2.3.4:5".parse().unwrap()));
    let endpoint = Endpoint::from("1.2.3.4:5".parse::<SocketAddr>().unwrap());
    assert_eq!(endpoint.remote(), Some("1.2.3.4:5".parse().unwrap()));
}

#[test]
fn send_to_port_zero_fails() {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let to = Endpoint::from("127.0.0.1:0".parse::<SocketAddr>().unwrap());
    let mut sender = BatchSender::new(4);
    assert!(sender.send(socket.as_fd(), [(&b"x"[..], &to)].into_iter()).is_err());
    assert_eq!(sender.send(socket.as_fd(), std::iter::empty()).unwrap(), 0);
}

#[test]
fn earlier_batch_does_not_limit_the_next() {
    let server = crate::net::bind::udp("0.0.0.0:0".parse().unwrap(), false).unwrap();
    let client = UdpSocket::bind("127.0.0.1:0").unwrap();
    let mut receiver = BatchReceiver::new(4, 8);
    // The timestamps make the later control messages longer than the earlier ones.
    for (count, has_timestamps) in [(3, false), (0, false), (1, true), (4, true), (2, true)] {
        if has_timestamps {
            enable_timestamps(server.as_fd()).unwrap();
        }
        for number in 0..count {
            client.send_to(&[count, number], ("127.0.0.1", server.local_addr().unwrap().port())).unwrap();
        }
        assert_eq!(receiver.receive(server.as_fd()).unwrap_or(0), usize::from(count));
        for number in 0..count {
            let (data, from) = receiver.datagram(number.into());
            assert_eq!((data, from.remote()), (&[count, number][..], client.local_addr().ok()));
            assert!(from.local.is_some(), "datagram {number} of {count} has lost its destination");
        }
    }
}
