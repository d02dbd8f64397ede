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
        feigns_completed: false,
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
        let expected =
            AnnounceQuery { info_hash: InfoHash(raw.as_bytes().try_into().unwrap()), ..announce("&left=0").unwrap() };
        assert_eq!(AnnounceQuery::parse(query.as_bytes()), Ok(expected), "{raw}");
    }
}

#[test]
fn any_key_or_value_may_be_escaped() {
    assert_eq!(announce("&%70ort=%37&left=%30&event=%73topped"), announce("&port=7&left=0&event=stopped"));
    assert_eq!(ScrapeQuery::parse(b"info%5Fhash=aaaaaaaaaaaaaaaaaaaa", 1).unwrap().info_hashes, [InfoHash([b'a'; 20])]);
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
