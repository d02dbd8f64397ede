//! A Simple Proxy Protocol forwarder that shares no code with the tracker.

use std::net::{IpAddr, Ipv6Addr, SocketAddr, UdpSocket};
use std::thread;

/// Source address of the forwarder, to be listed in `announce.trusted_proxies`.
pub const PROXY_IP: &str = "127.0.0.9";

fn mapped(ip: IpAddr) -> Ipv6Addr {
    match ip {
        IpAddr::V4(ip) => ip.to_ipv6_mapped(),
        IpAddr::V6(ip) => ip,
    }
}

/// Encodes the header for a datagram from `client`.
pub fn header(client: SocketAddr, proxy: SocketAddr) -> Vec<u8> {
    let [client_ip, proxy_ip] = [client, proxy].map(|addr| mapped(addr.ip()).octets());
    [&[0x56, 0xEC][..], &client_ip, &proxy_ip, &client.port().to_be_bytes(), &proxy.port().to_be_bytes()].concat()
}

/// Starts a forwarder to `tracker` and returns its client-facing address. It runs until the process exits.
pub fn forwarder(tracker: SocketAddr) -> SocketAddr {
    let outside = UdpSocket::bind("127.0.0.8:0").unwrap();
    let inside = UdpSocket::bind((PROXY_IP, 0)).unwrap();
    inside.connect(tracker).unwrap();
    let addr = outside.local_addr().unwrap();
    let to_clients = outside.try_clone().unwrap();
    let to_tracker = inside.try_clone().unwrap();
    thread::spawn(move || {
        let mut buffer = [0; 2048];
        while let Ok((length, client)) = outside.recv_from(&mut buffer) {
            to_tracker.send(&[&header(client, addr), &buffer[..length]].concat()).unwrap();
        }
    });
    thread::spawn(move || {
        let mut buffer = [0; 4096];
        while let Ok(length) = inside.recv(&mut buffer) {
            assert!(length > 38 && buffer[..2] == [0x56, 0xEC], "reply without a proxy header");
            let client = Ipv6Addr::from(<[u8; 16]>::try_from(&buffer[2..18]).unwrap());
            let port = u16::from_be_bytes([buffer[34], buffer[35]]);
            to_clients.send_to(&buffer[38..length], (client.to_canonical(), port)).unwrap();
        }
    });
    addr
}
