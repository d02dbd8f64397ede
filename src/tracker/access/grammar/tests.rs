use std::fmt::Debug;
use std::io::Write;
use std::net::{Ipv4Addr, Ipv6Addr};

use flate2::write::GzEncoder;
use ipnet::IpNet;
use proptest::prelude::*;
use proptest::sample::select;
use tidings_protocol::InfoHash;

use super::*;

fn read<G: Grammar>(content: impl AsRef<[u8]>) -> Result<List<G::Entry>, String> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, content).unwrap();
    read_list::<G>(file.path(), "the file", 1000).map_err(|error| error.to_string())
}

/// Returns the entries of a file that an import accepts, followed by its warnings, or else the refusal.
fn import<G: Grammar<Entry: ToString>>(content: impl AsRef<[u8]>) -> Result<(String, String), String> {
    let list = read::<G>(content)?;
    let entries: Vec<_> = list.entries.iter().map(ToString::to_string).collect();
    if list.ambiguous.is_empty() {
        Ok((entries.join(" "), list.warnings.concat()))
    } else {
        Err(list.ambiguous.concat())
    }
}

#[track_caller]
fn assert_reads<G: Grammar<Entry: ToString>>(entries: &str, texts: &[&str]) {
    for text in texts {
        assert_eq!(import::<G>(text), Ok((entries.into(), String::new())), "{text}");
    }
}

#[track_caller]
fn assert_warns<G: Grammar<Entry: ToString>>(cause: &str, cases: &[(&str, &str)]) {
    for (text, entries) in cases {
        let result = import::<G>(text);
        assert!(
            matches!(&result, Ok((read, warning)) if read == entries && warning.contains(cause)),
            "{text}: {result:?}"
        );
    }
}

#[track_caller]
fn assert_refuses<G: Grammar<Entry: ToString>>(cause: &str, texts: &[&str]) {
    for text in texts {
        let result = import::<G>(text);
        assert!(result.as_ref().is_err_and(|error| error.contains(cause)), "{text}: {result:?}");
    }
}

#[test]
fn published_blocklists_are_read() {
    assert_reads::<NetworkGrammar>(
        "203.0.113.4/30",
        &[
            "Some: Company, Ltd.:203.0.113.4-203.0.113.7",
            "Host #1; rack 2:203.0.113.4-203.0.113.7",
            "198.51.100.1 and \"others\":203.0.113.4-203.0.113.7",
            "[Fake] 198.51.100.0/24:203.0.113.4-203.0.113.7 # was:198.51.100.1",
            "203.000.113.004 - 203.000.113.007 , 000 , Near 198.51.100.1",
            "203.000.113.004 , 203.000.113.007 , 100 , Some",
            "; Last-Modified: today\n203.0.113.4/30 ; SBL1",
            "203.0.113.4\t203.0.113.7\t30\t99\tName\tXX",
            "203.0.113.4 - 203.0.113.7 some range",
            "203.000.113.005/30",
            "::ffff:203.0.113.4/126",
            "203.0.113.4/255.255.255.252",
            "203.0.113.4 255.255.255.252",
            "\"#1 offender\",\"203.0.113.4/30\" # or \"198.51.100.1\"",
        ],
    );
    assert_reads::<NetworkGrammar>(
        "2001:db8::/126",
        &[
            "2001:db8::-2001:db8::3",
            "Bad:2001:db8::-2001:db8::3",
            "Some:DE:2001:db8::-2001:db8::3",
            "Ace:2001:db8:0:0:0:0:0:0-2001:db8:0:0:0:0:0:3",
            "deny 2001:db8::/126",
            "2001:db8::/126 ; SBL2",
        ],
    );
    assert_reads::<NetworkGrammar>(
        "203.0.113.7/32",
        &[
            "203.0.113.7 # see:198.51.100.1",
            "203.0.113.7\t9",
            "203.0.113.7,200,http://203.0.113.7/a",
            "203.0.113.7 - host-198.51.100.1.example.net",
            "\"2026-01-01 12:30:45\",\"203.0.113.7\",\"443\"",
            "::ffff:203.0.113.7",
        ],
    );
    assert_reads::<NetworkGrammar>("192.0.2.0/32 203.0.113.7/32", &["203.0.113.7,90\n192.0.2.0,24"]);
    assert_reads::<NetworkGrammar>("224.0.0.0/3 8000::/1", &["224.0.0.0/3\n8000::/1"]);
    let allowed = "192.0.2.0-192.0.2.255,000,Foes\n203.0.113.1-203.0.113.9,200,Friends";
    assert_warns::<NetworkGrammar>(":2: not blocked", &[(allowed, "192.0.2.0/24")]);
    assert_eq!(import::<NetworkGrammar>(b"Soci\xe9t\xe9:192.0.2.0-192.0.2.255").unwrap().0, "192.0.2.0/24");
}

