//! Encodes and decodes the key-value state that a node publishes in gossip.

use std::net::SocketAddr;

use tidings_common::identity::{Label, Mode};
use tidings_config::Replicate;
use tidings_protocol::answered_by::is_name;
use tidings_swarm::Partition;

use super::member::{Closure, Terms};
use crate::membership::member::{Member, NodeId, PartitionSet, Region};

/// A node's identity and settings, constant for the lifetime of its process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeDescriptor {
    pub id: NodeId,
    pub region: Region,
    /// Process start time in milliseconds since the Unix epoch.
    pub incarnation: u64,
    /// Advertised RPC address.
    pub link: SocketAddr,
    /// Relative share of the region's partitions; 0 for a gateway node.
    pub weight: u16,
    /// Data shared with other regions. Must match within a region.
    pub replicate: Replicate,
    /// Number of partitions. Must match on all nodes.
    pub partitions: u16,
    /// Copies of each partition per region. Must match on all nodes.
    pub replicas: u8,
    /// Peer lifetime in seconds at the start.
    pub peer_ttl: u16,
    /// One-way fingerprint of the placement key. Must match on all nodes.
    pub secret: u64,
    /// The cluster's identity and mode. Must match on all nodes.
    pub label: Label,
    /// Lowest and highest supported RPC protocol version. The ranges of any two nodes must overlap.
    pub versions: [u16; 2],
}

/// The identity and state that a node publishes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Advertised {
    pub me: NodeDescriptor,
    /// The node is handing off its partitions before it leaves.
    pub leaving: bool,
    /// The process is stopping.
    pub stopping: bool,
    pub held: PartitionSet,
    pub terms: Terms,
}

/// Failure to decode a node's gossip state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AdvertisedError {
    /// A key is missing; it may still arrive.
    #[error("missing key {0}")]
    Missing(&'static str),
    #[error("malformed value for {0}")]
    Malformed(&'static str),
}

const CLOSURE: &str = "closure";
const HELD: &str = "held";
const LEAVING: &str = "leaving";
const REPLICATE: &str = "replicate";
/// Present only once the node is stopping.
const STOPPING: &str = "stopping";

impl Advertised {
    /// Returns the state of a node that has just started.
    pub fn new(me: NodeDescriptor) -> Self {
        let terms = Terms { peer_ttl: me.peer_ttl, closure: Closure::Open };
        Self { me, leaving: false, stopping: false, held: PartitionSet::default(), terms }
    }

    /// Encodes the state as gossip keys and values.
    pub(crate) fn to_keys(&self) -> Vec<(String, String)> {
        let me = &self.me;
        [
            ("region", me.region.to_string()),
            ("link", me.link.to_string()),
            ("incarnation", me.incarnation.to_string()),
            ("weight", me.weight.to_string()),
            (REPLICATE, me.replicate.into_str().into()),
            ("partitions", me.partitions.to_string()),
            ("replicas", me.replicas.to_string()),
            ("peer_ttl", self.terms.peer_ttl.to_string()),
            ("secret", format!("{:016x}", me.secret)),
            ("site", format!("{}-{}", me.label.mode, me.label.id)),
            ("versions", format!("{}-{}", me.versions[0], me.versions[1])),
            (LEAVING, leaving_text(self.leaving).into()),
            (HELD, held_text(&self.held, me.partitions)),
            (CLOSURE, self.terms.closure.into_str().into()),
        ]
        .into_iter()
        .chain(self.stopping.then(|| (STOPPING, "1".into())))
        .map(|(key, value)| (key.to_owned(), value))
        .collect()
    }

    /// Decodes the state of node `id`, looking up values with `get`.
    ///
    /// # Errors
    /// Fails if a key is missing, or if a value or `id` is malformed.
    pub fn read<'a>(id: &str, get: impl Fn(&str) -> Option<&'a str>) -> Result<Self, AdvertisedError> {
        let get = |key: &'static str| get(key).ok_or(AdvertisedError::Missing(key));
        let region = get("region")?;
        if !is_name(id) {
            return Err(AdvertisedError::Malformed("id"));
        }
        if !is_name(region) {
            return Err(AdvertisedError::Malformed("region"));
        }
        let me = NodeDescriptor {
            id: id.into(),
            region: region.into(),
            link: parse("link", get("link")?)?,
            incarnation: parse("incarnation", get("incarnation")?)?,
            weight: parse("weight", get("weight")?)?,
            replicate: replicate(get(REPLICATE)?).ok_or(AdvertisedError::Malformed(REPLICATE))?,
            partitions: parse("partitions", get("partitions")?)?,
            replicas: parse("replicas", get("replicas")?)?,
            peer_ttl: parse("peer_ttl", get("peer_ttl")?)?,
            secret: u64::from_str_radix(get("secret")?, 16).map_err(|_| AdvertisedError::Malformed("secret"))?,
            label: parse_label(get("site")?).ok_or(AdvertisedError::Malformed("site"))?,
            versions: versions(get("versions")?).ok_or(AdvertisedError::Malformed("versions"))?,
        };
        let leaving = match get(LEAVING)? {
            "0" => false,
            "1" => true,
            _ => return Err(AdvertisedError::Malformed(LEAVING)),
        };
        let held = read_held(get(HELD)?, me.partitions).ok_or(AdvertisedError::Malformed(HELD))?;
        let terms = Terms { peer_ttl: me.peer_ttl, closure: parse(CLOSURE, get(CLOSURE)?)? };
        Ok(Self { me, leaving, stopping: get(STOPPING).is_ok(), held, terms })
    }

    /// Converts the state into a member list entry.
    pub fn member(&self, alive: bool) -> Member {
        Member {
            id: self.me.id.clone(),
            region: self.me.region.clone(),
            incarnation: self.me.incarnation,
            link: self.me.link,
            weight: self.me.weight,
            replicate: self.me.replicate,
            leaving: self.leaving,
            stopping: self.stopping,
            held: self.held.clone(),
            terms: self.terms,
            alive,
        }
    }
}

