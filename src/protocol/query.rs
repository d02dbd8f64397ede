//! Query strings of HTTP announces and scrapes (BEP 3, 7, 21, 23, 48).
//!
//! Info hashes are binary, so queries are parsed as bytes, without UTF-8 validation.
//!
//! ```
//! use tidings_protocol::query::{AnnounceQuery, QueryError, ScrapeQuery};
//!
//! let announce = AnnounceQuery::parse(b"info_hash=%FFaaaaaaaaaaaaaaaaaaa&port=6881&left=0")?;
//! assert_eq!((announce.info_hash.0[0], announce.port, announce.seeder), (0xff, 6881, true));
//!
//! let scrape = ScrapeQuery::parse(b"info_hash=%FFaaaaaaaaaaaaaaaaaaa", 74)?;
//! assert_eq!(scrape.info_hashes, [announce.info_hash]);
//! # Ok::<(), QueryError>(())
//! ```

use std::borrow::Cow;
use std::hint::select_unpredictable;

use memchr::{memchr, memchr2};
use percent_encoding::percent_decode;

use crate::{Event, Habit, InfoHash, TrackerMessage, client_hash};

/// An announce over HTTP. Addresses that a client claims to have (`ip`, `ipv4`, `ipv6`) are ignored: trusting them
/// would let clients direct peers at a victim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AnnounceQuery {
    /// The torrent being announced.
    pub info_hash: InfoHash,
    /// The port on which the peer accepts connections. Zero if it accepts none, or if `port` is missing or invalid.
    pub port: u16,
    /// The reported state change; [`Event::None`] if absent or unknown.
    pub event: Event,
    /// `left` is zero. A missing, huge or negative `left` (magnet links) counts as a leecher.
    pub seeder: bool,
    /// `downloaded` is a number other than zero.
    pub has_downloaded: bool,
    /// That of a seeder's program.
    pub habit: Habit,
    /// The [`client_hash`] of a seeder; zero for a leecher. Without a valid `peer_id`, the port stands in.
    pub client: u32,
    /// Number of peers requested; `None` for the tracker's default.
    pub num_want: Option<u32>,
    /// Peers as one string (the default since BEP 23) instead of a list of dictionaries.
    pub compact: bool,
}

/// A scrape over HTTP.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScrapeQuery {
    /// The swarms, in the order of the query. An empty list requests the counts of every swarm (a full scrape).
    pub info_hashes: Vec<InfoHash>,
}

/// An announce or scrape query is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.message())]
pub enum QueryError {
    /// An announce has no `info_hash`.
    NoInfoHash,
    /// The info hash is neither 20 bytes nor 40 hexadecimal digits.
    InfoHashLength,
}

impl QueryError {
    /// The `failure reason` for the client.
    pub const fn message(self) -> TrackerMessage {
        match self {
            Self::NoInfoHash => TrackerMessage::NoInfoHash,
            Self::InfoHashLength => TrackerMessage::InfoHashLength,
        }
    }
}

impl AnnounceQuery {
    /// Parses a query string without the leading `?`. If a key is repeated, the last value wins.
    ///
    /// # Errors
    /// Fails if `info_hash` is missing or invalid. Other invalid values fall back to their defaults.
    pub fn parse(query: &[u8]) -> Result<Self, QueryError> {
        let mut info_hash = None;
        let mut peer_id = None;
        let mut port = None;
        let mut event = None;
        let mut left = None;
        let mut downloaded = None;
        let mut num_want = None;
        let mut compact = None;
        for (key, value) in pairs(query) {
            let slot = match &*key {
                b"info_hash" => &mut info_hash,
                b"peer_id" => &mut peer_id,
                b"port" => &mut port,
                b"event" => &mut event,
                b"left" => &mut left,
                b"downloaded" => &mut downloaded,
                b"numwant" => &mut num_want,
                b"compact" => &mut compact,
                _ => continue,
            };
            *slot = Some(value);
        }
        let seeder = left.and_then(number) == Some(0);
        let port = port.and_then(number).and_then(|port| u16::try_from(port).ok()).unwrap_or(0);
        let peer_id = peer_id.filter(|_| seeder).and_then(parse_20_bytes);
        Ok(Self {
            info_hash: parse_info_hash(info_hash.ok_or(QueryError::NoInfoHash)?)?,
            port,
            event: event.map_or(Event::None, parse_event),
            seeder,
            client: if seeder { peer_id.as_ref().map_or(port.into(), client_hash) } else { 0 },
            habit: peer_id.as_ref().map_or(Habit::None, Habit::of),
            has_downloaded: downloaded.and_then(number).is_some_and(|bytes| bytes != 0),
            num_want: num_want.and_then(number).map(|n| u32::try_from(n).unwrap_or(u32::MAX)),
            compact: compact.and_then(number) != Some(0),
        })
    }
}

