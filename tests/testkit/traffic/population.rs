//! Peers that arrive, renew, complete, stop and vanish, and what a tracker must know of them.

use std::thread::sleep;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::clients::{Clients, address};
use crate::cluster::Cluster;
use crate::udp_client::{Announce, COMPLETED, STARTED, STOPPED, be32, leecher};

/// Enough client addresses to stay below `limits.max_peers_per_host`.
const HOSTS_PER_NODE: usize = 32;
const MEAN_SWARM_SIZE: usize = 20;
/// Share of the peers that are replaced in each interval. Seeders send `stopped`, and leechers vanish.
const CHURN: f64 = 0.1;
/// Share of the remaining leechers that complete in each interval.
const COMPLETIONS: f64 = 0.05;
/// A peer's port is this plus its position in its swarm.
const FIRST_PORT: u16 = 1024;
/// Seconds around its expiry in which a peer may be either present or absent.
const EXPIRY_SLACK: u32 = 10;
const TICK: Duration = Duration::from_millis(20);
const DRAIN_TIMEOUT: Duration = Duration::from_secs(15);
const AUDIT_TIMEOUT: Duration = Duration::from_secs(140);
const MAX_PRINTED_FAULTS: u64 = 10;

/// The announce schedule. Times count from the start of the fill.
#[derive(Clone, Copy)]
pub struct Schedule {
    pub peers: usize,
    /// Time over which the initial peers arrive.
    pub fill: Duration,
    pub interval: Duration,
    pub ttl: Duration,
    pub end: Duration,
}

