//! Requests, peer states and tracker responses, independent of the transport.

use std::borrow::Cow;

use tidings_protocol::udp::Peers;
use tidings_protocol::{Counts, Event};

/// The last state of a peer that the tracker acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum PeerState {
    /// Not announced, or stopped.
    Absent,
    /// Present, `left` above zero.
    Leecher,
    /// Present, `left` zero.
    Seeder,
}

/// One request to send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Job {
    /// An announce. The peer enters state `next` once it is acknowledged.
    Announce { peer: u32, event: Event, next: PeerState },
    /// A scrape of `count` consecutive swarms.
    Scrape { first: u32, count: u8 },
    /// An announce by the observer, an extra peer that joins a swarm to list its members and then leaves.
    Observe { swarm: u32, leave: bool },
}

/// A well-formed response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TrackerResponse<'a> {
    /// Peers of the address family that the request was sent over.
    Announce(Peers<'a>),
    /// Counts in request order.
    Scrape(Cow<'a, [Counts]>),
    /// The tracker's failure reason.
    Error(Cow<'a, str>),
}

impl TrackerResponse<'_> {
    /// Checks that the response matches `job`. The error describes the mismatch for the report.
    pub(crate) fn check(&self, job: &Job, num_want: i32) -> Result<(), String> {
        match (self, job) {
            (Self::Error(_), _) => Ok(()),
            (Self::Announce(peers), Job::Announce { .. }) => match usize::try_from(num_want) {
                Ok(wanted) if wanted > 0 && peers.len() > wanted => {
                    Err(format!("{} peers, but at most {wanted} were requested", peers.len()))
                }
                _ => Ok(()),
            },
            (Self::Announce(_), Job::Observe { .. }) => Ok(()),
            (Self::Scrape(counts), Job::Scrape { count, .. }) if counts.len() == usize::from(*count) => Ok(()),
            (Self::Scrape(counts), Job::Scrape { count, .. }) => {
                Err(format!("scrape of {count} swarms returned {} entries", counts.len()))
            }
            (Self::Announce(_), Job::Scrape { .. }) => Err("announce response to a scrape request".into()),
            (Self::Scrape(_), _) => Err("scrape response to an announce request".into()),
        }
    }
}