/// Extracts `peer_id` from an announce query; `None` if it is missing or not 20 bytes long.
pub fn peer_id(query: &[u8]) -> Option<[u8; 20]> {
    let (_, value) = pairs(query).filter(|(key, _)| **key == *b"peer_id").last()?;
    parse_20_bytes(value)
}

impl ScrapeQuery {
    /// Parses a query string without the leading `?`. Info hashes beyond the first `max` are ignored.
    ///
    /// # Errors
    /// Fails if an info hash is invalid.
    pub fn parse(query: &[u8], max: usize) -> Result<Self, QueryError> {
        let info_hashes = pairs(query).filter(|(key, _)| **key == *b"info_hash").take(max);
        let info_hashes = info_hashes.map(|(_, value)| parse_info_hash(value)).collect::<Result<_, _>>()?;
        Ok(Self { info_hashes })
    }
}

/// Keys that clients send. Some clients separate them by `;`, and some add `?info_hash=…` to a URL that already has a
/// query, such as `/announce?passkey=x`. So `;` and `?` are separators, but only before one of these keys.
const KEYS: [&[u8]; 25] = [
    b"info_hash",
    b"peer_id",
    b"port",
    b"uploaded",
    b"downloaded",
    b"left",
    b"event",
    b"numwant",
    b"num_want",
    b"compact",
    b"no_peer_id",
    b"key",
    b"ip",
    b"ipv4",
    b"ipv6",
    b"trackerid",
    b"corrupt",
    b"redundant",
    b"supportcrypto",
    b"requirecrypto",
    b"cryptoport",
    b"azudp",
    b"azhttp",
    b"passkey",
    b"authkey",
];

/// The decoded keys, and their values, still encoded. A key without `=` has an empty value; further `=` belong to the value.
pub(crate) fn pairs(query: &[u8]) -> impl Iterator<Item = (Cow<'_, [u8]>, &[u8])> {
    // Fast path: nearly all queries use only `&`.
    let plain = memchr2(b';', b'?', query).is_none();
    // The unparsed part of the current `&`-separated segment, and the segments after it.
    let mut text = &[][..];
    let mut rest = query;
    std::iter::from_fn(move || {
        while text.is_empty() {
            (text, rest) = match memchr(b'&', rest) {
                Some(at) => (&rest[..at], &rest[at + 1..]),
                None if rest.is_empty() => return None,
                None => (rest, &[][..]),
            };
        }
        let ((key, value), tail) = if plain { (key_and_value(text, text.len()), &[][..]) } else { split_pair(text) };
        text = tail;
        Some((decoded(key), value))
    })
}

/// Splits the first pair off a segment that contains no `&`.
fn split_pair(text: &[u8]) -> ((&[u8], &[u8]), &[u8]) {
    let equals = text.iter().position(|byte| *byte == b'=');
    // An unescaped 20-byte value may contain any separator.
    let start = match equals {
        Some(at) if matches!(&text[..at], b"info_hash" | b"peer_id") => match decode_20(&text[at + 1..]) {
            Some((_, len)) => at + 1 + len,
            None => text.len(),
        },
        _ => 0,
    };
    let is_separator =
        |at: &usize| matches!(text[*at], b';' | b'?') && begins_with_key(text.get(at + 1..).unwrap_or_default());
    let end = (start..text.len()).find(is_separator).unwrap_or(text.len());
    (key_and_value(text, end), text.get(end + 1..).unwrap_or_default())
}