#[test]
fn range_is_read_however_it_is_written() {
    let lines = [" – ", "—", " to ", " | ", ";", ",", "\t"].map(|joint| format!("192.0.2.0{joint}192.0.2.255"));
    for line in lines {
        let texts = ["", ";Name", ",64496,Name", ",256", " # 198.51.100.1"].map(|tail| format!("{line}{tail}"));
        assert_reads::<NetworkGrammar>("192.0.2.0/24", &texts.each_ref().map(String::as_str));
    }
    assert_reads::<NetworkGrammar>(
        "192.0.2.0/24 2001:db8::/32",
        &["192.0.2.0/24; 2001:db8::/32", "2001:db8::/32 192.0.2.0/24"],
    );
}

#[test]
fn doubtful_network_is_refused_or_named() {
    let refuses = assert_refuses::<NetworkGrammar>;
    refuses("size of a network", &["192.0.2.0,24", "192.0.2.128 25", "192.0.2.0;/24", "nic|ipv4|192.0.2.0|256"]);
    refuses("a range or two", &["192.0.2.1,192.0.2.9", "192.0.2.0 255.255.255.255"]);
    refuses("access level", &["192.0.2.0-192.0.2.127,128", "192.0.2.0,192.0.2.255,174,Carrier"]);
    refuses("cut off", &["2001:db8:7::/4", "192.0.2.0/2"]);
    refuses(
        "reversed",
        &["192.0.2.9-192.0.2.1", "192.0.2.1-9", "192.0.2.1 -", "192.0.2.0/33", "192.0.2.1-2001:db8::1"],
    );
    refuses(
        "among the names",
        &["192.0.2.1 ~ 192.0.2.9", "192.0.2.0/24 192.0.2.256", "a:192.0.2.1-192.0.2.2 b:192.0.2.8-192.0.2.9"],
    );
    refuses(
        ":1: expected a network",
        &["example.org\n192.0.2.1", "allow 192.0.2.1", "192.0.2.256\n192.0.2.1", "192.0.2.1:80"],
    );
    refuses(":1: expected a network", &["Example:2001:db8::9-2001:db8::1", "Year:2000:2001:db8::-2001:db8::9"]);
    refuses(
        "among the names",
        &["192.0.2.0/24,office,2001:db8::-2001:db8::ffff", "\"192.0.2.1\",\"#1\",\"192.0.2.9\""],
    );
    refuses("line breaks", &["192.0.2.1,\"asked by\n198.51.100.1, our ISP\""]);
    refuses("makes it a comment", &["Ticket #12,192.0.2.1\n192.0.2.2"]);
    refuses("empty column", &[";192.0.2.0/24"]);
    assert_warns::<NetworkGrammar>("large part", &[("0.0.0.0/0", "0.0.0.0/0"), ("2000::/4", "2000::/4")]);
}

#[test]
fn size_beside_an_address_is_refused_with_the_network() {
    let sizes = [
        "(/24)",
        "[/24]",
        "(24)",
        "[24]",
        "\\24",
        "⁄24",
        "office /24",
        "office (/24)",
        "prefix 24",
        "prefix=24",
        "(256 addresses)",
        "through 255",
        ".. .255",
        "- office (/24)",
        ",office,24",
    ];
    for size in sizes {
        assert_refuses::<NetworkGrammar>("write 198.51.100.0/24,", &[&format!("198.51.100.0 {size}")]);
    }
    let others =
        ["198.51.100.7 (/24)", "/24,198.51.100.0", "Office (/24):198.51.100.0", "192.0.2.1,90\n198.51.100.0 (/24)"];
    assert_refuses::<NetworkGrammar>("write 198.51.100.0/24,", &others);
    assert_refuses::<NetworkGrammar>("write 198.51.100.128/25,", &["198.51.100.128 (25)"]);
    assert_refuses::<NetworkGrammar>("write 2001:db8::/32,", &["2001:db8:: (/32)", "2001:db8:: prefix 32"]);
    let names = ["198.51.100.0 # /24", "198.51.100.0 (/32)", "198.51.100.0,2026/01/24 12:24,http://example.org/24"];
    assert_reads::<NetworkGrammar>("198.51.100.0/32", &names);
    assert_reads::<NetworkGrammar>("198.51.100.8/32", &["198.51.100.8,scanner,30", "30,198.51.100.8"]);
}

