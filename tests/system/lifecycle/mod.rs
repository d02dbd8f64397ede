//! Maintenance of a private tracker, with real processes and the commands of the guides.
//!
//! Most tests separate nodes by running only one side at a time, which needs no privileges.

mod bounds;
mod clocks;
mod credit;
mod damaged_ledger;
mod damaged_tables;
mod disks;
mod foreign_backups;
mod identity;
mod leaving;
mod reinstating;
mod reuse;
mod revocation;
mod withdrawals;

use std::fmt::Display;
use std::fs;
use std::io::ErrorKind;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::thread::sleep;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::Value;
use tidings_testkit::http;
use tidings_testkit::network::Network;
use tidings_testkit::wait::{assert_converges, wait_for_ok, wait_until};

use crate::hosts::{Host, form};
use crate::private::{info_hash, passkey, target, text_field};

const MB: u64 = 1_000_000;
const USERS: u32 = 20;
const TORRENTS: u32 = 3;

/// Creates a private cluster with `tidings cluster init` and `join`, and imports users and torrents.
fn cluster<'a, const N: usize>(network: &'a Network, ids: [&'static str; N]) -> [Host<'a>; N] {
    let hosts = form(network, ids, "--set private.enabled=true");
    hosts[0].import(USERS, TORRENTS);
    for host in &hosts {
        wait_until("the users have arrived", || host.run(&format!("private user show {USERS}")).0 == 0);
    }
    hosts
}

impl Host<'_> {
    fn import(&self, users: u32, torrents: u32) {
        let torrent = |id| format!("{{\"id\":{id},\"info_hash\":\"{}\"}}\n", hex::encode(info_hash(id)));
        let user = |id| format!("{{\"id\":{id},\"name\":\"user{id}\",\"passkey\":\"{}\"}}\n", passkey(id));
        let file = self.path("import.jsonl");
        fs::write(&file, (1..=torrents).map(torrent).collect::<String>()).unwrap();
        self.succeed(&format!("private torrent import {}", file.display()));
        fs::write(&file, (1..=users).map(user).collect::<String>()).unwrap();
        self.succeed(&format!("private user import {}", file.display()));
    }

    /// Returns the failure reason, if there is one.
    fn announce(&self, user: u32, torrent: u32, rest: &str) -> Option<String> {
        text_field(&self.request(&target(&passkey(user), torrent, rest)).body, "failure reason")
    }

    /// Sends a request to the announce port. Like a client, it asks again if the node was starting and has not read it.
    fn request(&self, target: &str) -> http::Reply {
        let addr = self.addr(6969);
        self.network.enter(&self.id[..2], || match http::try_get(addr, target) {
            Ok(reply) => reply,
            Err(error) if error.kind() == ErrorKind::ConnectionReset => {
                // A connection made at once would join the queue that the node is still emptying.
                sleep(Duration::from_secs(1));
                http::get(addr, target)
            }
            Err(error) => panic!("GET {target} at {addr}: {error}"),
        })
    }

    /// Each of `users` starts a client, uploads `bytes` and stops it.
    #[track_caller]
    fn upload(&self, users: RangeInclusive<u32>, bytes: u64) {
        for user in users {
            assert_eq!(self.announce(user, 1, "&event=started"), None);
            assert_eq!(self.announce(user, 1, &format!("&uploaded={}", bytes / 2)), None);
            assert_eq!(self.announce(user, 1, &format!("&uploaded={bytes}&event=stopped")), None);
        }
    }

    /// Returns the sum of all users' uploads, or the error of `tidings private user list`.
    fn uploaded(&self) -> Result<u64, String> {
        let (code, text) = self.run("private user list --json");
        if code != 0 {
            return Err(text);
        }
        let users: Vec<Value> = serde_json::from_str(&text).unwrap();
        Ok(users.iter().map(|user| user["totals"]["uploaded"].as_u64().unwrap()).sum())
    }

    fn admin_get(&self, path: &str) -> http::Reply {
        let addr = self.addr(7070);
        self.network.enter(&self.id[..2], || http::get(addr, path))
    }

    fn is_ready(&self) -> bool {
        self.admin_get("/readyz").status == 200
    }

    #[track_caller]
    fn wait_until_ready(&self) {
        wait_until(&format!("{} is ready", self.id), || self.is_ready());
    }

    #[track_caller]
    fn wait_for_condition(&self, name: &str) {
        wait_until(&format!("{} reports {name}", self.id), || self.run("status").1.contains(name));
    }

    fn wait_for_exit(&mut self) {
        self.node.take().unwrap().wait();
    }

    fn terminate(&mut self) {
        self.node.take().unwrap().stop(Signal::TERM);
    }

    /// Kills the node and empties its data directory. The settings are on another disk.
    fn lose_disk(&mut self) {
        self.kill();
        fs::remove_dir_all(self.path("data")).unwrap();
        fs::create_dir(self.path("data")).unwrap();
    }

    /// Writes a backup to a file of this host, and returns its path.
    #[track_caller]
    fn back_up(&self, name: &str) -> PathBuf {
        self.succeed(&format!("cluster backup {}", self.path(name).display()));
        self.path(name)
    }

    /// Kills the node if it is running, runs `tidings cluster restore ARGUMENTS`, and starts it again.
    #[track_caller]
    fn restore_and_start(&mut self, arguments: impl Display) {
        self.kill();
        self.succeed(&format!("cluster restore {arguments}"));
        self.start();
    }

    fn reboot_with_clock(&mut self, clock: Option<&'static str>) {
        self.clock = clock;
        self.restart();
        self.wait_until_ready();
    }

    fn restart(&mut self) {
        self.kill();
        self.start();
    }
}

#[track_caller]
fn assert_totals(hosts: &[&Host<'_>], expected: u64) {
    for host in hosts {
        wait_for_ok(&format!("{} reports totals", host.id), || host.uploaded());
        assert_converges(&format!("the totals of {}", host.id), Ok(expected), || host.uploaded());
    }
}
