//! Messages to clients.
//!
//! Relayed messages are written anew from validated fields. A client closes its socket when it cannot parse a message,
//! so no other client may be able to cause that.

use std::collections::BTreeMap;

use serde::Serialize;

use super::id::Id;
use super::request::{Answer, Offer};
use crate::Counts;

/// Room for a message without its session description, in bytes.
const ENVELOPE_BYTES: usize = 320;

#[derive(Serialize)]
#[serde(tag = "action", rename = "announce")]
struct Reply {
    info_hash: Id,
    interval: u32,
    complete: u32,
    incomplete: u32,
}

#[derive(Serialize)]
#[serde(tag = "action", rename = "announce")]
struct Failure<'a> {
    info_hash: Id,
    interval: u32,
    #[serde(rename = "failure reason")]
    reason: &'a str,
}

#[derive(Serialize)]
#[serde(tag = "action", rename = "announce")]
struct Relayed<'a> {
    info_hash: Id,
    peer_id: Id,
    offer_id: Id,
    #[serde(skip_serializing_if = "Option::is_none")]
    offer: Option<Description<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    answer: Option<Description<'a>>,
}

#[derive(Serialize)]
struct Description<'a> {
    r#type: &'static str,
    sdp: &'a str,
}

#[derive(Serialize)]
#[serde(tag = "action", rename = "scrape")]
struct Scrape {
    files: BTreeMap<Id, File>,
}

#[derive(Serialize)]
struct File {
    complete: u32,
    incomplete: u32,
    downloaded: u32,
}

#[derive(Serialize)]
#[serde(tag = "action", rename = "scrape")]
struct ScrapeFailure<'a> {
    #[serde(rename = "failure reason")]
    reason: &'a str,
}

/// Returns the reply to an announce. Clients also accept it unasked, and then announce `interval` seconds later.
pub fn announce_reply(info_hash: Id, counts: &Counts, interval: u32) -> String {
    to_json(&Reply { info_hash, interval, complete: counts.seeders, incomplete: counts.leechers }, 0)
}

/// Returns the refusal of an announce. Without the `interval`, in seconds, libtorrent 2.1.1 would never announce again.
pub fn announce_failure(info_hash: Id, reason: &str, interval: u32) -> String {
    to_json(&Failure { info_hash, interval, reason }, reason.len())
}

/// Returns the message that passes on an offer of the peer `peer_id`.
pub fn relayed_offer(info_hash: Id, peer_id: Id, offer: &Offer) -> String {
    let description = Description { r#type: "offer", sdp: &offer.sdp.0 };
    let message = Relayed { info_hash, peer_id, offer_id: offer.offer_id, offer: Some(description), answer: None };
    to_json(&message, offer.sdp.0.len())
}

/// Returns the message that passes on an answer.
pub fn relayed_answer(answer: &Answer) -> String {
    let Answer { info_hash, peer_id, offer_id, ref sdp, .. } = *answer;
    let description = Description { r#type: "answer", sdp: &sdp.0 };
    to_json(&Relayed { info_hash, peer_id, offer_id, offer: None, answer: Some(description) }, sdp.0.len())
}

/// Returns the reply to a scrape.
pub fn scrape_reply(swarms: impl IntoIterator<Item = (Id, Counts)>) -> String {
    let file = |it: Counts| File { complete: it.seeders, incomplete: it.leechers, downloaded: it.completed };
    to_json(&Scrape { files: swarms.into_iter().map(|(info_hash, counts)| (info_hash, file(counts))).collect() }, 0)
}

/// Returns the refusal of a scrape.
pub fn scrape_failure(reason: &str) -> String {
    to_json(&ScrapeFailure { reason }, reason.len())
}

fn to_json(message: &impl Serialize, text_bytes: usize) -> String {
    let mut out = Vec::with_capacity(ENVELOPE_BYTES + text_bytes);
    // Neither step can fail: all keys are strings, the buffer grows, and JSON is UTF-8.
    let _ = serde_json::to_writer(&mut out, message);
    String::from_utf8(out).unwrap_or_default()
}