#[test]
fn client_that_would_match_nobody_is_refused_with_its_spelling() {
    for (text, likely) in [
        ("XX0012", "-XX0012-"),
        ("XX0012-,leeches", "-XX0012-"),
        ("XX0012\n-XL", "-XX0012-"),
        ("qB", "-qB"),
        ("-XX????-", "-XX"),
        ("Xunlei", "agent:Xunlei"),
        ("Bad/1.0", "agent:Bad/1.0"),
    ] {
        assert_refuses::<ClientGrammar>(&format!("write {likely} or"), &[text]);
    }
}

/// An upgrade must not stop a node, or lift a block.
#[test]
fn ambiguous_line_keeps_its_literal_meaning() {
    for (text, entry) in [
        ("192.0.2.0,24", "192.0.2.0/32"),
        ("192.0.2.1;192.0.2.9;Name", "192.0.2.1/32"),
        ("2001:db8:7::/4", "2000::/4"),
        ("192.0.2.1 see:198.51.100.1", "198.51.100.1/32"),
        ("192.0.2.1 a name\rwith a return", "192.0.2.1/32"),
    ] {
        let list = read::<NetworkGrammar>(text).unwrap();
        assert!(list.entries.contains(&entry.parse().unwrap()) && list.ambiguous.len() == 1, "{text}: {list:?}");
    }
}

#[test]
fn every_hash_of_a_line_is_accounted_for() {
    let expand = |text: &str| text.replace('@', &"a1".repeat(20)).replace('%', &"b2".repeat(20));
    let check = |assert: fn(&str, &[&str]), expected: &str, texts: &[&str]| {
        for text in texts {
            assert(&expand(expected), &[&expand(text)]);
        }
    };
    let link = "magnet:?xt=urn:btih:";
    check(assert_reads::<TorrentGrammar>, "@ %", &["@ %", "@, %,name", "# list\r@\r%\r", "\"@\";\"%\"", "1,@\n2,%"]);
    let links = [format!("{link}@&dn=a,{link}%"), format!("{link}@ {link}%"), format!("{link}@&xt.2=urn:btih:%")];
    check(assert_reads::<TorrentGrammar>, "@ %", &links.each_ref().map(String::as_str));
    let names =
        ["@ # was %", "@,@.torrent", "@ TheQuickBrownFoxJumpsOverLazyDog", "@\td41d8cd98f00b204e9800998ecf8427e"];
    check(assert_reads::<TorrentGrammar>, "@", &names);
    check(assert_reads::<TorrentGrammar>, "@", &["magnet:?dn=a,b&xt=urn:btih:@", "MAGNET:?XT=URN:BTIH:@,name"]);
    check(assert_refuses::<TorrentGrammar>, "among the names", &["@ name %", "@ %0", "@,name,magnet:?xt=urn:btih:%"]);
    check(
        assert_refuses::<TorrentGrammar>,
        ":1: expected an info hash",
        &["@0\n%", "not @", "a.torrent\n@", "magnet:?dn=a\n@"],
    );
}

