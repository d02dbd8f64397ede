//! Flipped bits in the files of the tables and in snapshots.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use tidings_testkit::network::Network;
use tidings_testkit::wait::wait_until;

use super::{USERS, cluster};
use crate::hosts::{Host, token_in, wait_for_cluster};

impl Host<'_> {
    /// Flips a bit in the last occurrence of `text` in a directory of the data, and returns the name of the file.
    fn flip_text(&self, directory: &str, text: &[u8]) -> String {
        let entries = fs::read_dir(self.path("data").join(directory)).unwrap();
        let mut paths: Vec<PathBuf> = entries.map(|entry| entry.unwrap().path()).collect();
        paths.sort();
        let find = |path: PathBuf| Some((fs::read(&path).ok()?.windows(text.len()).rposition(|it| it == text)?, path));
        let (offset, path) = paths.into_iter().rev().find_map(find).expect("a file has the text");
        fs::File::options().write(true).open(&path).unwrap().write_all_at(&[text[0] ^ 1], offset as u64).unwrap();
        format!("{directory}/{}", path.file_name().unwrap().display())
    }

    fn wait_for_damage_count(&self, data: &str) {
        let line = format!("tidings_damaged_files_total{{data=\"{data}\"}} 1");
        wait_until("the damage is counted", || self.admin_get("/metrics").text().contains(&line));
    }

    #[track_caller]
    fn assert_damaged(&self, file: &str) {
        self.wait_for_condition(&format!("{file} is damaged"));
        assert!(!self.is_ready() && self.run("status").0 != 0);
    }

    fn has_user(&self, name: &str) -> bool {
        self.run(&format!("private user show {name}")).0 == 0
    }
}

#[test]
#[ignore = "slow"]
fn running_node_repairs_a_name_and_a_new_node_copies_it() {
    let network = Network::loopback();
    let [mut eu] = cluster(&network, ["eu-1"]);
    eu.succeed("private user add marguerite");
    // The node has a second copy of its newest changes only.
    eu.import(USERS, 60_000);
    let file = eu.flip_text("tables", b"marguerite");
    let mut us = Host::new(&network, "us-1");
    us.join(token_in(&eu.succeed("cluster token create")));
    eu.wait_for_damage_count("tables");
    wait_until("the file is replaced", || !eu.path("data").join(&file).exists());
    assert!(eu.read("log").contains(&file));
    wait_for_cluster(&[&eu, &us]);
    assert!(eu.has_user("marguerite") && us.has_user("marguerite") && !us.has_user("larguerite"));

    us.kill();
    eu.restart();
    wait_until("eu-1 has the user on its own disk", || eu.has_user("marguerite"));
}

#[test]
#[ignore = "slow"]
fn lost_ban_is_neither_served_nor_copied() {
    let network = Network::loopback();
    let [mut eu, mut us] = cluster(&network, ["eu-1", "us-1"]);
    eu.succeed("private user set 17 --access disabled");
    wait_until("the ban has arrived", || us.announce(17, 1, "").is_some());
    let refusal = us.announce(17, 1, "").unwrap();
    us.kill();
    eu.kill();
    let file = eu.flip_text("tables", b"user17");
    for _ in 0..2 {
        eu.restart();
        eu.assert_damaged(&file);
        assert!(eu.announce(17, 1, "").unwrap().contains("the tracker is starting"));
    }
    assert!(eu.run(&format!("cluster backup {}", eu.path("backup").display())).1.contains("503"));

    let mut ap = Host::new(&network, "ap-1");
    ap.join(token_in(&eu.succeed("cluster token create")));
    wait_until("ap-1 has joined", || ap.members_up() == 2);
    assert!(!ap.is_ready() && ap.announce(17, 1, "").is_some());
    eu.assert_damaged(&file);

    us.start();
    wait_for_cluster(&[&eu, &us, &ap]);
    for host in [&eu, &us, &ap] {
        assert_eq!(host.announce(17, 1, "").as_ref(), Some(&refusal), "{}", host.id);
        assert_eq!(host.announce(16, 1, ""), None);
    }
}

#[test]
#[ignore = "slow"]
fn standalone_node_waits_for_a_backup_or_the_operator() {
    let network = Network::loopback();
    let mut eu = Host::new(&network, "eu-1");
    eu.start_standalone(true);
    eu.succeed("private user add marguerite");
    eu.flip_text("tables", b"marguerite");
    eu.wait_for_damage_count("tables");
    let backup = eu.back_up("tidings.backup");
    eu.succeed("private user add ferdinand");

    eu.kill();
    let file = eu.flip_text("tables", b"marguerite");
    eu.start();
    eu.assert_damaged(&file);
    eu.restore_and_start(backup.display());
    eu.wait_until_ready();
    assert!(eu.has_user("marguerite") && eu.has_user("ferdinand"));
    wait_until("the file is replaced", || !eu.path("data").join(&file).exists());

    eu.kill();
    let file = eu.flip_text("tables", b"ferdinand");
    eu.start();
    eu.assert_damaged(&file);
    eu.restore_and_start("--accept-loss");
    eu.wait_until_ready();
    assert!(eu.has_user("marguerite") && !eu.has_user("ferdinand"));
}

#[test]
#[ignore = "slow"]
fn running_node_rewrites_a_damaged_snapshot() {
    let network = Network::loopback();
    let mut eu = Host::new(&network, "eu-1");
    eu.init("--set node.snapshot_interval=1s");
    let is_intact = |file: &str| fs::read(eu.path("data").join(file)).is_ok_and(|it| it.starts_with(b"TIDSNAP"));
    for file in ["snapshot/owner-0.snap", "snapshot/owner-1.snap"] {
        wait_until("each owner has a snapshot", || is_intact(file));
    }
    let file = eu.flip_text("snapshot", b"TIDSNAP");
    eu.wait_for_damage_count("snapshots");
    wait_until("the snapshot is rewritten", || is_intact(&file));
    assert!(eu.read("log").contains(&file));
}