/// The key and the value of the first `end` bytes of `text`.
fn key_and_value(text: &[u8], end: usize) -> (&[u8], &[u8]) {
    match text[..end].iter().position(|byte| *byte == b'=') {
        Some(at) => (&text[..at], &text[at + 1..end]),
        None => (&text[..end], &[]),
    }
}

/// Whether `text` begins with a known key and `=`.
fn begins_with_key(text: &[u8]) -> bool {
    KEYS.iter().any(|key| text.strip_prefix(*key).is_some_and(|rest| rest.first() == Some(&b'=')))
}

/// The value of each hexadecimal digit, and more than 15 for all other bytes.
const HEX_DIGITS: [u8; 256] = {
    let mut table = [u8::MAX; 256];
    let mut byte = 0;
    while byte < 256 {
        if let Some(value) = (byte as u8 as char).to_digit(16) {
            table[byte] = value as u8;
        }
        byte += 1;
    }
    table
};

/// Percent-decodes the first 20 bytes of `text` and returns them with their encoded length; `None` if it is too short.
/// A `%` without two hex digits is literal, and `+` is a space, as in forms (trap 30).
///
/// Branchless, unlike [`percent_decode`], whose branches are mispredicted on the random bytes of an info hash.
fn decode_20(text: &[u8]) -> Option<([u8; 20], usize)> {
    let digit = |at: usize| text.get(at).map_or(u8::MAX, |byte| HEX_DIGITS[usize::from(*byte)]);
    let mut decoded = [0; 20];
    let mut at = 0;
    for slot in &mut decoded {
        let byte = *text.get(at)?;
        let high = digit(at + 1);
        let low = digit(at + 2);
        let is_escape = (byte == b'%') & (high | low < 16);
        let literal = select_unpredictable(byte == b'+', b' ', byte);
        *slot = select_unpredictable(is_escape, high << 4 | low, literal);
        at += select_unpredictable(is_escape, 3, 1);
    }
    Some((decoded, at))
}

/// Parses 20 percent-encoded bytes (BEP 3), or the 40 hexadecimal digits that people copy from a magnet link.
fn parse_info_hash(value: &[u8]) -> Result<InfoHash, QueryError> {
    let in_hex = || str::from_utf8(value).ok()?.parse().ok();
    parse_20_bytes(value).map(InfoHash).or_else(in_hex).ok_or(QueryError::InfoHashLength)
}

/// Parses a value of exactly 20 percent-encoded bytes.
pub(crate) fn parse_20_bytes(value: &[u8]) -> Option<[u8; 20]> {
    let (bytes, len) = decode_20(value)?;
    (len == value.len()).then_some(bytes)
}

/// Percent-decodes a key or a value. It allocates only for the rare client that escapes letters or digits.
#[inline]
fn decoded(text: &[u8]) -> Cow<'_, [u8]> {
    // Hardly any key has an escape, and the library's own check costs a call.
    if text.iter().all(|byte| *byte != b'%') { text.into() } else { percent_decode(text).into() }
}

fn parse_event(value: &[u8]) -> Event {
    match &*decoded(value) {
        b"started" => Event::Started,
        b"completed" => Event::Completed,
        b"stopped" => Event::Stopped,
        b"paused" => Event::Paused,
        _ => Event::None,
    }
}

