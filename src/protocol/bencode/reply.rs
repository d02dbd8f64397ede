//! Bodies of HTTP announce and scrape responses. Keys are written in sorted order, which clients require.

use std::io::Write as _;
use std::net::IpAddr;

use super::{write_bytes, write_int};
use crate::udp::Peers;
use crate::{Counts, Family, InfoHash, PeerList, TrackerMessage};

/// Maximum length of a formatted IP address: eight groups of four digits and seven colons.
const MAX_IP_TEXT_LEN: usize = 8 * 4 + 7;
/// Room for the fields of a typical announce reply, without its peers.
const TYPICAL_FIELDS_LEN: usize = 192;

/// The fields of an HTTP announce response.
#[derive(Clone, Copy, Debug)]
pub struct AnnounceReply<'a> {
    /// The swarm after the announce.
    pub counts: Counts,
    /// Seconds until the next regular announce.
    pub interval: u32,
    /// Minimum time between announces, in seconds.
    pub min_interval: u32,
    /// The client's address as the tracker sees it (BEP 24).
    pub external_ip: Option<IpAddr>,
    /// The peers selected for the client.
    pub peers: &'a PeerList,
    /// Further peers in compact form, of the other family than `peers` (BEP 7).
    pub other_peers: &'a [u8],
    /// Peers as one string (BEP 23, BEP 7) instead of a list of dictionaries.
    pub compact: bool,
    /// A value for the client to send back as `trackerid` (BEP 3).
    pub tracker_id: Option<&'a str>,
    /// A non-fatal `warning message` for the user.
    pub warning: Option<TrackerMessage>,
    /// The reply may be out of date, which is marked by the key `tracker stale`.
    pub stale: bool,
}

/// Appends the reply to an announce.
///
/// Non-compact peers have `ip` and `port` but no `peer id`, which the tracker does not store. `peers` is always
/// present, even if all peers are in `peers6`, because clients reject a reply without it.
pub fn write_announce(out: &mut Vec<u8>, reply: &AnnounceReply<'_>) {
    out.reserve(TYPICAL_FIELDS_LEN + reply.peers.compact.len() + reply.other_peers.len());
    out.extend_from_slice(b"d8:complete");
    write_int(out, reply.counts.seeders);
    out.extend_from_slice(b"10:downloaded");
    write_int(out, reply.counts.completed);
    if let Some(ip) = reply.external_ip {
        out.extend_from_slice(b"11:external ip");
        match ip.to_canonical() {
            IpAddr::V4(ip) => write_bytes(out, &ip.octets()),
            IpAddr::V6(ip) => write_bytes(out, &ip.octets()),
        }
    }
    out.extend_from_slice(b"10:incomplete");
    write_int(out, reply.counts.leechers);
    out.extend_from_slice(b"8:interval");
    write_int(out, reply.interval);
    out.extend_from_slice(b"12:min interval");
    write_int(out, reply.min_interval);
    out.extend_from_slice(b"5:peers");
    let (ipv4, ipv6) = match reply.peers.family {
        Family::V4 => (&reply.peers.compact[..], reply.other_peers),
        Family::V6 => (reply.other_peers, &reply.peers.compact[..]),
    };
    if reply.compact {
        write_bytes(out, ipv4);
        if reply.peers.family == Family::V6 || !ipv6.is_empty() {
            out.extend_from_slice(b"6:peers6");
            write_bytes(out, ipv6);
        }
    } else {
        write_peer_dictionaries(out, reply);
    }
    if let Some(id) = reply.tracker_id {
        out.extend_from_slice(b"10:tracker id");
        write_bytes(out, id.as_bytes());
    }
    if reply.stale {
        out.extend_from_slice(b"13:tracker stalei1e");
    }
    if let Some(warning) = reply.warning {
        out.extend_from_slice(b"15:warning message");
        write_bytes(out, warning.text().as_bytes());
    }
    out.push(b'e');
}

fn write_peer_dictionaries(out: &mut Vec<u8>, reply: &AnnounceReply<'_>) {
    out.push(b'l');
    write_peer_entries(out, reply.peers.family, &reply.peers.compact);
    write_peer_entries(out, reply.peers.family.other(), reply.other_peers);
    out.push(b'e');
}

/// Appends a dictionary for each of the `compact` peers.
fn write_peer_entries(out: &mut Vec<u8>, family: Family, compact: &[u8]) {
    let Some(peers) = Peers::from_compact(family, compact) else { return };
    for peer in peers.iter() {
        let mut text = [0; MAX_IP_TEXT_LEN];
        let mut rest = &mut text[..];
        // Cannot fail, as every address fits.
        let _ = write!(rest, "{}", peer.ip());
        let len = MAX_IP_TEXT_LEN - rest.len();
        out.extend_from_slice(b"d2:ip");
        write_bytes(out, &text[..len]);
        out.extend_from_slice(b"4:port");
        write_int(out, peer.port().into());
        out.push(b'e');
    }
}

