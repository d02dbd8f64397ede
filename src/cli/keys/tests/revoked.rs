//! What happens to the keys of nodes that are revoked.

use super::*;
use crate::keys::renewal::renew_due;

#[test]
fn revoked_nodes_get_no_new_keys_until_they_come_back() {
    let (_temporary, dir) = fresh(&["a", "b"]);
    let load = |id| load(&Path::new(&dir).join(id), id);
    let files = [key_dir::CA, key_dir::CERT, key_dir::KEY, key_dir::GOSSIP_KEYS, key_dir::SECRET];
    let read = || files.map(|name| fs::read(Path::new(&dir).join("b").join(name)).unwrap());
    run(&["revoke", &dir, "--node", "b"]).unwrap();
    let stolen = read();
    for (what, step) in [("gossip", "add"), ("connection-ids", "add"), ("authority", "add"), ("authority", "use")] {
        assert!(run(&["rotate", &dir, what, "--step", step]).unwrap().contains("each of the 1 nodes"));
        assert!(read() == stolen && verify(&load("a").unwrap(), &dir, "b").is_err(), "{what} {step}");
    }
    run(&["renew", &dir, "--node", "b"]).unwrap();
    let [a, b] = ["a", "b"].map(|id| load(id).unwrap());
    assert!(a.gossip == b.gossip && secret(&dir, "a").connection_ids == secret(&dir, "b").connection_ids);
    handshake(&a, &b, "b").unwrap();
}

#[test]
fn a_revoked_node_is_not_renewed_when_its_certificate_is_due() {
    let (_temporary, dir) = fresh(&["a", "b"]);
    run(&["revoke", &dir, "--node", "b"]).unwrap();
    let valid = Duration::from_secs(10 * 365 * 24 * 3600);
    let renewed = renew_due(Path::new(&dir), &["a".into(), "b".into()], valid).unwrap().unwrap();
    assert!(renewed.contains("of 1 nodes"), "{renewed}");
}

#[test]
fn keys_are_rotated_even_if_every_node_is_revoked() {
    let (_temporary, dir) = fresh(&["a", "b"]);
    run(&["revoke", &dir, "--node", "a", "b"]).unwrap();
    let read = || fs::read(Path::new(&dir).join("a").join(key_dir::GOSSIP_KEYS)).unwrap();
    let before = read();
    assert!(run(&["rotate", &dir, "gossip"]).unwrap().contains("each of the 2 nodes"));
    assert!(read() != before);
}
