//! The bare HTTP responder: what accepting, reading, answering and closing a connection alone cost.

use std::io::{self, Read};
use std::net::{SocketAddrV4, TcpListener};
use std::os::fd::AsFd;

use socket2::SockRef;
use tidings_tracker::net::defer_accept;

/// The size of one torrent in a scrape, with counts of one digit.
const SCRAPE_ENTRY_BYTES: usize = 70;

/// Serves on a new thread until the process is killed. Every announce reply has `peers` IPv4 peers.
pub fn spawn(listen: SocketAddrV4, peers: usize) -> io::Result<()> {
    let listener = TcpListener::bind(listen)?;
    SockRef::from(&listener).listen(4096)?;
    SockRef::from(&listener).set_tcp_quickack(false)?;
    defer_accept(listener.as_fd())?;
    let announced = response(&format!("d8:intervali1800e5:peers{}:{}e", 6 * peers, "Z".repeat(6 * peers)));
    // The requests of the benchmark are either of one torrent or of 50.
    let scraped = [1, 50].map(|count| response(&format!("d5:filesd{}ee", "Z".repeat(SCRAPE_ENTRY_BYTES * count))));
    std::thread::spawn(move || {
        let mut request = [0; 8192];
        for mut stream in listener.incoming().flatten() {
            let reply = match stream.read(&mut request) {
                Ok(length) if request.starts_with(b"GET /scrape") => &scraped[usize::from(length > 1000)],
                _ => &announced,
            };
            // The reply and the close share a segment. A client that has gone is its own loss.
            let _ = SockRef::from(&stream).send_with_flags(reply.as_bytes(), libc::MSG_MORE | libc::MSG_NOSIGNAL);
        }
    });
    Ok(())
}

fn response(body: &str) -> String {
    format!("HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}", body.len())
}
