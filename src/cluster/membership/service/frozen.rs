//! Freezes the keys and values that a node publishes.

use tidings_common::frozen::Format;
use tidings_common::identity::{ClusterId, Label, Mode};
use tidings_config::Replicate;
use tidings_swarm::Partition;

use super::*;
use crate::gossip_transport::seal::VERSION;
use crate::membership::Closure;
use crate::node_verifier::NodeRevocation;

fn advertised(replicate: Replicate, mode: Mode, held: PartitionSet) -> Advertised {
    let me = NodeDescriptor {
        id: "eu-1".into(),
        region: "eu".into(),
        incarnation: 1_700_000_000_000,
        link: "[2001:db8::1]:7072".parse().unwrap(),
        weight: 3,
        replicate,
        partitions: 64,
        replicas: 2,
        peer_ttl: 2400,
        secret: 0xfedc_ba98_7654_3210,
        label: Label { id: ClusterId(0x0123_4567_89ab_cdef), mode },
        versions: [1, 2],
    };
    let terms = Terms { peer_ttl: me.peer_ttl, closure: Closure::Open };
    Advertised { me, leaving: mode == Mode::Private, stopping: false, held, terms }
}

#[test]
fn keys_and_values() {
    let format = Format::new("gossip", VERSION);
    let ranges: PartitionSet = [0, 1, 2, 9].into_iter().map(Partition).collect();
    let scattered: PartitionSet = (0..64).step_by(3).map(Partition).collect();
    let mut states = vec![("keys-private.txt".to_owned(), advertised(Replicate::Counts, Mode::Private, scattered))];
    for replicate in Replicate::ALL {
        states
            .push((format!("keys-{}.txt", replicate.into_str()), advertised(replicate, Mode::Public, ranges.clone())));
    }
    for (file, advertised) in states {
        let revoked = revocations::to_text(&[vec![1, 2], vec![3]]);
        let state = LocalState {
            advertised,
            gossip: ([192, 0, 2, 1], 7071).into(),
            revoked,
            facts_digest: Some(0xabc),
            has_lists: None,
        };
        // The samples lack the closure, which has a test of its own.
        let keys = state.to_keys().into_iter().filter(|(key, _)| key != "closure");
        let lines: Vec<String> = keys.map(|(key, value)| format!("{key}={value}\n")).collect();
        format.assert_unchanged(&file, lines.concat());
        for sample in format.samples(&file) {
            let text = String::from_utf8(sample.bytes).unwrap() + "closure=open";
            let keys: BTreeMap<&str, &str> = text.lines().filter_map(|line| line.split_once('=')).collect();
            assert_eq!(Advertised::read("eu-1", |key| keys.get(key).copied()).unwrap(), state.advertised);
        }
    }
}

/// Older nodes ignore this key, so it has needed no new version.
#[test]
fn key_for_lists() {
    let state = LocalState {
        advertised: advertised(Replicate::Full, Mode::Public, PartitionSet::default()),
        gossip: ([192, 0, 2, 1], 7071).into(),
        revoked: None,
        facts_digest: None,
        has_lists: Some(false),
    };
    assert_eq!(state.to_keys().last(), Some(&("lists".to_owned(), "false".to_owned())));
}

#[test]
fn key_for_closure() {
    for (closure, text) in
        [(Closure::Open, "open"), (Closure::Own, "own"), (Closure::Stored, "stored"), (Closure::Both, "both")]
    {
        let mut state = advertised(Replicate::Full, Mode::Public, PartitionSet::default());
        state.me.versions = [4, 5];
        state.terms.closure = closure;
        let keys = BTreeMap::from_iter(state.to_keys());
        assert_eq!([&keys["closure"], &keys["versions"]], [text, "4-5"]);
    }
}

/// Revocation lists travel in gossip.
#[test]
fn node_revocation() {
    let format = Format::new("gossip", VERSION);
    let revocation = NodeRevocation::new(&"EU-1".into(), 1_700_000_000);
    format.assert_unchanged("node-revocation.bin", revocation.to_serial());
    for sample in format.samples("node-revocation.bin") {
        assert_eq!(NodeRevocation::from_serial(&sample.bytes), Some(revocation));
    }
}
