//! Announces that carry a trace context.

use std::net::SocketAddr;

use tidings_testkit::http;
use tidings_testkit::udp_client::{Announce, Client, Reply};

/// The client's span.
#[derive(Clone, Copy, Debug)]
pub struct Caller {
    pub trace: [u8; 16],
    pub span: [u8; 8],
}

impl Caller {
    /// Generates random IDs.
    pub fn new() -> Self {
        Self { trace: rand::random(), span: rand::random() }
    }

    /// Returns the W3C `traceparent` value.
    pub fn traceparent(&self) -> String {
        format!("00-{}-{}-01", hex::encode(self.trace), hex::encode(self.span))
    }
}

/// Announces over UDP with the trace context split across several URL data options (BEP 41).
pub fn udp(client: &Client, announce: &Announce, caller: &Caller) -> Reply {
    let mut bytes = announce.bytes(client.id, 0x0102_0304);
    let url = format!("/announce?traceparent={}", caller.traceparent());
    for chunk in url.as_bytes().chunks(40) {
        bytes.extend([2, chunk.len() as u8]);
        bytes.extend(chunk);
    }
    client.announce_bytes(&bytes)
}

/// Announces by HTTP with the trace context in a header, and returns the body.
pub fn http(tracker: SocketAddr, announce: &Announce, caller: &Caller) -> Vec<u8> {
    let target = http::announce_target(&announce.info_hash, announce.port, "");
    http::get_with(tracker, &target, &format!("traceparent: {}\r\n", caller.traceparent())).body
}