#[test]
fn client_is_stored_as_it_matches() {
    let reads = assert_reads::<ClientGrammar>;
    reads(
        "-XL0012-",
        &[
            "-XL0012-,leeches",
            "\"-XL0012-\";\"a, b\"",
            "'-XL0012-'",
            "-XL0012-* leeches",
            "-XL0012-#x",
            "7,leeches a lot,-XL0012-",
        ],
    );
    reads("-XL M7- agent:Bad/1", &["-XL*, M7-, agent:Bad/1", "Agent: Bad/1, leeches\nM7-\n-XL"]);
    reads("agent:Some/5 (X; Y, Z)", &["agent:Some/5 (X; Y, Z),reason", "\"agent:Some/5 (X; Y, Z)\" reason"]);
    reads("agent:A, #B", &[&quote_client("agent:A, #B")]);
    reads("XX0012", &["id:XX0012", "id:XX0012*,leeches", &quote_client("XX0012")]);
    assert_refuses::<ClientGrammar>("no pattern", &["agent:*Bad*", "agent:^Bad", "agent:Bad/*.1"]);
    assert_refuses::<ClientGrammar>(
        "expected a peer ID",
        &["-XL\nSome Client 2.9", "agent:", "-XL0012-0123456789abcd"],
    );
    assert_refuses::<ClientGrammar>("in the reason", &["-XL0012- and -SD0100-", "-XL0012-,exbc,leeches"]);
    assert_refuses::<ClientGrammar>("double quotes", &["agent:A, Inc", "agent:A agent:B"]);
}

#[test]
fn titles_are_skipped_only_above_entries() {
    let titled = "Our list\n,,\n\"ipv4\",\"name\"\n\"192.0.2.1\",\"A, #1\"\n;;\n";
    assert_warns::<NetworkGrammar>(":3: skipped as a title", &[(titled, "192.0.2.1/32")]);
    assert_warns::<ClientGrammar>(":1: skipped as a title", &[("prefix,reason\n-XL,leeches", "-XL")]);
    assert_refuses::<NetworkGrammar>(":1: expected a network, an address or a range: \"Not Found\"", &["Not Found"]);
    assert_refuses::<NetworkGrammar>(":2: expected", &["192.0.2.1\nTotal"]);
}

#[test]
fn other_kinds_of_file_are_named() {
    for (cause, text) in [
        ("HTML", "<!DOCTYPE html>\n<title>404</title>"),
        ("JSON", "{\"cidr\":\"192.0.2.0/24\"}"),
        ("zip", "PK\u{3}\u{4}\u{14}\0"),
        ("UTF-16", "1\x009\x002\x00"),
        (":6: the same goes for further lines", &"1.2\n".repeat(100)),
        ("limit of 1000 entries", &(0..2000).map(|it| format!("10.0.{}.{}\n", it / 256, it % 256)).collect::<String>()),
    ] {
        assert_refuses::<NetworkGrammar>(cause, &[text]);
    }
}

fn gzip(content: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Default::default());
    encoder.write_all(content).unwrap();
    encoder.finish().unwrap()
}

#[test]
fn gzip_is_read_only_if_it_is_whole() {
    let parts = [gzip(b"192.0.2.1\n192."), gzip(b"0.2.3\n")].concat();
    assert_eq!(import::<NetworkGrammar>(&parts).unwrap().0, "192.0.2.1/32 192.0.2.3/32");
    assert!(import::<NetworkGrammar>(&parts[..parts.len() - 4]).unwrap_err().starts_with("cannot read"));
}

/// How a person or a program saves a list.
#[derive(Clone, Debug)]
struct Style {
    separator: &'static str,
    quote: &'static str,
    line_end: &'static str,
    title: &'static str,
    name: &'static str,
    per_line: usize,
    encode: fn(&str) -> Vec<u8>,
}

fn style() -> impl Strategy<Value = Style> {
    let encodings: [fn(&str) -> Vec<u8>; 5] = [
        |text| text.into(),
        |text| format!("\u{feff}{text}").into(),
        |text| format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect(),
        |text| format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_be_bytes).collect(),
        |text| gzip(text.as_bytes()),
    ];
    let separator = select(&[" ", "\t", ",", ", ", ";", "; ", "|", " | ", "\u{a0}"]);
    let line_end = select(&["\n", "\r\n", "\r", "\n\n", " \r\n"]);
    let title = select(&["", "# Our list", "Blocked in May", "entry,name", "sep=;"]);
    let name = select(&["", "name", "Société 7", "# note"]);
    (separator, select(&["", "\"", "'"]), line_end, title, name, 1..5_usize, select(encodings.to_vec())).prop_map(
        |(separator, quote, line_end, title, name, per_line, encode)| Style {
            separator,
            quote,
            line_end,
            title,
            name,
            per_line,
            encode,
        },
    )
}

