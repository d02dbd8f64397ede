//! Data of another cluster or mode, new keys, and interrupted restores.

use std::fs;
use std::path::PathBuf;
use std::process::Stdio;

use tidings_testkit::http;
use tidings_testkit::network::Network;
use tidings_testkit::process::Process;
use tidings_testkit::wait::wait_until;

use super::{MB, TORRENTS, USERS, assert_totals, cluster};
use crate::files::read_tree;
use crate::hosts::{Host, token_in, wait_for_cluster};
use crate::private::info_hash;

const TOTAL: u64 = USERS as u64 * MB;
const PRIVATE: &str = "--set private.enabled=true";
const DENY: &str = "acl add denied-torrents 0123456789012345678901234567890123456789 --reason test";

impl Host<'_> {
    /// Writes the settings of a standalone node, as the package does, and starts it.
    pub(super) fn start_standalone(&mut self, is_private: bool) {
        self.write_settings(is_private, "");
        self.start();
        self.wait_until_ready();
    }

    fn write_settings(&self, is_private: bool, node: &str) {
        let data = self.path("data").display().to_string();
        let announce = self.addr(6969);
        let text = format!(
            "[node]\ndata_dir = \"{data}\"\n{node}\n[private]\nenabled = {is_private}\n[admin]\nlisten = \"{}\"\n\
             [announce]\nudp_listen = [\"{announce}\"]\nhttp_listen = [\"{announce}\"]\nthreads = 1\n",
            self.addr(7070)
        );
        fs::create_dir_all(self.path("etc")).unwrap();
        fs::write(self.path("etc/tidings.toml"), text).unwrap();
    }

    /// Runs and stops a standalone tracker with the same IDs as production, and data that must not get there.
    fn run_trial(&mut self) {
        self.start_standalone(true);
        self.import(USERS, TORRENTS);
        self.succeed("private user add tester");
        self.upload(2..=2, 50 * MB);
        self.terminate();
    }

    fn bootstrap(&self, secret: &str, seed: &Host<'_>, flags: &str) {
        fs::write(self.path("secret"), secret.repeat(32)).unwrap();
        let secret = self.path("secret");
        self.succeed(&self.setup(&format!(
            "bootstrap --secret-file {} --seed {} {flags}",
            secret.display(),
            seed.addr(7071)
        )));
    }

    /// Returns the message of a node that does not start.
    #[track_caller]
    fn start_failure(&mut self) -> String {
        let node = Process::spawn(self.command("serve"));
        node.wait();
        node.log()
    }

    #[track_caller]
    fn assert_refuses(&mut self, expected: &[&str]) {
        let text = self.start_failure();
        assert!(expected.iter().all(|part| text.contains(part)), "{text}");
        assert!(!text.contains("ledger_created"), "{text}");
    }

    fn has_tester(&self) -> bool {
        self.succeed("private user list").contains("tester")
    }
}

#[test]
#[ignore = "slow"]
fn private_data_becomes_public_only_on_purpose_and_without_its_peers() {
    let network = Network::loopback();
    let mut eu = Host::new(&network, "eu-1");
    eu.start_standalone(true);
    eu.import(USERS, TORRENTS);
    eu.upload(1..=USERS, MB);
    assert_eq!(eu.announce(1, 2, "&event=started"), None);
    eu.terminate();

    let before = read_tree(&eu.path("data"));
    eu.write_settings(false, "");
    eu.assert_refuses(&["holds a private tracker", "node.convert_to = \"public\""]);
    assert!(read_tree(&eu.path("data")) == before, "the refusal has changed a file");
    fs::remove_dir_all(eu.path("data/site")).unwrap();
    eu.assert_refuses(&["holds a private tracker"]);

    eu.write_settings(false, "convert_to = \"public\"");
    eu.start();
    eu.wait_until_ready();
    assert_eq!(http::scrape(eu.addr(6969), &[info_hash(2)]), [[0, 0, 0]]);
    eu.terminate();

    eu.write_settings(true, "convert_to = \"public\"");
    eu.assert_refuses(&["holds a public tracker", "node.convert_to = \"private\""]);
    eu.write_settings(true, "convert_to = \"private\"");
    eu.start();
    assert_totals(&[&eu], TOTAL);
}

#[test]
#[ignore = "slow"]
fn trial_host_joins_only_if_it_is_asked_to_merge() {
    let network = Network::loopback();
    let [eu] = cluster(&network, ["eu-1"]);
    eu.upload(1..=USERS, MB);
    let mut trial = Host::new(&network, "us-1");
    trial.run_trial();

    let join = trial.setup(&format!("join --token {}", token_in(&eu.succeed("cluster token create"))));
    let state = || [read_tree(trial.dir.path()), read_tree(&eu.path("data/authority"))];
    let before = state();
    for flags in ["", "--force"] {
        let (code, text) = trial.run(&format!("{join} {flags}"));
        assert!(code == 2 && text.contains("data of another cluster") && text.contains("--merge"), "{code} {text}");
    }
    assert!(state() == before, "the refusal has changed a file");

    trial.succeed(&format!("{join} --merge"));
    trial.start();
    // The list has totals, so it is refused while the accounts of the new node are on their way.
    wait_until("the users are merged", || {
        let (code, text) = eu.run("private user list");
        assert!(code == 0 || text.contains("totals are incomplete"), "{text}");
        code == 0 && text.contains("tester")
    });
}

