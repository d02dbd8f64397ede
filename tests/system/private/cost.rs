//! CPU time and memory of private HTTP announces, relative to public ones with the same requests.

use std::cell::Cell;
use std::fs;
use std::net::SocketAddr;
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use futures_util::future::join_all;
use tidings_protocol::client::parse_head;
use tidings_testkit::comparison::pin_to_core;
use tidings_testkit::figures::{Figures, cores};
use tidings_testkit::network::Network;
use tidings_testkit::wait::wait_until;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::{Site, block_on, passkey, target, text_field};

const PEERS_PER_TORRENT: u64 = 5;
const CONNECTIONS: usize = 512;
const ROUNDS: u64 = 2;

struct Subject {
    site: Site,
    is_private: bool,
    nodes: Vec<&'static str>,
    /// Announces so far. They visit the peers in a scattered order, again and again.
    sent: Cell<u64>,
    shed: Cell<u64>,
}

fn users() -> u64 {
    100_000
}

fn peers() -> u64 {
    5_000_000
}

impl Subject {
    fn start(is_private: bool) -> Self {
        let settings = [
            &format!("private.enabled={is_private}"),
            "announce.trusted_proxies=['127.0.0.0/8']",
            "announce.threads=1",
        ];
        let mut it = Self {
            site: Site::start(Network::loopback(), &[], &settings),
            is_private,
            nodes: Vec::new(),
            sent: Cell::new(0),
            shed: Cell::new(0),
        };
        it.add_node("eu-1");
        if is_private {
            it.site.populate("eu-1", users() as u32, (peers() / PEERS_PER_TORRENT) as u32);
        }
        it
    }

    fn add_node(&mut self, node: &'static str) {
        self.site.launch(node, &[]);
        self.site.wait_ready();
        wait_until("the accounts are copied", || {
            self.nodes.is_empty() || !self.is_private || self.site.try_run(node, "user show 1", "").is_ok()
        });
        self.nodes.push(node);
        if let Some(core) = cores()[0] {
            let pin = ["-a", "-p", "-c", &core.to_string(), &self.site.pid(node).to_string()];
            assert!(Command::new("taskset").args(pin).output().unwrap().status.success());
        }
    }

    fn request(&self, number: u64, keep_alive: bool) -> String {
        let (peer, visit) = (number % peers() * 2_654_435_761 % peers(), number / peers());
        let (user, torrent) = (1 + peer * 7919 % users(), 1 + peer / PEERS_PER_TORRENT);
        let rest = format!("&uploaded={}&left={}", visit * 123_456_789, peer % 2);
        let target = target(&passkey(user as u32), torrent as u32, &rest);
        let target = if self.is_private {
            target
        } else {
            target.replace("/announce/", "/announce?key=").replace("?info", "&info")
        };
        let ([_, a, b, c], connection) = ((user as u32).to_be_bytes(), if keep_alive { "keep-alive" } else { "close" });
        format!(
            "GET {target} HTTP/1.1\r\nhost: t\r\nconnection: {connection}\r\nx-forwarded-for: 11.{a}.{b}.{c}\r\n\r\n"
        )
    }

    async fn announce_until(&self, addr: SocketAddr, end: u64, keep_alive: bool) {
        let (mut open, mut reply, mut retry) = (None, Vec::new(), None);
        while retry.is_some() || self.sent.get() < end {
            let next = || self.request(self.sent.replace(self.sent.get() + 1), keep_alive);
            let request = retry.take().unwrap_or_else(next);
            let mut stream = match open.take() {
                Some(stream) => stream,
                None => TcpStream::connect(addr).await.unwrap(),
            };
            stream.write_all(request.as_bytes()).await.unwrap();
            reply.clear();
            while parse_head(&reply).unwrap().and_then(|head| head.total).is_none_or(|total| reply.len() < total) {
                reply.reserve(1024);
                assert!(stream.read_buf(&mut reply).await.unwrap() > 0);
            }
            open = keep_alive.then_some(stream);
            // The load saturates the node, which sheds requests if it is also kept off its core.
            if (5..=10).any(|minutes| reply.ends_with(format!("8:retry ini{minutes}ee").as_bytes())) {
                self.shed.set(self.shed.get() + 1);
                retry = Some(request);
                continue;
            }
            let is_recorded = text_field(&reply, "tracker id").is_some();
            assert!(
                reply.ends_with(b"e")
                    && text_field(&reply, "failure reason").is_none()
                    && is_recorded == self.is_private,
                "{}",
                reply.escape_ascii()
            );
        }
    }