/// Checks that a file gives exactly `expected`, or is refused. With one entry on each line, it must not be refused.
fn check_style<G: Grammar<Entry: Debug>>(style: &Style, written: &[String], mut expected: Vec<G::Entry>) {
    let Style { separator, quote, line_end, title, name, .. } = *style;
    let mut text = format!("{title}{line_end}");
    for entries in written.chunks(style.per_line) {
        let entries = entries.iter().map(|entry| format!("{quote}{entry}{quote}"));
        text += &entries.chain([name.into()]).collect::<Vec<_>>().join(separator);
        text += line_end;
    }
    expected.sort();
    expected.dedup();
    match read::<G>((style.encode)(&text)) {
        Ok(list) if list.ambiguous.is_empty() => assert_eq!(list.entries, expected, "{text}"),
        refused => assert!(style.per_line > 1, "{text}: {refused:?}"),
    }
}

/// Returns a network, and one of the ways to write it.
fn network() -> impl Strategy<Value = (IpNet, String)> {
    let v4 = (any::<u32>(), 16..=32_u8).prop_map(|(bits, length)| IpNet::new(Ipv4Addr::from(bits).into(), length));
    let v6 = (any::<u128>(), 32..=128_u8)
        .prop_map(|(bits, length)| IpNet::new(Ipv6Addr::from(bits >> 3 | 1 << 125).into(), length));
    let host = any::<u32>().prop_map(|bits| IpNet::new(Ipv4Addr::from(bits | 1).into(), 32));
    (prop_oneof![v4, v6, host], select(&["/", "-", " - ", " – ", " to "])).prop_map(|(net, joint)| {
        let net = net.unwrap().trunc();
        match joint {
            _ if net.prefix_len() == net.max_prefix_len() => (net, net.addr().to_string()),
            "/" => (net, net.to_string().to_uppercase()),
            _ => (net, format!("{}{joint}{}", net.network(), net.broadcast())),
        }
    })
}

fn torrent() -> impl Strategy<Value = (InfoHash, String)> {
    (any::<[u8; 20]>().prop_map(InfoHash), 0..4).prop_map(|(hash, form)| match form {
        0 => (hash, hash.to_string().to_uppercase()),
        1 => (hash, format!("magnet:?xt=urn:btih:{hash}&dn=a+name")),
        _ => (hash, hash.to_string()),
    })
}

proptest! {
    #![proptest_config(crate::proptest_config())]

    #[test]
    fn saved_networks_are_read_exactly_or_refused(style in style(), all in prop::collection::vec(network(), 1..9)) {
        let (expected, written): (_, Vec<_>) = all.into_iter().unzip();
        check_style::<NetworkGrammar>(&style, &written, expected);
    }

    #[test]
    fn saved_torrents_are_read_exactly_or_refused(style in style(), all in prop::collection::vec(torrent(), 1..9)) {
        let (expected, written): (_, Vec<_>) = all.into_iter().unzip();
        check_style::<TorrentGrammar>(&style, &written, expected);
    }

    #[test]
    fn saved_clients_are_read_exactly_or_refused(
        style in style(), all in prop::collection::vec("-[A-Za-z]{2}([0-9]{4}-)?|M[0-9]-", 1..9),
    ) {
        check_style::<ClientGrammar>(&style, &all, all.clone());
    }

    #[test]
    fn any_client_is_read_back(agent in "agent:[ -~]{1,12}") {
        let mut entries = Vec::new();
        if Parser::<ClientGrammar>::default().parse_entry(&agent, &mut entries).is_ok() {
            let mut again = Vec::new();
            Parser::<ClientGrammar>::default().parse_entry(&quote_client(&entries[0]), &mut again).unwrap();
            prop_assert_eq!(&again[..], &entries[..1]);
        }
    }

    #[test]
    fn arbitrary_lines_never_panic(line in "(magnet:|agent:|1\\.2\\.3\\.4|::|=urn|[0-9a-f.:/,; \"#é–-]|.){0,30}") {
        let _ = Parser::<NetworkGrammar>::default().parse_entry(&line, &mut Vec::new());
        let _ = Parser::<TorrentGrammar>::default().parse_entry(&line, &mut Vec::new());
        let _ = Parser::<ClientGrammar>::default().parse_entry(&line, &mut Vec::new());
    }
}
