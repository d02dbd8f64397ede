//! Protocol extension that identifies the responding node when several nodes share an address. It is opt-in, so that
//! regular replies do not grow.
//!
//! - **HTTP**: a request with `X-Tidings-Probe: 1` gets the response headers `X-Tidings-Node` and `X-Tidings-Region`.
//! - **UDP**: a scrape of only [`WHICH_NODE`] gets an error reply with the message `node=<id> region=<region>`. Like
//!   any scrape it needs a valid connection id. Other trackers report an empty swarm.
//!
//! A probe can also learn the address under which the node has seen it: from the response header `X-Tidings-Client`, or
//! from the error reply to a scrape of only [`WHICH_ADDRESS`], whose message is that address.
//!
//! ```
//! use tidings_protocol::answered_by::AnsweredBy;
//!
//! assert_eq!(AnsweredBy::parse(b"node=eu-1 region=eu").unwrap().node, "eu-1");
//! assert_eq!(AnsweredBy::parse(b"connection id expired"), None);
//! ```

use std::fmt;

use crate::InfoHash;

/// The info hash that requests the node's identity over UDP: `746964696e6773207768696368206e6f64652031`, the ASCII
/// text `tidings which node 1`.
pub const WHICH_NODE: InfoHash = InfoHash(*b"tidings which node 1");
/// The info hash that requests the client's own address over UDP.
pub const WHICH_ADDRESS: InfoHash = InfoHash(*b"tidings which addr 1");
/// The response header with the client's address.
pub const CLIENT_HEADER: &str = "x-tidings-client";
/// The HTTP header that requests the node's identity when set to `1`.
pub const PROBE_HEADER: &str = "x-tidings-probe";
/// The response header with the id of the node.
pub const NODE_HEADER: &str = "x-tidings-node";
/// The response header with the region of the node.
pub const REGION_HEADER: &str = "x-tidings-region";

/// The identity that a node reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AnsweredBy {
    /// The node id, such as `eu-1`.
    pub node: String,
    /// The node's region, such as `eu`.
    pub region: String,
}

impl AnsweredBy {
    /// Parses the message of a UDP error reply. Returns `None` for an ordinary error.
    pub fn parse(message: &[u8]) -> Option<Self> {
        let (node, region) = std::str::from_utf8(message).ok()?.strip_prefix("node=")?.split_once(" region=")?;
        Self::new(node, region)
    }

    /// Validates untrusted names. Returns `None` unless both match `[A-Za-z0-9._-]{1,64}`.
    pub fn new(node: &str, region: &str) -> Option<Self> {
        (is_name(node) && is_name(region)).then(|| Self { node: node.to_owned(), region: region.to_owned() })
    }
}

/// The message of the error packet.
/// Returns whether `text` is valid as the ID or the region of a node.
pub fn is_name(text: &str) -> bool {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
    (1..=64).contains(&text.len()) && text.bytes().all(allowed)
}

impl fmt::Display for AnsweredBy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node={} region={}", self.node, self.region)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_only_identity_messages() {
        let node = AnsweredBy { node: "eu-1".into(), region: "eu".into() };
        assert_eq!(node.to_string(), "node=eu-1 region=eu");
        assert_eq!(AnsweredBy::parse(b"node=eu-1 region=eu"), Some(node));
        for other in
            [&b""[..], b"connection id expired", b"node= region=eu", b"node=a b region=c", b"node=\xff region=c"]
        {
            assert_eq!(AnsweredBy::parse(other), None, "{}", other.escape_ascii());
        }
        assert_eq!(AnsweredBy::new(&"a".repeat(65), "eu"), None);
        assert_eq!(WHICH_NODE.to_string(), "746964696e6773207768696368206e6f64652031");
    }
}
