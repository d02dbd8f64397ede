//! Freezes the ways in which a node gets its keys.

use std::fs;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tidings_cluster::key_dir::{GOSSIP_KEYS, READ_TOKEN, SECRET};
use tidings_common::frozen::{Format, Schema};
use tidings_pki as pki;

use super::JoinToken;
use super::message::{Reply, Request, VERSION, protocol_name};

fn enrollment_format() -> Format {
    Format::new("enrollment", VERSION)
}

fn freeze<T: Serialize + DeserializeOwned>(name: &str) {
    let format = enrollment_format();
    let schema = Schema::<T>::trace();
    format.assert_unchanged(&format!("{name}.schema"), schema.text);
    let file = format!("{name}.json");
    format.assert_unchanged(&file, serde_json::to_vec(&schema.examples).unwrap());
    for sample in format.samples(&file) {
        serde_json::from_slice::<Vec<T>>(&sample.bytes).unwrap();
    }
}

#[test]
fn messages() {
    enrollment_format().assert_unchanged("protocol-name.txt", protocol_name(VERSION));
    freeze::<Request>("request");
    freeze::<Reply>("reply");
}

#[test]
fn join_token() {
    let token = JoinToken { address: "192.0.2.1:7073".into(), pin: [1; 32], secret: [2; 16] };
    enrollment_format().assert_unchanged("join-token.txt", token.to_string());
    for sample in enrollment_format().samples("join-token.txt") {
        assert!(String::from_utf8(sample.bytes).unwrap().parse::<JoinToken>().unwrap() == token);
    }
}

/// Nodes without an issuer trust each other only if they derive the same keys from their secret.
#[test]
fn bootstrapped_keys() {
    let dir = tempfile::tempdir().unwrap();
    pki::bootstrap(dir.path(), &[7; 32], "a", pki::DAY).unwrap();
    let mut text = format!("CA pin: {}\n", hex::encode(pki::current_pin(dir.path()).unwrap()));
    for name in [GOSSIP_KEYS, SECRET, READ_TOKEN] {
        text += &format!("{name}: {}", fs::read_to_string(dir.path().join("a").join(name)).unwrap());
    }
    enrollment_format().assert_unchanged("bootstrap.txt", text);
}