#[test]
#[ignore = "slow"]
fn standalone_node_founds_a_cluster_that_an_unused_host_joins() {
    let network = Network::loopback();
    let [mut eu, mut us] = ["eu-1", "us-1"].map(|id| Host::new(&network, id));
    eu.run_trial();
    let token = eu.init("");

    us.start_standalone(false);
    assert!(http::announce(us.addr(6969), &info_hash(3), 1, "").contains(b"5:peers"));
    us.terminate();
    us.join(&token);
    wait_for_cluster(&[&eu, &us]);
    assert_totals(&[&eu, &us], 50 * MB);
    assert!(us.read("log").contains("snapshot_dropped"));
}

#[test]
#[ignore = "slow"]
fn shared_secret_admits_neither_another_cluster_nor_the_other_mode() {
    let network = Network::loopback();
    let [mut eu, mut trial, mut pod] = ["eu-1", "us-1", "ap-1"].map(|id| Host::new(&network, id));
    eu.bootstrap("5a", &eu, PRIVATE);
    eu.start();
    eu.wait_until_ready();
    eu.import(USERS, TORRENTS);
    eu.upload(1..=USERS, MB);

    pod.bootstrap("5a", &eu, "");
    pod.assert_refuses(&["set private.enabled to the same value"]);
    pod.bootstrap("5a", &eu, PRIVATE);
    pod.start();
    wait_for_cluster(&[&eu, &pod]);

    trial.run_trial();
    trial.bootstrap("5a", &eu, "");
    trial.assert_refuses(&["has the data of cluster", "tidings cluster restore --force"]);
    assert_totals(&[&eu, &pod], TOTAL);
    assert!(!eu.has_tester() && !pod.has_tester());

    pod.kill();
    for name in ["data/accounts", "data/journal", "data/tables"] {
        fs::rename(pod.path(name), pod.path("own")).unwrap();
        fs::rename(trial.path(name), pod.path(name)).unwrap();
        pod.assert_refuses(&[name, "belongs to the private cluster"]);
        fs::remove_dir_all(pod.path(name)).unwrap();
        fs::rename(pod.path("own"), pod.path(name)).unwrap();
    }
    pod.start();
    assert_totals(&[&pod], TOTAL);
}

#[test]
#[ignore = "slow"]
fn empty_node_finds_its_cluster_after_a_change_of_keys() {
    let network = Network::loopback();
    for flags in [PRIVATE, ""] {
        let [mut eu, mut us] = ["eu-1", "us-1"].map(|id| Host::new(&network, id));
        eu.bootstrap("5a", &eu, flags);
        eu.start();
        eu.wait_until_ready();
        eu.succeed(DENY);
        eu.terminate();

        eu.bootstrap("6b", &eu, flags);
        us.bootstrap("6b", &eu, flags);
        eu.start();
        us.start();
        wait_for_cluster(&[&eu, &us]);
        wait_until("the list has arrived", || us.run("acl export denied-torrents").1.contains("0123456789"));
        assert!(us.read("log").contains("site_adopted") && !us.read("log").contains("ledger_created"));
    }
}

#[test]
#[ignore = "slow"]
fn interrupted_restore_is_never_a_ledger() {
    let network = Network::loopback();
    let mut eu = Host::new(&network, "eu-1");
    eu.start_standalone(true);
    // Enough for the kill to come before the end.
    eu.import(50_000, TORRENTS);
    eu.upload(1..=USERS, MB);
    let restore = format!("cluster restore {}", eu.path("backup").display());
    eu.succeed(&format!("cluster backup {}", eu.path("backup").display()));

    let has_bytes = |path: PathBuf| fs::metadata(path).is_ok_and(|file| file.len() > 0);
    for written in ["data/site/manifest.1", "data/tables/manifest.1"] {
        eu.lose_disk();
        fs::remove_file(eu.path("log")).unwrap();
        let mut command = eu.command(&restore).stdout(Stdio::null()).spawn().unwrap();
        while !has_bytes(eu.path(written)) {
            assert!(command.try_wait().unwrap().is_none(), "the restore has ended");
            std::thread::yield_now();
        }
        command.kill().unwrap();
        assert!(!command.wait().unwrap().success(), "the restore has ended");

        eu.assert_refuses(&["is unfinished", "tidings cluster restore"]);
        assert!(eu.run("cluster restore --accept-loss").1.contains("is unfinished"));
        eu.succeed(&restore);
        eu.start();
        assert_totals(&[&eu], TOTAL);
        assert!(!eu.read("log").contains("ledger_created"));
    }
}