/// Appends the reply to a request that has failed. Send it in an HTTP response with status 200, since many clients
/// ignore the body of any other.
///
/// `retry_in` is in seconds. The key `retry in` (BEP 31) is in minutes, so it is rounded up, to at least one.
pub fn write_failure(out: &mut Vec<u8>, reason: TrackerMessage, retry_in: Option<u32>) {
    out.extend_from_slice(b"d14:failure reason");
    write_bytes(out, reason.text().as_bytes());
    if let Some(seconds) = retry_in {
        // libtorrent ignores `retry in`, and waits 30 minutes unless there is an interval.
        out.extend_from_slice(b"8:interval");
        write_int(out, seconds.max(1));
        out.extend_from_slice(b"8:retry in");
        write_int(out, seconds.div_ceil(60).max(1));
    }
    out.push(b'e');
}

/// Appends a scrape reply (BEP 48). Sorts and deduplicates `swarms`, because the reply is a dictionary.
pub fn write_scrape(out: &mut Vec<u8>, swarms: &mut Vec<(InfoHash, Counts)>) {
    swarms.sort_unstable_by_key(|&(info_hash, _)| info_hash);
    swarms.dedup_by_key(|&mut (info_hash, _)| info_hash);
    write_scrape_begin(out);
    for (info_hash, counts) in swarms {
        write_scrape_entry(out, info_hash, counts);
    }
    write_scrape_end(out);
}

/// Appends the prefix of a streamed scrape reply.
pub fn write_scrape_begin(out: &mut Vec<u8>) {
    out.extend_from_slice(b"d5:filesd");
}

/// Appends one swarm to a streamed scrape reply. Must be called in ascending info hash order.
pub fn write_scrape_entry(out: &mut Vec<u8>, info_hash: &InfoHash, counts: &Counts) {
    write_bytes(out, &info_hash.0);
    out.extend_from_slice(b"d8:complete");
    write_int(out, counts.seeders);
    out.extend_from_slice(b"10:downloaded");
    write_int(out, counts.completed);
    out.extend_from_slice(b"11:downloaders");
    write_int(out, counts.leechers.saturating_sub(counts.partial_seeds));
    out.extend_from_slice(b"10:incomplete");
    write_int(out, counts.leechers);
    out.push(b'e');
}