fn parse<T: std::str::FromStr>(key: &'static str, text: &str) -> Result<T, AdvertisedError> {
    text.parse().map_err(|_| AdvertisedError::Malformed(key))
}

fn replicate(text: &str) -> Option<Replicate> {
    Replicate::ALL.into_iter().find(|replicate| replicate.into_str() == text)
}

fn parse_label(text: &str) -> Option<Label> {
    let (mode, id) = text.split_once('-')?;
    let mode = [Mode::Public, Mode::Private].into_iter().find(|known| known.to_string() == mode)?;
    Some(Label { id: id.parse().ok()?, mode })
}

fn versions(text: &str) -> Option<[u16; 2]> {
    let (lowest, highest) = text.split_once('-')?;
    Some([lowest.parse().ok()?, highest.parse().ok()?])
}

fn leaving_text(leaving: bool) -> &'static str {
    if leaving { "1" } else { "0" }
}

/// Encodes the set as ranges, or as `x` plus a hexadecimal bitmap if that is shorter. The bitmap keeps the value to
/// about 8 KiB at the maximum partition count.
fn held_text(held: &PartitionSet, partitions: u16) -> String {
    let ranges = held.to_string();
    if ranges.len() <= usize::from(partitions / 4) {
        return ranges;
    }
    let mut bitmap = vec![0u8; usize::from(partitions).div_ceil(8)];
    for partition in held.iter() {
        if let Some(byte) = bitmap.get_mut(partition.index() / 8) {
            *byte |= 1 << (partition.0 % 8);
        }
    }
    format!("x{}", hex::encode(bitmap))
}

fn read_held(text: &str, partitions: u16) -> Option<PartitionSet> {
    let Some(digits) = text.strip_prefix('x') else { return PartitionSet::parse(text, partitions) };
    let bitmap = hex::decode(digits).ok()?;
    if bitmap.len() != usize::from(partitions).div_ceil(8) {
        return None;
    }
    let held = |at: &u16| bitmap[usize::from(at / 8)] >> (at % 8) & 1 == 1;
    Some((0..partitions).filter(held).map(Partition).collect())
}

#[cfg(test)]
impl NodeDescriptor {
    pub(super) fn example(id: &str, incarnation: u64) -> Self {
        Self {
            id: id.into(),
            region: "eu".into(),
            incarnation,
            link: ([127, 0, 0, 1], 7072).into(),
            weight: 1,
            replicate: Replicate::default(),
            partitions: 256,
            replicas: 2,
            peer_ttl: 2400,
            secret: 1,
            label: Label::default(),
            versions: [1, 2],
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;
    use tidings_common::identity::ClusterId;

    use super::*;

    fn advertised(partitions: u16, held: PartitionSet) -> Advertised {
        let me = NodeDescriptor {
            link: "[2001:db8::1]:7072".parse().unwrap(),
            replicate: Replicate::Counts,
            partitions,
            secret: 0xfedc_ba98_7654_3210,
            label: Label { id: ClusterId(0x0123_4567_89ab_cdef), mode: Mode::Private },
            ..NodeDescriptor::example("a", 1_700_000_000_000)
        };
        Advertised { leaving: true, held, ..Advertised::new(me) }
    }

    fn read(keys: &BTreeMap<String, String>) -> Result<Advertised, AdvertisedError> {
        Advertised::read("a", |key| keys.get(key).map(String::as_str))
    }

    proptest! {
        #![proptest_config(crate::proptest_config())]

        #[test]
        fn state_round_trips(
            partitions in prop::sample::select(vec![1u16, 4, 256, 32_768]),
            held in prop::collection::vec(any::<u16>(), 0..2_000),
        ) {
            let held = held.into_iter().map(|at| at % partitions).map(Partition).collect();
            let state = advertised(partitions, held);
            prop_assert_eq!(read(&state.to_keys().into_iter().collect()), Ok(state));
        }

        #[test]
        fn read_never_panics(key in 0usize..14, text in "[x0-9a-f,-]{0,70}|.{0,20}") {
            let mut keys: BTreeMap<_, _> = advertised(256, PartitionSet::default()).to_keys().into_iter().collect();
            *keys.values_mut().nth(key).unwrap() = text;
            let _ = read(&keys);
        }

    }

    #[test]
    fn fragmented_set_uses_bitmap() {
        let state = advertised(32_768, (0..32_768).step_by(2).map(Partition).collect());
        let keys: BTreeMap<_, _> = state.to_keys().into_iter().collect();
        assert_eq!(keys["held"].len(), 1 + 32_768 / 4);
        assert_eq!(read(&keys), Ok(state));
    }

    #[test]
    fn distinguishes_missing_and_malformed_keys() {
        let state: BTreeMap<_, _> = advertised(256, (0..3).map(Partition).collect()).to_keys().into_iter().collect();
        for key in state.keys() {
            let mut keys = state.clone();
            keys.remove(key);
            assert!(matches!(read(&keys), Err(AdvertisedError::Missing(missing)) if missing == key), "{key}");
            keys.insert(key.clone(), "?".into());
            assert!(matches!(read(&keys), Err(AdvertisedError::Malformed(bad)) if bad == key), "{key}");
        }
        let mut keys = state;
        keys.insert("held".into(), "256".into());
        assert_eq!(read(&keys), Err(AdvertisedError::Malformed("held")));
        assert!(Advertised::read("a b", |key| keys.get(key).map(String::as_str)).is_err());
    }
}