/// Parses a percent-encoded, unsigned decimal number, saturating at `u64::MAX`.
pub(crate) fn number(digits: &[u8]) -> Option<u64> {
    if digits.is_empty() {
        return None;
    }
    let mut value: u64 = 0;
    for byte in percent_decode(digits) {
        if !byte.is_ascii_digit() {
            return None;
        }
        value = value.saturating_mul(10).saturating_add(u64::from(byte - b'0'));
    }
    Some(value)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const HASH: &str = "info_hash=aaaaaaaaaaaaaaaaaaaa";

    fn announce(rest: &str) -> Result<AnnounceQuery, QueryError> {
        AnnounceQuery::parse(format!("{HASH}&port=6881{rest}").as_bytes())
    }

    fn event(name: &str) -> Event {
        announce(&format!("&event={name}")).unwrap().event
    }

    #[test]
    fn parses_transmission_query() {
        // As sent by Transmission 4.
        let query = b"info_hash=%124Vx%9A%BC%DE%F1%23Eg%89%AB%CD%EF%124Vx%9A&peer_id=-TR4060-0123456789ab&port=51413\
            &uploaded=0&downloaded=0&left=1048576&numwant=80&key=7A3B9C1D&compact=1&supportcrypto=1&event=started\
            &ipv6=2001%3Adb8%3A%3A1";
        let expected = AnnounceQuery {
            info_hash: "123456789abcdef123456789abcdef123456789a".parse().unwrap(),
            port: 51413,
            event: Event::Started,
            seeder: false,
            num_want: Some(80),
            compact: true,
            has_downloaded: false,
            habit: Default::default(),
            client: 0,
        };
        assert_eq!(AnnounceQuery::parse(query), Ok(expected));
    }

    #[test]
    fn trap_09_claimed_addresses_are_ignored() {
        assert_eq!(announce("&ip=192.0.2.1&ipv4=192.0.2.1:1&ipv6=[2001:db8::1]:1"), announce(""));
    }

    #[test]
    fn trap_13_missing_or_invalid_port_is_zero() {
        let query = |rest: &str| AnnounceQuery::parse(format!("{HASH}{rest}").as_bytes()).map(|query| query.port);
        for rest in ["", "&port", "&port=", "&port=0", "&port=0&event=started", "&port=65537", "&port=-1", "&port=1a"] {
            assert_eq!(query(rest), Ok(0), "{rest}");
        }
        assert_eq!(query("&port=65535"), Ok(65535));
    }

    #[test]
    fn trap_14_invalid_num_want_uses_default() {
        let num_want = |rest| announce(rest).unwrap().num_want;
        for rest in ["", "&numwant=-1", "&numwant=", "&numwant", "&numwant=many"] {
            assert_eq!(num_want(rest), None, "{rest}");
        }
        assert_eq!(num_want("&numwant=0"), Some(0));
        assert_eq!(num_want("&numwant=7"), Some(7));
        assert_eq!(num_want("&numwant=99999999999999999999999"), Some(u32::MAX));
    }

    #[test]
    fn trap_16_scrapes_are_bounded_and_keep_duplicates() {
        let query = "info_hash=aaaaaaaaaaaaaaaaaaaa&info_hash=aaaaaaaaaaaaaaaaaaaa&x=1&info_hash=bbbbbbbbbbbbbbbbbbbb";
        let [a, b] = [InfoHash([b'a'; 20]), InfoHash([b'b'; 20])];
        let scrape = |max| ScrapeQuery::parse(query.as_bytes(), max).unwrap().info_hashes;
        assert_eq!(scrape(74), [a, a, b]);
        assert_eq!(scrape(2), [a, a]);
        assert_eq!(ScrapeQuery::parse(b"", 74).unwrap().info_hashes, []);
        assert_eq!(ScrapeQuery::parse(b"info_hash=a", 74), Err(QueryError::InfoHashLength));
    }

    #[test]
    fn trap_19_unknown_events_are_no_event() {
        for name in ["", "empty", "STARTED", "4"] {
            assert_eq!(event(name), Event::None, "{name}");
        }
        assert_eq!(["started", "completed", "stopped"].map(event), [Event::Started, Event::Completed, Event::Stopped]);
    }

    #[test]
    fn trap_20_unknown_left_is_a_leecher() {
        let seeder = |rest| announce(rest).unwrap().seeder;
        for rest in ["&left=-1", "&left=9223372036854775807", "&left=18446744073709551616", "&left=1", "&left=x"] {
            assert!(!seeder(rest), "{rest}");
        }
        assert!(seeder("&left=0"));
    }

    #[test]
    fn trap_26_paused_is_an_event() {
        assert_eq!(event("paused"), Event::Paused);
    }

    #[test]
    fn trap_29_compact_is_default() {
        for (rest, compact) in [
            ("", true),
            ("&compact=1", true),
            ("&compact", true),
            ("&compact=0", false),
            ("&compact=0&no_peer_id=1", false),
            ("&compact=0;no_peer_id=0", false),
        ] {
            assert_eq!(announce(rest).unwrap().compact, compact, "{rest}");
        }
    }

    #[test]
    fn trap_30_info_hash_is_raw_bytes() {
        let hash =
            |value: &[u8]| AnnounceQuery::parse(&[b"port=1&info_hash=", value].concat()).map(|query| query.info_hash.0);
        assert_eq!(hash(b"%aB%Abcdef+%2b%20%26%3d%3B%00%ff\xff\xc3%zz%"), Ok(*b"\xab\xabcdef + &=;\0\xff\xff\xc3%zz%"));
        assert_eq!(hash(&[b'%'; 20]), Ok([b'%'; 20]));
        assert_eq!(hash(b"aaaaaaaaaaaaaaaaaaa="), Ok(*b"aaaaaaaaaaaaaaaaaaa="));
        assert_eq!(hash(&b"aBAb".repeat(10)), Ok([0xab; 20]));
        for invalid in [&b""[..], b"aaaaaaaaaaaaaaaaaaa", b"aaaaaaaaaaaaaaaaaaaaa", &[b'x'; 40], &[b'a'; 64]] {
            assert_eq!(hash(invalid), Err(QueryError::InfoHashLength));
        }
    }

    #[test]
    fn trap_31_missing_values_do_not_shift_the_others() {
        let query = "&&=&novalue;other=a=b&peer_id=a=b=c&event=completed&left=0";
        let query = announce(query).unwrap();
        assert_eq!((query.event, query.seeder), (Event::Completed, true));
        assert_eq!(announce("").map(|query| query.seeder), Ok(false));
        assert_eq!(AnnounceQuery::parse(b""), Err(QueryError::NoInfoHash));
    }

    #[test]
    fn trap_31_accepts_alternative_separators() {
        let peer = "peer_id=-TR4060-0123456789ab";
        let expected = announce("&left=0&event=started").unwrap();
        for query in [
            format!("passkey=x?{HASH}&{peer}&port=6881&left=0&event=started"),
            format!("?{HASH}&port=6881&left=0&event=started"),
            format!("{HASH}?{peer}?port=6881?left=0?event=started"),
            format!("passkey=x;{HASH};{peer};port=6881;left=0;event=started"),
            format!("secret?{peer}&{HASH}&port=6881&left=0&event=started;uploaded=0"),
            format!("{HASH}&port=6881&left=0&event=started&trackerid=a;b?c"),
        ] {
            let client = if query.contains(peer) { crate::client_hash(b"-TR4060-0123456789ab") } else { 6881 };
            assert_eq!(AnnounceQuery::parse(query.as_bytes()), Ok(AnnounceQuery { client, ..expected }), "{query}");
        }
        let scrape = ScrapeQuery::parse(format!("key=1?{HASH}?{HASH}").as_bytes(), 74).unwrap();
        assert_eq!(scrape.info_hashes, [InfoHash([b'a'; 20]); 2]);
    }

    #[test]
    fn trap_30_raw_values_may_contain_separators() {
        // Each value is exactly 20 bytes, including the apparent separators and keys.
        for raw in ["-qB4650-?;;left=7;ab", "-qB4650-;port=1?left", "-qB4650-01234;left=7", ";left=7?left=7;left="] {
            let query = format!("peer_id={raw}&{HASH}&port=6881&left=0");
            let client = crate::client_hash(raw.as_bytes().try_into().unwrap());
            assert_eq!(
                AnnounceQuery::parse(query.as_bytes()),
                Ok(AnnounceQuery { client, ..announce("&left=0").unwrap() }),
                "{raw}"
            );
            let query = format!("info_hash={raw}&port=6881&left=0");
            let expected = AnnounceQuery {
                info_hash: InfoHash(raw.as_bytes().try_into().unwrap()),
                ..announce("&left=0").unwrap()
            };
            assert_eq!(AnnounceQuery::parse(query.as_bytes()), Ok(expected), "{raw}");
        }
    }

    #[test]
    fn any_key_or_value_may_be_escaped() {
        assert_eq!(announce("&%70ort=%37&left=%30&event=%73topped"), announce("&port=7&left=0&event=stopped"));
        assert_eq!(
            ScrapeQuery::parse(b"info%5Fhash=aaaaaaaaaaaaaaaaaaaa", 1).unwrap().info_hashes,
            [InfoHash([b'a'; 20])]
        );
    }

    #[test]
    fn last_duplicate_key_wins() {
        assert_eq!(announce("&port=x&port=7").map(|query| query.port), Ok(7));
        assert_eq!(announce("&port=7&port=x").map(|query| query.port), Ok(0));
    }

    /// Encodes each byte as a literal, in upper or in lower hexadecimal, as different clients do.
    fn encode(bytes: &[u8], style: &[u8]) -> Vec<u8> {
        let escape = |(&byte, style): (&u8, &u8)| match style % 3 {
            0 if byte == b' ' => vec![b'+'],
            0 if !matches!(byte, b'&' | b'%' | b'+') => vec![byte],
            1 => format!("%{byte:02x}").into_bytes(),
            _ => format!("%{byte:02X}").into_bytes(),
        };
        bytes.iter().zip(style).flat_map(escape).collect()
    }

    /// Generates 20 bytes that often contain an apparent separator and key.
    fn raw_value() -> impl Strategy<Value = [u8; 20]> {
        let keys = "(;left=7|;port=9|[?]port=9|[?]key=1|[ -~]){20}";
        prop_oneof![any::<[u8; 20]>(), keys.prop_map(|text| std::array::from_fn(|at| text.as_bytes()[at]))]
    }

    proptest! {
        #![proptest_config(crate::proptest_config())]

        #[test]
        fn any_info_hash_in_any_encoding(
            hash in raw_value(), peer_id in raw_value(), style: [u8; 20], separator in "[&;?]",
            port in 1u16.., num_want: u32,
        ) {
            let mut query = b"peer_id=".to_vec();
            query.extend(encode(&peer_id, &style));
            query.extend(b"&info_hash=");
            query.extend(encode(&hash, &style));
            query.extend(format!("{separator}port={port}&numwant={num_want}").bytes());
            let parsed = AnnounceQuery::parse(&query).unwrap();
            prop_assert_eq!(parsed.info_hash, InfoHash(hash));
            prop_assert_eq!((parsed.port, parsed.num_want), (port, Some(num_want)));
            prop_assert_eq!(ScrapeQuery::parse(&query, 1).unwrap().info_hashes, [InfoHash(hash)]);
        }

        #[test]
        fn no_query_panics(query: Vec<u8>, words in "((info_hash|port|left|numwant|event)[=&;?%0-9a-f]{0,9}){0,9}") {
            for query in [&query[..], words.as_bytes()] {
                let _ = AnnounceQuery::parse(query);
                if let Ok(scrape) = ScrapeQuery::parse(query, 2) {
                    prop_assert!(scrape.info_hashes.len() <= 2);
                }
            }
        }
    }

    proptest! {
        #![proptest_config(crate::proptest_config())]

        #[test]
        fn decoding_matches_percent_encoding_crate(text in "(%[0-9a-fA-F]{2}|%[0-9a-gG%]?|[ -~\\x80]){14,24}") {
            let expected = <[u8; 20]>::try_from(percent_decode(text.replace('+', " ").as_bytes()).collect::<Vec<u8>>()).ok();
            prop_assert_eq!(parse_info_hash(text.as_bytes()).ok(), expected.map(InfoHash));
        }
    }
}