/// Appends the suffix of a streamed scrape reply.
pub fn write_scrape_end(out: &mut Vec<u8>) {
    out.extend_from_slice(b"ee");
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use torrust_bencode::{BRefAccess, RefKind};

    use super::super::{get, parse};
    use super::*;

    const COUNTS: Counts = Counts { seeders: 3, leechers: 5, partial_seeds: 2, completed: 7 };

    fn announce(peers: &PeerList, compact: bool) -> Vec<u8> {
        let mut out = Vec::new();
        let external_ip = None;
        let warning = None;
        let reply = AnnounceReply {
            tracker_id: None,
            counts: COUNTS,
            interval: 1800,
            min_interval: 900,
            external_ip,
            peers,
            other_peers: &[],
            compact,
            warning,
            stale: false,
        };
        write_announce(&mut out, &reply);
        out
    }

    fn v4() -> PeerList {
        PeerList { family: Family::V4, compact: b"\xc0\x00\x02\x01\x1a\xe1\x7f\x00\x00\x01\x00\x50".to_vec() }
    }

    fn v6() -> PeerList {
        let compact = b"\x20\x01\x0d\xb8\0\0\0\0\0\0\0\0\0\0\0\x01\x1a\xe1".to_vec();
        PeerList { family: Family::V6, compact }
    }

    #[test]
    fn writes_compact_ipv4_peers() {
        let golden = b"d8:completei3e10:downloadedi7e10:incompletei5e8:intervali1800e12:min intervali900e\
            5:peers12:\xc0\x00\x02\x01\x1a\xe1\x7f\x00\x00\x01\x00\x50e";
        assert_eq!(announce(&v4(), true), golden);
    }

    #[test]
    fn trap_35_ipv6_reply_includes_empty_peers() {
        let golden = b"d8:completei3e10:downloadedi7e10:incompletei5e8:intervali1800e12:min intervali900e\
            5:peers0:6:peers618:\x20\x01\x0d\xb8\0\0\0\0\0\0\0\0\0\0\0\x01\x1a\xe1e";
        assert_eq!(announce(&v6(), true), golden);
    }

    #[test]
    fn trap_29_writes_non_compact_peers() {
        let reply = announce(&v4(), false);
        let end = b"5:peersld2:ip9:192.0.2.14:porti6881eed2:ip9:127.0.0.14:porti80eeee";
        assert!(reply.ends_with(end), "{}", reply.escape_ascii());
        assert!(announce(&v6(), false).ends_with(b"5:peersld2:ip11:2001:db8::14:porti6881eeee"));
        let none = PeerList { family: Family::V6, compact: Vec::new() };
        assert!(announce(&none, false).ends_with(b"5:peerslee"));
    }

    #[test]
    fn external_ip_is_canonical_raw_bytes() {
        let peers = v4();
        let reply = |ip: &str| {
            let mut out = Vec::new();
            let external_ip = Some(ip.parse().unwrap());
            let compact = true;
            let warning = Some(TrackerMessage::Pending);
            write_announce(
                &mut out,
                &AnnounceReply {
                    tracker_id: None,
                    counts: COUNTS,
                    interval: 1,
                    min_interval: 1,
                    external_ip,
                    peers: &peers,
                    other_peers: &[],
                    compact,
                    warning,
                    stale: false,
                },
            );
            let value = parse(&out).unwrap();
            assert_eq!(get(&value, "warning message").unwrap().str(), Some("this torrent is awaiting moderation"));
            get(&value, "external ip").unwrap().bytes().unwrap().to_vec()
        };
        assert_eq!(reply("192.0.2.1"), [192, 0, 2, 1]);
        assert_eq!(reply("::ffff:192.0.2.1"), [192, 0, 2, 1]);
        assert_eq!(reply("::1"), [0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1]);
    }

    #[test]
    fn trap_28_failures_and_bep_31_retry_in_minutes() {
        let failure = |retry_in| {
            let mut out = Vec::new();
            write_failure(&mut out, TrackerMessage::NoHash, retry_in);
            out
        };
        assert_eq!(failure(None), b"d14:failure reason7:no hashe");
        assert_eq!(failure(Some(900)), b"d14:failure reason7:no hash8:intervali900e8:retry ini15ee");
    }

    #[test]
    fn scrape_matches_golden_bytes() {
        let mut out = Vec::new();
        write_scrape(&mut out, &mut vec![(InfoHash(*b"aaaaaaaaaaaaaaaaaaaa"), COUNTS)]);
        let golden =
            b"d5:filesd20:aaaaaaaaaaaaaaaaaaaad8:completei3e10:downloadedi7e11:downloadersi3e10:incompletei5eeee";
        assert_eq!(out, golden);
        out.clear();
        write_scrape(&mut out, &mut Vec::new());
        assert_eq!(out, b"d5:filesdee");
    }

    fn counts() -> impl Strategy<Value = Counts> {
        any::<[u32; 4]>().prop_map(|[seeders, leechers, partial_seeds, completed]| Counts {
            seeders,
            leechers,
            partial_seeds,
            completed,
        })
    }

    proptest! {
        #![proptest_config(crate::proptest_config())]

        #[test]
        fn trap_35_scrape_is_sorted_and_deduplicated(
            swarms in prop::collection::vec((prop::array::uniform20(0u8..2), counts()), 0..20),
        ) {
            let mut out = Vec::new();
            write_scrape(&mut out, &mut swarms.iter().map(|&(hash, counts)| (InfoHash(hash), counts)).collect());
            let reply = parse(&out).unwrap();
            let files = get(&reply, "files").unwrap().dict().unwrap().to_list();
            for (hash, _) in &swarms {
                prop_assert_eq!(files.iter().filter(|(key, _)| **key == hash).count(), 1);
            }
            prop_assert!(files.len() <= swarms.len());
        }

        #[test]
        fn trap_35_announces_are_strictly_valid(
            counts in counts(), interval: u32, v6: bool, compact: bool, ip: Option<std::net::IpAddr>,
            tracker_id: Option<String>, warning in prop::option::of(prop::sample::select(TrackerMessage::ALL)),
            peers in prop::collection::vec(any::<[u8; 18]>(), 0..9),
        ) {
            let (family, bytes) = match v6 {
                true => (Family::V6, peers.concat()),
                false => (Family::V4, peers.iter().flat_map(|peer| &peer[..6]).copied().collect()),
            };
            let list = PeerList { family, compact: bytes };
            let reply = AnnounceReply {
                other_peers: &[],
                counts, interval, min_interval: interval, external_ip: ip, peers: &list, compact,
                tracker_id: tracker_id.as_deref(),
                warning,
                stale: false,
            };
            let mut out = Vec::new();
            write_announce(&mut out, &reply);
            let value = parse(&out).unwrap();
            prop_assert_eq!(get(&value, "complete").unwrap().int(), Some(counts.seeders.into()));
            match get(&value, "peers").unwrap().kind() {
                RefKind::List(entries) => prop_assert_eq!((entries.len(), compact), (peers.len(), false)),
                RefKind::Bytes(bytes) if v6 => {
                    prop_assert!(bytes.is_empty() && compact);
                    prop_assert_eq!(get(&value, "peers6").unwrap().bytes(), Some(&list.compact[..]));
                }
                RefKind::Bytes(bytes) => prop_assert_eq!((bytes, compact), (&list.compact[..], true)),
                _ => panic!("peers is neither a list nor a string"),
            }
        }
    }
}
