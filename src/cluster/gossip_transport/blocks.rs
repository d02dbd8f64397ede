//! Validates the framing and size of a gossip message before it is decoded.
//!
//! ```text
//! magic 2 B | version 1 B | type 1 B | 0 to 2 block streams, by type | cluster name (some types)
//! block: kind 1 B | length 2 B, little-endian | data; kind 0 ends the stream
//! ```

/// Maximum blocks per message. The largest messages in a cluster of about 2,000 nodes have about 40.
const MAX_BLOCKS: usize = 128;

/// Prefix of chitchat protocol version 1, the only version that nodes send.
const MAGIC_AND_VERSION: [u8; 3] = [0x53, 0xb0, 1];
const END: u8 = 0;
const COMPRESSED: u8 = 1;
const PLAIN: u8 = 2;

/// Whether a message is complete and has at most [`MAX_BLOCKS`] blocks.
pub(super) fn is_valid(message: &[u8]) -> bool {
    count(message).is_some_and(|blocks| blocks <= MAX_BLOCKS)
}

/// Counts the blocks of a message. Returns `None` if it is malformed or truncated.
fn count(message: &[u8]) -> Option<usize> {
    let (kind, mut rest) = message.strip_prefix(&MAGIC_AND_VERSION)?.split_first()?;
    let streams = match kind {
        // Syn and Ack.
        0 | 2 => 1,
        // SynAck.
        1 => 2,
        // BadCluster.
        3 => 0,
        _ => return None,
    };
    let mut blocks = 0;
    let mut ended = 0;
    while ended < streams {
        let (kind, after) = rest.split_first()?;
        rest = match *kind {
            END => {
                ended += 1;
                after
            }
            COMPRESSED | PLAIN => {
                blocks += 1;
                let (length, data) = after.split_first_chunk()?;
                data.get(usize::from(u16::from_le_bytes(*length))..)?
            }
            _ => return None,
        };
    }
    Some(blocks)
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::time::Duration;

    use chitchat::transport::{Socket, UdpTransport};
    use chitchat::{
        ChitchatConfig, ChitchatEnvelope, ChitchatId, ChitchatMessage, DeletionStatus, ProtocolVersion, VersionedValue,
        spawn_chitchat,
    };
    use tidings_common::frozen::Format;
    use tokio::net::UdpSocket;

    use super::*;
    use crate::gossip_transport::seal::VERSION;

    const LOOPBACK: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 0);

    fn id(node: u64) -> ChitchatId {
        ChitchatId::new(format!("eu-{node}"), 1_790_000_000_000 + 7919 * node, ([10, 0, 0, 1], 7071).into())
    }

    /// Returns node state of realistic size.
    fn advertised(node: u64) -> impl Iterator<Item = (String, VersionedValue)> {
        let keys = ["region", "link", "incarnation", "weight", "replicate", "partitions", "replicas", "held"];
        keys.into_iter().zip(1..).map(move |(key, version)| {
            let value = format!("{key} {:x}", node.wrapping_mul(0x9e37_79b9_7f4a_7c15));
            (key.to_owned(), VersionedValue { value, version, status: DeletionStatus::Set })
        })
    }

    async fn receive(socket: &UdpSocket) -> (Vec<u8>, SocketAddr) {
        let mut buffer = vec![0; 65_536];
        let received = tokio::time::timeout(Duration::from_secs(60), socket.recv_from(&mut buffer)).await;
        let (length, from) = received.unwrap().unwrap();
        (buffer[..length].to_vec(), from)
    }

    /// Captures the Syn and SynAck that a member of a cluster sends to a new node.
    async fn capture_messages(nodes: u64) -> [Vec<u8>; 2] {
        let config = ChitchatConfig {
            chitchat_id: id(0),
            cluster_id: "c".into(),
            gossip_interval: Duration::from_secs(3600),
            listen_addr: LOOPBACK,
            seed_nodes: Vec::new(),
            failure_detector_config: Default::default(),
            marked_for_deletion_grace_period: Duration::from_secs(3600),
            catchup_callback: None,
            extra_liveness_predicate: None,
            protocol_version: ProtocolVersion::V1,
        };
        let node = spawn_chitchat(config, Vec::new(), &UdpTransport).await.unwrap();
        // Let the first gossip round pass, so that the node sends only the messages triggered below.
        tokio::time::sleep(Duration::from_millis(50)).await;
        let learn = |chitchat: &mut chitchat::Chitchat| {
            for other in 1..nodes {
                chitchat.reset_node_state_if_update(&id(other), advertised(other), 8, 0);
            }
        };
        node.with_chitchat(learn).await;

        let outsider = UdpSocket::bind(LOOPBACK).await.unwrap();
        let addr = outsider.local_addr().unwrap();
        node.gossip(addr).unwrap();
        let (syn, from) = receive(&outsider).await;
        let empty_syn = ChitchatMessage::Syn { cluster_id: "c".into(), digest: Default::default() };
        let mut codec = chitchat::transport::UdpSocket::open(LOOPBACK).await.unwrap();
        codec.send(addr, ChitchatEnvelope { version: ProtocolVersion::V1, message: empty_syn }).await.unwrap();
        let (empty_syn, _) = receive(&outsider).await;
        assert_eq!(count(&empty_syn), Some(0));
        outsider.send_to(&empty_syn, from).await.unwrap();
        [syn, receive(&outsider).await.0]
    }

    /// The encoding is chitchat's, so this guards its upgrades.
    #[tokio::test]
    async fn frozen_messages() {
        let format = Format::new("gossip", VERSION);
        let sender = UdpSocket::bind(LOOPBACK).await.unwrap();
        let mut codec = chitchat::transport::UdpSocket::open(LOOPBACK).await.unwrap();
        for (file, message) in ["syn.bin", "syn-ack.bin"].into_iter().zip(capture_messages(3).await) {
            format.current(file, || message);
            for sample in format.samples(file) {
                assert!(is_valid(&sample.bytes), "{file}");
                sender.send_to(&sample.bytes, codec.local_addr().unwrap()).await.unwrap();
                // chitchat drops what it cannot decode.
                let decoded = tokio::time::timeout(Duration::from_secs(60), codec.recv()).await.expect(file).unwrap();
                assert!(format!("{:?}", decoded.envelope.message).contains("eu-2"), "{file}");
            }
        }
    }

    #[tokio::test]
    async fn real_messages_stay_below_limit() {
        let [syn, syn_ack] = capture_messages(1000).await;
        let blocks = [&syn, &syn_ack].map(|message| count(message).unwrap());
        assert!(syn_ack.len() > 40_000 && blocks[0] > 1 && blocks[1] > 2 * blocks[0], "{blocks:?}");
        assert!(blocks[1] < MAX_BLOCKS / 2, "{blocks:?}");
        assert!((0..syn_ack.len()).all(|length| count(&syn_ack[..length]).is_none()));
    }

    #[test]
    fn rejects_excess_blocks_and_bad_framing() {
        let message = |kind: u8, blocks: usize| {
            let block = [PLAIN, 0, 0];
            [&MAGIC_AND_VERSION[..], &[kind], &block.repeat(blocks), &[END]].concat()
        };
        assert!(is_valid(&message(2, MAX_BLOCKS)));
        assert!(!is_valid(&message(2, MAX_BLOCKS + 1)));
        // The blocks of both streams count.
        let both = [&message(1, MAX_BLOCKS)[..], &[PLAIN, 0, 0, END]].concat();
        assert_eq!((count(&both), is_valid(&both)), (Some(MAX_BLOCKS + 1), false));
        for wrong in [
            &[0x53, 0xb0, 0, 2, END][..],
            &[0x53, 0xb0, 1, 1, END],
            &[0x53, 0xb0, 1, 2, 3, 0, 0, END],
            &[0x53, 0xb0, 1, 2, PLAIN, 2, 0, END],
            &[0x53, 0xb0, 1, 4, END],
            b"",
        ] {
            assert!(!is_valid(wrong), "{wrong:?}");
        }
    }
}
