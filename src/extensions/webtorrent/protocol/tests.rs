use serde_json::{Value, json};
use tidings_protocol::{Counts, Event, TrackerMessage};

use super::*;

/// Has a control character, a quote, and characters of two bytes.
const HASH: &str = "\u{0}\"\u{80}\u{ff}aaaaaaaaaaaaaaaa";
const PEER: &str = "-WW0300-123456789012";

fn hash() -> Id {
    Id(*b"\x00\"\x80\xffaaaaaaaaaaaaaaaa")
}

/// Parses a minimal announce with these further fields.
fn parse(fields: Value) -> Result<Request, ParseError> {
    let mut message = json!({"action": "announce", "info_hash": HASH, "peer_id": PEER});
    message.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    parse_request(&message.to_string())
}

fn announce(fields: Value) -> Announce {
    match parse(fields) {
        Ok(Request::Announce(announce)) => announce,
        other => panic!("{other:?}"),
    }
}

fn offers(count: usize, sdp: Value) -> Value {
    vec![json!({"offer_id": PEER, "offer": {"type": "offer", "sdp": sdp}}); count].into()
}

fn value(text: &str) -> Value {
    serde_json::from_str(text).unwrap()
}

#[test]
fn only_a_left_of_zero_is_a_seeder() {
    for (left, seeder) in [(json!(0), true), (json!(null), false), (json!(16384), false), (json!(1e21), false)] {
        assert_eq!(announce(json!({"left": left})).seeder, seeder, "{left}");
    }
    let minimal = announce(json!({}));
    assert_eq!((minimal.info_hash, minimal.seeder, minimal.event), (hash(), false, Event::None));
}

#[test]
fn unknown_events_and_fields_are_ignored() {
    for event in [json!("update"), json!(""), json!(null)] {
        assert_eq!(announce(json!({"event": event, "corrupt": 0, "key": "AB", "offers": null})).event, Event::None);
    }
}

#[test]
fn offers_are_bounded() {
    let count = |fields| announce(fields).offers.len();
    assert_eq!(count(json!({"numwant": 50, "offers": offers(5, json!("v=0"))})), 5);
    assert_eq!(count(json!({"offers": offers(100, json!("v=0"))})), MAX_OFFERS);
    assert_eq!(count(json!({"event": "stopped", "offers": offers(5, json!("v=0"))})), 0);
    assert_eq!(count(json!({"offers": offers(1, json!("a".repeat(MAX_SDP_BYTES)))})), 1);
}

#[test]
fn invalid_announce_names_its_cause_and_torrent() {
    for (fields, cause) in [
        (json!({"peer_id": &PEER[1..]}), "20 characters"),
        (json!({"peer_id": format!("{PEER}a")}), "20 characters"),
        (json!({"peer_id": "\u{100}".repeat(20)}), "20 characters"),
        (json!({"peer_id": null}), "peer_id"),
        (json!({"offers": offers(1, json!(7))}), "types"),
        (json!({"offers": offers(1, json!("a".repeat(MAX_SDP_BYTES + 1)))}), &format!("at most {MAX_SDP_BYTES} bytes")),
        (json!({"answer": {"sdp": "v=0"}, "offer_id": PEER}), "to_peer_id"),
    ] {
        let error = parse(fields).unwrap_err();
        assert!(error.to_string().contains(cause), "{error}");
        assert_eq!(error.info_hash, Some(hash()));
    }
    for fields in [json!({"info_hash": "short"}), json!({"info_hash": [HASH]}), json!({"action": "connect"})] {
        assert_eq!(parse(fields).unwrap_err().info_hash, None);
    }
}

#[test]
fn scrape_has_one_many_or_no_torrents() {
    for (info_hash, count) in [(json!(HASH), 1), (json!([HASH, HASH]), 2), (json!(null), 0)] {
        let request = parse(json!({"action": "scrape", "info_hash": info_hash})).unwrap();
        assert_eq!(request, Request::Scrape(vec![hash(); count]));
    }
    let counts = Counts { seeders: 1, leechers: 2, completed: 3, ..Counts::default() };
    let expected = json!({"action": "scrape", "files": {HASH: {"complete": 1, "incomplete": 2, "downloaded": 3}}});
    assert_eq!(value(&scrape_reply([(hash(), counts)])), expected);
}

#[test]
fn replies_have_an_interval_and_relayed_messages_have_none() {
    let reply = json!({"action": "announce", "info_hash": HASH, "interval": 60, "complete": 0, "incomplete": 0});
    assert_eq!(value(&announce_reply(hash(), &Counts::default(), 60)), reply);
    let failure = json!({"action": "announce", "info_hash": HASH, "interval": 60, "failure reason": "no hash"});
    assert_eq!(value(&announce_failure(hash(), TrackerMessage::NoHash, 60)), failure);

    let relayed = |kind: &str| {
        let description = json!({"type": kind, "sdp": "v=0\r\n"});
        json!({"action": "announce", "info_hash": HASH, "peer_id": PEER, "offer_id": PEER, kind: description})
    };
    let offered = announce(json!({"offers": offers(1, json!("v=0\r\n"))}));
    let Offer { offer_id, sdp } = &offered.offers[0];
    let text = Relayed { info_hash: hash(), peer_id: offered.peer_id, offer_id: *offer_id, sdp: &sdp.0 }.offer();
    assert_eq!(value(&text), relayed("offer"));
    let answered = parse(json!({"answer": {"sdp": "v=0\r\n"}, "offer_id": PEER, "to_peer_id": HASH}));
    let Ok(Request::Answer(answer)) = answered else { panic!("{answered:?}") };
    let Answer { info_hash, peer_id, offer_id, sdp, .. } = answer;
    let text = Relayed { info_hash, peer_id, offer_id, sdp: &sdp.0 }.answer();
    assert_eq!(value(&text), relayed("answer"));
}
