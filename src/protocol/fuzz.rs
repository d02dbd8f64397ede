//! Fuzz targets: each parses arbitrary input and asserts the parser's invariants. Any panic is a bug.
//!
//! Not part of the API. They live in this crate so that `fuzz/` can build them without the server.

use crate::query::{AnnounceQuery, ScrapeQuery};
use crate::{Family, Torrent, client, udp};

/// Valid requests round-trip, and error replies are no longer than the request.
pub fn udp_request(datagram: &[u8]) {
    let mut out = Vec::new();
    match udp::parse_request(datagram) {
        Ok(request) => {
            match request {
                udp::Request::Connect { transaction_id } => udp::encode_connect(&mut out, transaction_id),
                udp::Request::Announce(announce) => {
                    assert!(announce.options.url_data().flatten().count() <= datagram.len());
                    udp::encode_announce(&mut out, &announce, &[0; 20]);
                }
                udp::Request::Scrape { connection_id, transaction_id, info_hashes } => {
                    udp::encode_scrape(&mut out, connection_id, transaction_id, info_hashes);
                }
            }
            assert_eq!(udp::parse_request(&out), Ok(request));
        }
        Err(udp::ParseError::Sendable { transaction_id, reason, .. }) => {
            udp::write_error(&mut out, transaction_id, reason.message(), usize::MAX);
            assert!(out.len() <= datagram.len());
        }
        Err(udp::ParseError::Unsendable(_)) => {}
    }
}

/// Every byte of a valid response is accounted for.
pub fn udp_response(datagram: &[u8]) {
    for family in [Family::V4, Family::V6] {
        match udp::parse_response(datagram, family) {
            Ok(udp::Response::Announce { peers, .. }) => {
                assert_eq!(20 + peers.iter().count() * family.stride(), datagram.len());
            }
            Ok(udp::Response::Scrape { entries, .. }) => assert_eq!(8 + entries.iter().count() * 12, datagram.len()),
            Ok(udp::Response::Connect { .. } | udp::Response::Error { .. }) | Err(_) => {}
        }
    }
}

/// An announce is refused only for its info hash, and scrapes respect the hash limit.
pub fn http_query(query: &[u8]) {
    assert!(AnnounceQuery::parse(&[query, b"&info_hash=aaaaaaaaaaaaaaaaaaaa"].concat()).is_ok());
    // It may fail, but must not panic.
    let _ = AnnounceQuery::parse(query);
    if let Ok(scrape) = ScrapeQuery::parse(query, 3) {
        assert!(scrape.info_hashes.len() <= 3);
    }
}

/// The readers of torrents and of HTTP responses may fail, but must not panic.
pub fn bencode(input: &[u8]) {
    let _ = Torrent::decode(input).or(Torrent::parse(&String::from_utf8_lossy(input)));
    let _ = client::read_announce(input);
    let _ = client::read_scrape(input);
}
