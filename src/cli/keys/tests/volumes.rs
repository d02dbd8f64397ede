//! Directories of nodes that are there before their keys, as volumes of containers are.

use std::os::unix::fs::MetadataExt;

use super::*;

#[test]
fn keys_are_put_into_empty_directories_that_stay_in_place() {
    let temporary = tempfile::tempdir().unwrap();
    let (dir, nodes) = (temporary.path().display().to_string(), ["a", "b", "c"]);
    let path = |id: &str| temporary.path().join(id);
    nodes.iter().for_each(|id| fs::create_dir(path(id)).unwrap());
    let inodes = || nodes.map(|id| fs::metadata(path(id)).unwrap().ino());
    let before = inodes();
    assert!(run(&["init", "--if-missing", &dir, "--node", "a", "b"]).unwrap().contains("2 nodes"));
    assert!(run(&["init", "--if-missing", &dir, "--node", "a", "b"]).unwrap().contains("stay as they are"));
    run(&["add", &dir, "--node", "c"]).unwrap();
    run(&["revoke", &dir, "--node", "c"]).unwrap();
    for line in [&["renew", &dir][..], &["rotate", &dir, "gossip"], &["rotate", &dir, "authority"]] {
        run(line).unwrap();
        let [a, b] = ["a", "b"].map(|id| load(&path(id), id).unwrap());
        handshake(&a, &b, "b").unwrap();
        assert!(a.gossip == b.gossip && verify(&a, &dir, "c").is_err(), "{line:?}");
    }
    assert_eq!(inodes(), before);
    assert_eq!(fs::read_dir(path("a")).unwrap().count(), 6, "nothing temporary is left");
}

#[test]
fn an_interrupted_run_is_completed() {
    let (_temporary, dir) = fresh(&["a", "b"]);
    let path = |id: &str| Path::new(&dir).join(id);
    let init = || run(&["init", "--if-missing", &dir, "--node", "a", "b"]);
    // The certificate is the last file that appears.
    for unfinished in [&["b"][..], &["a", "b"]] {
        for id in unfinished {
            fs::remove_file(path(id).join(key_dir::CERT)).unwrap();
            fs::remove_file(path(id).join(key_dir::SECRET)).unwrap();
            fs::create_dir(path(id).join("new")).unwrap();
        }
        assert!(init().unwrap().contains(&format!("the keys of {} nodes", unfinished.len())));
        let [a, b] = ["a", "b"].map(|id| load(&path(id), id).unwrap());
        handshake(&a, &b, "b").unwrap();
        assert!(a.gossip == b.gossip && secret(&dir, "a").placement == secret(&dir, "b").placement);
    }
    // A directory with anything else in it is not ours.
    fs::remove_file(path("b").join(key_dir::CERT)).unwrap();
    fs::write(path("b").join("notes"), "").unwrap();
    assert!(init().unwrap_err().1.contains("b exists and is not overwritten"));
}
