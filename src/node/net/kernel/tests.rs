//! Datagrams and options on real sockets.

use std::net::UdpSocket;
use std::os::fd::AsFd;
use std::time::Duration;

use super::*;

/// Sends some datagrams of different sizes to a batch socket at `listen` by way of `ask`, echoes them, and checks
/// that they come back from the address that was asked.
fn echo(listen: &str, ask: &str) {
    let server = UdpSocket::bind(listen).unwrap();
    let ask = SocketAddr::new(ask.parse().unwrap(), server.local_addr().unwrap().port());
    enable_packet_info(server.as_fd(), ask.is_ipv6()).unwrap();
    let client = UdpSocket::bind((ask.ip(), 0)).unwrap();
    client.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    client.connect(ask).unwrap();
    let sent: Vec<Vec<u8>> = (1u8..=9).map(|n| vec![n; usize::from(n) * 10]).collect();
    sent.iter().for_each(|data| assert_eq!(client.send(data).unwrap(), data.len()));

    let (mut receiver, mut sender) = (Receiver::new(16, 80, true), Sender::new(16));
    assert_eq!(receiver.receive(server.as_fd()).unwrap(), 9);
    assert!(receiver.datagram(8).is_none(), "the last one is longer than the buffer");
    let received: Vec<_> = (0..8).map(|at| receiver.datagram(at).unwrap()).collect();
    for ((data, from), sent) in received.iter().zip(&sent) {
        assert_eq!(data, sent);
        assert_eq!(from.remote().unwrap(), client.local_addr().unwrap());
    }
    let replies = received.iter().map(|(data, from)| (*data, from));
    assert_eq!(sender.send(server.as_fd(), replies).unwrap(), 8);
    let mut buffer = [0; 100];
    for sent in &sent[..8] {
        // A connected socket takes answers only from the address that it asked.
        let len = client.recv(&mut buffer).unwrap();
        assert_eq!(buffer[..len], **sent);
    }
    assert_eq!(receiver.receive(server.as_fd()).unwrap_err().kind(), io::ErrorKind::WouldBlock);
}

#[test]
fn trap_11_a_wildcard_socket_answers_from_the_address_that_was_asked() {
    echo("0.0.0.0:0", "127.0.0.1");
    echo("0.0.0.0:0", "127.9.8.7");
    echo("[::]:0", "::1");
}

#[test]
fn a_dual_stack_socket_shows_canonical_addresses() {
    let endpoint = Endpoint::from("[::ffff:1.2.3.4]:5".parse::<SocketAddr>().unwrap());
    assert_eq!(endpoint.remote(), Some("1.2.3.4:5".parse().unwrap()));
    let endpoint = Endpoint::from("1.2.3.4:5".parse::<SocketAddr>().unwrap());
    assert_eq!(endpoint.remote(), Some("1.2.3.4:5".parse().unwrap()));
}

#[test]
fn an_impossible_destination_is_an_error() {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let to = Endpoint::from("127.0.0.1:0".parse::<SocketAddr>().unwrap());
    let mut sender = Sender::new(4);
    assert!(sender.send(socket.as_fd(), [(&b"x"[..], &to)].into_iter()).is_err());
    assert_eq!(sender.send(socket.as_fd(), std::iter::empty()).unwrap(), 0);
}
