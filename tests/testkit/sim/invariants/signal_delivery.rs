//! Signal delivery: whatever fails, a WebTorrent offer reaches at most one other peer of its torrent, and its answer
//! reaches only the peer that made the offer, at most once.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::sim::World;
use crate::sim::webtorrent::browsers::Role;
use crate::websocket_client::{announce, id};

pub const NAME: &str = "signal delivery";

/// All offers of a run, by their ids.
#[derive(Default)]
pub struct Signals(BTreeMap<String, Offer>);

#[derive(Debug)]
struct Offer {
    info_hash: String,
    from: String,
    progress: Progress,
}

#[derive(Debug, PartialEq)]
enum Progress {
    Sent,
    DeliveredTo(String),
    Answered,
}

impl Signals {
    /// Returns an announce whose offers have ids that are unique in the run.
    pub fn announce(&mut self, torrent: &str, peer: &str, role: Role, offers: usize) -> Value {
        let mut message = announce(torrent, peer, u64::from(role == Role::Leecher), offers);
        for at in 0..offers {
            let offer_id = id(&self.0.len().to_string());
            message["offers"][at]["offer_id"] = offer_id.as_str().into();
            self.0.insert(offer_id, Offer { info_hash: id(torrent), from: id(peer), progress: Progress::Sent });
        }
        message
    }

    /// Checks an offer that `peer` has received. It has announced the info hashes `announced`.
    pub fn check_offer(&mut self, world: &World, message: &Value, peer: &str, announced: &BTreeSet<String>) {
        world.checked(NAME);
        match self.find(message) {
            Some(offer)
                if message["peer_id"] == offer.from
                    && offer.from != id(peer)
                    && announced.contains(&offer.info_hash)
                    && offer.progress == Progress::Sent =>
            {
                offer.progress = Progress::DeliveredTo(id(peer));
            }
            offer => world.violated(NAME, format!("{peer} has got {message} for {offer:?}")),
        }
    }

    /// Checks an answer that `peer` has received.
    pub fn check_answer(&mut self, world: &World, message: &Value, peer: &str) {
        world.checked(NAME);
        let answerer = message["peer_id"].as_str().unwrap_or_default();
        match self.find(message) {
            Some(offer) if offer.from == id(peer) && offer.progress == Progress::DeliveredTo(answerer.into()) => {
                offer.progress = Progress::Answered;
            }
            offer => world.violated(NAME, format!("{peer} has got {message} for {offer:?}")),
        }
    }

    fn find(&mut self, message: &Value) -> Option<&mut Offer> {
        self.0.get_mut(message["offer_id"].as_str()?).filter(|offer| message["info_hash"] == offer.info_hash)
    }
}