    fn load(&self, announces: u64, keep_alive: bool) {
        let (addr, end) = (self.site.announce("eu-1"), self.sent.get() + announces);
        block_on(join_all((0..CONNECTIONS).map(|_| self.announce_until(addr, end, keep_alive))));
    }

    /// Returns the CPU seconds of all threads of all nodes, once a running checkpoint has ended.
    fn cpu_seconds(&self) -> f64 {
        let total = || {
            self.nodes
                .iter()
                .map(|node| self.site.process(node).stat().unwrap())
                .map(|it| it.utime + it.stime)
                .sum::<u64>()
        };
        loop {
            let before = total();
            sleep(Duration::from_millis(1500));
            if total() - before < 40 {
                return total() as f64 / procfs::ticks_per_second() as f64;
            }
        }
    }
}

/// Returns the CPU microseconds per public and per private announce. Each measurement spans whole checkpoints.
fn compare(subjects: &[Subject; 2], keep_alive: bool) -> [f64; 2] {
    let (before, announces) = (subjects.each_ref().map(Subject::cpu_seconds), 520_000);
    for subject in (0..ROUNDS).flat_map(|_| subjects) {
        subject.load(announces / ROUNDS, keep_alive);
    }
    [0, 1].map(|at| (subjects[at].cpu_seconds() - before[at]) * 1e6 / announces as f64)
}

#[test]
#[ignore = "acceptance"]
fn private_announce_costs_at_most_twice_a_public_one() {
    let (mut subjects, mut figures) = ([false, true].map(Subject::start), Figures::default());
    pin_to_core(cores()[1]);
    subjects.iter().for_each(|subject| subject.load(peers(), true));
    for has_replica in [false, true] {
        let name = if has_replica { "two nodes" } else { "one node" };
        for (keep_alive, kind) in [(true, "keep-alive"), (false, "a connection each")] {
            let [public, private] = compare(&subjects, keep_alive);
            let (label, value) = (
                format!("{name}, {kind}: CPU per announce"),
                format!("{:.2} × ({private:.1} µs against {public:.1} µs)", private / public),
            );
            if has_replica {
                figures.note(&label, value)
            } else {
                figures.timing(&label, value, "≤ 2 ×", private <= 2.0 * public)
            }
        }
        let shed = subjects.each_ref().map(|it| it.shed.take());
        figures.note(&format!("{name}: public and private requests shed and repeated"), format!("{shed:?}"));
        let site = &subjects[1].site;
        let peak = subjects[1].nodes.iter().map(|node| site.peak_memory(node) / peers()).max().unwrap();
        figures.timing(&format!("{name}: peak memory per peer and node"), format!("{peak} B"), "≤ 300 B", peak <= 300);
        let file = |name| fs::metadata(site.dir.path().join("eu-1").join(name)).unwrap().len() / peers();
        figures.note(
            &format!("{name}: checkpoint and journal files per peer"),
            format!("{} B, {} B", file("accounts.redb"), file("journal.redb")),
        );
        for subject in &mut subjects {
            assert_eq!(subject.site.metrics("eu-1").records() as u64, peers());
            if !has_replica {
                subject.add_node("eu-2");
            }
        }
    }
    figures.assert_passed();
}
