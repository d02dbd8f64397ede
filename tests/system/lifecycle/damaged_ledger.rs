//! Flipped bits and lost pages in the files of the ledger.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use tidings_testkit::network::Network;
use tidings_testkit::wait::wait_until;

use super::{MB, TORRENTS, USERS, assert_totals, cluster};
use crate::hosts::{Host, form, wait_for_cluster};

const TOTAL: u64 = USERS as u64 * MB;
const CHECKPOINTS: &str = "--set private.checkpoint_interval=1s";

impl Host<'_> {
    /// Flips a bit this far from the end of the newest file in a directory of the ledger, and returns the file.
    fn flip_bit(&self, dir: &str, from_end: u64) -> PathBuf {
        let files = fs::read_dir(self.path("data").join(dir)).unwrap().map(|entry| entry.unwrap().path());
        let path = files.filter(|path| path.extension().is_some_and(|it| it == "log")).max().unwrap();
        let file = fs::File::options().read(true).write(true).open(&path).unwrap();
        let offset = file.metadata().unwrap().len() - from_end;
        let mut byte = [0];
        file.read_exact_at(&mut byte, offset).unwrap();
        file.write_all_at(&[byte[0] ^ 4], offset).unwrap();
        path
    }

    fn wait_until_settled(&self) {
        wait_until("a checkpoint", || self.metric("tidings_accounting_unsettled_announces", &[]) == 0.0);
    }

    /// Waits until `tidings status` names the file, and checks that the node vouches for nothing.
    #[track_caller]
    fn assert_ledger_damaged(&self, file: &Path) {
        self.wait_for_condition(&file.display().to_string());
        let (code, status) = self.run("status");
        assert!(code != 0 && status.contains("damaged"), "{status}");
        assert!(!self.is_ready() && self.uploaded().is_err());
        assert_ne!(self.run(&format!("cluster backup {}", self.path("refused.backup").display())).0, 0);
    }
}

/// Creates a cluster whose accounts, with [`TOTAL`] bytes, are all in the checkpoint.
fn settled_cluster<'a, const N: usize>(network: &'a Network, ids: [&'static str; N]) -> [Host<'a>; N] {
    let hosts = form(network, ids, &format!("--set private.enabled=true {CHECKPOINTS}"));
    hosts[0].import(USERS, TORRENTS);
    hosts[0].upload(1..=USERS, MB);
    assert_totals(&hosts.each_ref(), TOTAL);
    for host in &hosts {
        host.wait_until_settled();
    }
    hosts
}

#[test]
#[ignore = "slow"]
fn flipped_bit_in_a_stopped_node_is_named_and_does_not_spread() {
    let network = Network::loopback();
    let [mut eu, mut us] = settled_cluster(&network, ["eu-1", "us-1"]);
    eu.kill();
    us.kill();
    let file = us.flip_bit("accounts", 3);
    us.start();
    us.assert_ledger_damaged(&file);
    us.upload(1..=USERS, MB);
    us.restart();
    us.assert_ledger_damaged(&file);

    eu.start();
    wait_for_cluster(&[&eu, &us]);
    assert_totals(&[&eu, &us], 2 * TOTAL);
    wait_until("the file has been replaced", || !file.exists());
}

#[test]
#[ignore = "slow"]
fn nodes_that_are_damaged_in_different_places_lose_nothing() {
    let network = Network::loopback();
    let [mut eu, mut us] = settled_cluster(&network, ["eu-1", "us-1"]);
    eu.kill();
    us.kill();
    let files = [eu.flip_bit("accounts", 3), us.flip_bit("accounts", 300)];
    eu.start();
    us.start();
    eu.assert_ledger_damaged(&files[0]);
    us.assert_ledger_damaged(&files[1]);

    eu.restore_and_start("--accept-loss");
    wait_for_cluster(&[&eu, &us]);
    assert_totals(&[&eu, &us], TOTAL);
}

#[test]
#[ignore = "slow"]
fn damaged_journal_of_a_single_node_needs_a_backup() {
    let network = Network::loopback();
    let [mut eu] = cluster(&network, ["eu-1"]);
    eu.upload(1..=USERS, MB);
    let backup = eu.back_up("tidings.backup");
    eu.kill();
    let file = eu.flip_bit("journal", 500);
    eu.start();
    eu.assert_ledger_damaged(&file);

    eu.restore_and_start(backup.display());
    wait_for_cluster(&[&eu]);
    assert_totals(&[&eu], TOTAL);
}