impl Schedule {
    /// Returns how many turns peers have had by this time.
    fn turns_by(&self, time: Duration) -> usize {
        let filled = time.div_duration_f64(self.fill).min(1.0);
        ((filled + time.saturating_sub(self.fill).div_duration_f64(self.interval)) * self.peers as f64) as usize
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Role {
    Leecher,
    Seeder,
    Stopped,
}

#[derive(Clone, Copy, Debug)]
struct Peer {
    host: u8,
    role: Role,
    /// The second of the last announce that had to be replicated. Early renewals need not be.
    replicated: u32,
    /// The second of the last acknowledgement.
    acknowledged: u32,
}

/// A swarm and a position in it.
type PeerIndex = (u32, u16);

/// The result of comparing one node's copy with the acknowledged announces.
#[derive(Clone, Debug, Default)]
pub struct Audit {
    pub unread_swarms: u64,
    /// Peers that must be present.
    pub expected: u64,
    /// Peers that vanished and must be gone.
    pub expired: u64,
    pub missing: u64,
    /// Returned peers that have stopped or expired, or never existed.
    pub surplus: u64,
    /// Swarms with a wrong number of seeders.
    pub miscounted: u64,
}

impl Audit {
    pub fn faults(&self) -> u64 {
        self.unread_swarms + self.missing + self.surplus + self.miscounted
    }
}

/// What the clients have done.
#[derive(Debug)]
pub struct Activity {
    pub announces: u32,
    pub retries: u64,
    pub unacknowledged: u64,
    /// Share of the scheduled turns that were taken.
    pub progress: f64,
}

pub struct Population {
    schedule: Schedule,
    start: Instant,
    clients: Clients<PeerIndex>,
    hosts: u8,
    /// Every peer that there has been, by swarm.
    swarms: Vec<Vec<Peer>>,
    info_hashes: Vec<[u8; 20]>,
    /// The current peers, in the order of their turns.
    active: Vec<PeerIndex>,
    rng: StdRng,
}

impl Population {
    /// Creates a population whose peers each announce to one of `nodes`. Swarms span all of them.
    pub fn new(cluster: &Cluster, nodes: &[&str], schedule: Schedule, start: Instant) -> Self {
        let hosts = nodes.repeat(HOSTS_PER_NODE);
        let swarms = schedule.peers / MEAN_SWARM_SIZE;
        let mut rng = StdRng::seed_from_u64(1);
        Self {
            schedule,
            start,
            clients: Clients::new(cluster, &hosts),
            hosts: hosts.len() as u8,
            swarms: vec![Vec::new(); swarms],
            info_hashes: (0..swarms).map(|_| rng.random()).collect(),
            active: Vec::new(),
            rng,
        }
    }

    fn second(&self) -> u32 {
        self.start.elapsed().as_secs() as u32
    }

    /// Announces until the end of the schedule.
    pub fn run(&mut self) -> Activity {
        let mut turns = 0;
        let end = self.schedule.end;
        loop {
            let now = self.start.elapsed();
            while turns < self.schedule.turns_by(now.min(end)) && now < end && self.clients.has_capacity() {
                self.take_turn(turns % self.schedule.peers);
                turns += 1;
            }
            let second = self.second();
            self.clients.poll(|(swarm, at), _| self.swarms[swarm as usize][usize::from(at)].acknowledged = second);
            let unacknowledged = self.clients.in_flight() as u64;
            if now >= end && (unacknowledged == 0 || now >= end + DRAIN_TIMEOUT) {
                let progress = turns as f64 / self.schedule.turns_by(end) as f64;
                return Activity {
                    announces: self.clients.announces,
                    retries: self.clients.retries,
                    unacknowledged,
                    progress,
                };
            }
            sleep(TICK);
        }
    }

    fn take_turn(&mut self, slot: usize) {
        let Some(&index) = self.active.get(slot) else {
            let index = self.arrive();
            return self.active.push(index);
        };
        let role = self.swarms[index.0 as usize][usize::from(index.1)].role;
        if self.rng.random_bool(CHURN) {
            if role == Role::Seeder {
                self.announce(index, Role::Stopped, STOPPED);
            }
            self.active[slot] = self.arrive();
        } else if role == Role::Leecher && self.rng.random_bool(COMPLETIONS) {
            self.announce(index, Role::Seeder, COMPLETED);
        } else {
            self.announce(index, role, 0);
        }
    }

    fn arrive(&mut self) -> PeerIndex {
        // Swarm sizes range from none to about four times the mean, so that one reply lists a whole swarm.
        let swarm = (self.rng.random::<f64>().powf(0.25) * (self.swarms.len() - 1) as f64) as usize;
        let role = if self.rng.random() { Role::Seeder } else { Role::Leecher };
        let index = (swarm as u32, self.swarms[swarm].len() as u16);
        let host = self.rng.random_range(0..self.hosts);
        self.swarms[swarm].push(Peer { host, role, replicated: 0, acknowledged: 0 });
        self.announce(index, role, STARTED);
        index
    }

    fn announce(&mut self, (swarm, at): PeerIndex, role: Role, event: u32) {
        let now = self.second();
        let ttl = self.schedule.ttl.as_secs() as u32;
        let peer = &mut self.swarms[swarm as usize][usize::from(at)];
        peer.role = role;
        if event != 0 || now > peer.acknowledged + ttl / 4 + 2 {
            peer.replicated = now;
        }
        let info_hash = self.info_hashes[swarm as usize];
        let left = i64::from(role == Role::Leecher);
        self.clients.submit(peer.host, Announce { info_hash, left, event, ..leecher(FIRST_PORT + at) }, (swarm, at));
    }

    /// Reads every swarm from each of `nodes`, and compares it with the acknowledged announces.
    pub fn audit(&self, cluster: &Cluster, nodes: &[&str]) -> Vec<Audit> {
        let mut clients = Clients::new(cluster, &nodes.repeat(HOSTS_PER_NODE));
        let mut audits = vec![Audit { unread_swarms: self.swarms.len() as u64, ..Audit::default() }; nodes.len()];
        let mut reads = 0..self.swarms.len() * nodes.len();
        let start = Instant::now();
        while (!reads.is_empty() || clients.in_flight() > 0) && start.elapsed() < AUDIT_TIMEOUT {
            while clients.has_capacity()
                && let Some(read) = reads.next()
            {
                let swarm = read / nodes.len();
                let host = read % (nodes.len() * HOSTS_PER_NODE);
                let observer = Announce { info_hash: self.info_hashes[swarm], num_want: 200, ..leecher(u16::MAX) };
                clients.submit(host as u8, observer, (read % nodes.len(), swarm, self.second()));
            }
            clients.poll(|(node, swarm, sent), reply| self.compare(nodes[node], swarm, sent, reply, &mut audits[node]));
            sleep(TICK / 4);
        }
        audits
    }

    fn compare(&self, node: &str, swarm: usize, sent: u32, reply: &[u8], audit: &mut Audit) {
        let peers = &self.swarms[swarm];
        let now = self.second();
        let ttl = self.schedule.ttl.as_secs() as u32;
        let mut returned = vec![false; peers.len()];
        for [ip @ .., high, low] in reply[20..].as_chunks::<6>().0 {
            let at = usize::from(u16::from_be_bytes([*high, *low]).wrapping_sub(FIRST_PORT));
            match peers.get(at) {
                Some(peer) if address(peer.host).octets() == *ip => returned[at] = true,
                _ => audit.surplus += 1,
            }
        }
        let mut min_seeders = 0;
        let mut max_seeders = 0;
        for (peer, is_returned) in peers.iter().zip(returned) {
            let has_stopped = peer.role == Role::Stopped;
            let is_alive = !has_stopped && now + EXPIRY_SLACK < peer.replicated + ttl;
            let has_expired = !has_stopped && sent > peer.acknowledged + ttl + EXPIRY_SLACK;
            let is_missing = is_alive && !is_returned;
            let is_surplus = (has_stopped || has_expired) && is_returned;
            if (is_missing || is_surplus) && audit.missing + audit.surplus < MAX_PRINTED_FAULTS {
                println!("{node}, swarm {swarm}, second {now}: {peer:?}, returned: {is_returned}");
            }
            audit.expected += u64::from(is_alive);
            audit.expired += u64::from(has_expired);
            audit.missing += u64::from(is_missing);
            audit.surplus += u64::from(is_surplus);
            min_seeders += u32::from(peer.role == Role::Seeder && is_alive);
            max_seeders += u32::from(peer.role == Role::Seeder);
        }
        audit.miscounted += u64::from(!(min_seeders..=max_seeders).contains(&be32(&reply[16..])));
        audit.unread_swarms -= 1;
    }
}
