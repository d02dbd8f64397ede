//! Moves the peer TTL to its setting, without losing a live peer or reviving a stopped one.
//!
//! A client keeps its interval until its next announce, so a TTL falls only once no client needs it any more. It rises by
//! a second per second, so that what has expired stays expired: the tombstone of such a peer may be gone. All nodes use the
//! longest TTL that any of them asks for, so that they agree on which records are alive.

use std::time::Duration;

use tidings_common::clock::{Now, Uptime};
use tidings_config::LiveAnnounce;

use super::Current;

/// The settings whose change leaves clients with another interval than the TTL suits.
const TIMING: [&str; 3] = ["announce.interval", "announce.peer_ttl", "emergency.interval"];
/// The most that one update raises the TTL by, in seconds. The change may be more recent than the start of a pause.
const MAX_STEP: u64 = 2;

/// Whether a node has begun to tell clients their interval.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Service {
    Starting,
    Listening,
}

/// Returns the part of the configured TTL that clients rely on, in seconds. They know only their interval, so a TTL of more
/// than two intervals promises them nothing further.
fn clients_ttl(announce: &LiveAnnounce) -> u16 {
    u32::from(announce.peer_ttl_secs()).min(2 * announce.interval_secs()) as u16
}

/// Returns the TTL that the announces under these settings need, in seconds. `in_force` is the TTL of their copies on
/// other nodes, or 0 if there are none.
pub(super) fn needed_ttl(announce: &LiveAnnounce, in_force: u16) -> u16 {
    // Another copy may lack the renewals of the last quarter of the TTL, and the next one takes an interval and its jitter.
    let of_copies = u32::from(in_force / 4) + announce.interval_secs() * 11 / 10;
    clients_ttl(announce).max(of_copies.min(in_force.into()) as u16)
}

/// All TTLs are in seconds.
#[derive(Default)]
pub(super) struct Retention {
    pub peer_ttl: u16,
    /// The TTL that suits an interval which clients may still have, although no node gives it any more; otherwise 0.
    pub former_ttl: u16,
    updated_at: Uptime,
    /// The TTL that the clients of this node rely on, and until when. A node that was cut off has served them later than
    /// the table can know.
    promise: (u16, Uptime),
}

impl Retention {
    /// Returns the TTL that this node asks of all nodes. `others` is the longest that another member asks for.
    pub(super) fn update(&mut self, current: &Current, now: Now, service: Service, others: u16) -> u16 {
        let setting = current.settings.announce.peer_ttl_secs();
        let mut ceilings = Vec::new();
        self.former_ttl = 0;
        for row in TIMING.iter().filter_map(|name| current.rows.get(*name)) {
            let elapsed = u16::try_from(now.wall_millis.saturating_sub(row.time) / 1000).unwrap_or(u16::MAX);
            ceilings.push(row.peer_ttl.saturating_add(elapsed));
            if elapsed < row.asked_ttl {
                self.former_ttl = self.former_ttl.max(row.asked_ttl);
            }
        }
        let (promised, until) = self.promise;
        if promised > setting && now.uptime < until {
            self.former_ttl = self.former_ttl.max(promised);
        } else if service == Service::Listening {
            let needed = clients_ttl(&current.settings.announce);
            self.promise = (needed, now.uptime + Duration::from_secs(needed.into()));
        }
        let asked = setting.max(self.former_ttl);

        let step = now.uptime.as_secs().saturating_sub(self.updated_at.as_secs()).min(MAX_STEP);
        let risen = self.peer_ttl.saturating_add(step as u16);
        // The table lets a node that was away catch up with the others.
        let ceiling = match (ceilings.into_iter().min(), service) {
            (Some(ceiling), _) => ceiling.max(risen),
            (None, Service::Listening) => risen,
            (None, Service::Starting) => u16::MAX,
        };
        self.peer_ttl = asked.max(others).min(ceiling);
        self.updated_at = now.uptime;
        asked
    }
}
