//! UDP request encoding and response conversion (BEP 15).

use std::borrow::Cow;

use tidings_protocol::Counts;
use tidings_protocol::udp::{ConnectionId, Options, Response, TransactionId, encode_scrape};

use crate::job::{Job, TrackerResponse};
use crate::population::Population;

/// Appends the request for `job`. `hashes` is scratch space.
pub(crate) fn encode_request(
    out: &mut Vec<u8>,
    hashes: &mut Vec<[u8; 20]>,
    population: &Population,
    (job, num_want): (&Job, i32),
    (connection_id, transaction_id): (ConnectionId, TransactionId),
) {
    if let Job::Scrape { first, count } = *job {
        hashes.clear();
        hashes.extend((first..first + u32::from(count)).map(|swarm| population.info_hash(swarm).0));
        encode_scrape(out, connection_id, transaction_id, hashes);
    } else if let Some(params) = population.params(job, num_want) {
        params.encode_udp(out, connection_id, transaction_id, Options::default());
    }
}

/// Converts any response other than a connect response. `counts` is scratch space.
pub(crate) fn convert_response<'a>(response: Response<'a>, counts: &'a mut Vec<Counts>) -> Option<TrackerResponse<'a>> {
    match response {
        Response::Announce { peers, .. } => Some(TrackerResponse::Announce(peers)),
        Response::Scrape { entries, .. } => {
            counts.clear();
            counts.extend(entries.iter());
            Some(TrackerResponse::Scrape(Cow::Borrowed(counts)))
        }
        Response::Error { message, .. } => Some(TrackerResponse::Error(String::from_utf8_lossy(message))),
        Response::Connect { .. } => None,
    }
}
