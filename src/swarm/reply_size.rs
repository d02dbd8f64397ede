//! Sizes a public reply by what the client can use.
//!
//! Peer lists are most of a tracker's traffic, and libtorrent asks for 200 peers even as an idle seeder.

use tidings_protocol::Counts;

use crate::stamp::Role;

/// Enough to find a peer 199 times in 200, even if nine tenths cannot be reached.
const TO_FIND_A_PEER: usize = 50;
/// Leechers also get this uploader from the tracker, and connect to it themselves unless it is behind NAT.
const TO_KEEP_UPLOADING: usize = 20;
/// An uploader has no use for others, but rqbit announces a magnet link with `left=0` and no event (trap 25).
const FELLOW_UPLOADERS: usize = 10;

/// Returns the most peers that a client with `role` gets from a swarm with `counts`, however many it asks for.
///
/// `is_follow_up` holds for every announce but `started`.
///
/// A seeder behind NAT serves only the leechers that it is told of. The fewer seeders share that work, the more each gets.
pub(crate) fn reply_size(role: Role, is_follow_up: bool, counts: Counts) -> usize {
    let downloaders = (counts.leechers - counts.partial_seeds) as usize;
    let per_seeder = (downloaders / counts.seeders.max(1) as usize).max(1);
    match (role, is_follow_up) {
        (Role::Leecher, false) => usize::MAX,
        (Role::Leecher, true) => TO_FIND_A_PEER,
        // This may be a download from a magnet link.
        (_, false) => TO_FIND_A_PEER * per_seeder,
        (_, true) => (TO_KEEP_UPLOADING * per_seeder).min(downloaders + FELLOW_UPLOADERS),
    }
}
