//! DNS updates in zones that contain other records, against Knot, BIND and PowerDNS.

use std::collections::BTreeSet;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::str::FromStr;

use domain::base::iana::Rtype;
use domain::base::{Message, MessageBuilder, Name, ToName, UnknownRecordData};
use proptest::prelude::*;
use proptest::sample::{select, subsequence};
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;
use tempfile::TempDir;
use tidings_edge::dns::EXAMPLE;
use tidings_testkit::figures::choose;
use tidings_testkit::process::Run;

use super::dns::{dns, set_weights, two_regions};
use super::name_servers::{A, SECRET, Server, settings};

/// Records that may exist beside the tracker's. `@` is the tracker's name, and `^` its parent.
const FOREIGN: [&str; 10] = [
    r#"@ 3600 TXT "v=spf1 mx -all""#,
    r#"@ 3600 TXT "two" "strings""#,
    r#"@ 3600 TXT "quote\" backslash\\ byte\233""#,
    r#"@ 3600 TXT "BITTORRENTS are not BEP 34""#,
    "@ 600 MX 10 mail.example.org.",
    "_tidings.@ 600 A 192.0.2.77",
    "www.@ 600 CNAME example.org.",
    "other.^ 600 A 192.0.2.78",
    "other.^ 600 AAAA 2001:db8::78",
    r#"other.^ 600 TXT "BITTORRENT UDP:1""#,
];
const WILDCARDS: [&[&str]; 6] = [
    &[],
    &["*.^ 600 A 192.0.2.80"],
    &["*.^ 600 A 192.0.2.80", "*.^ 600 AAAA 2001:db8::80", r#"*.^ 600 TXT "v=spf1 -all""#],
    &["*.^ 600 CNAME ns1.tracker.test."],
    &["*.^ 600 CNAME missing.tracker.test."],
    &["*.@ 600 A 192.0.2.81", r#"*.@ 600 TXT "them""#],
];

/// The TTL and RDATA of each record of one name and type.
type RecordSet = BTreeSet<(u32, Vec<u8>)>;

fn query(server: &Server, name: &str, kind: Rtype) -> RecordSet {
    let name = Name::<Vec<u8>>::from_str(name).unwrap();
    let mut message = MessageBuilder::new_stream_vec().question();
    message.push((&name, kind)).unwrap();
    let mut stream = TcpStream::connect(server.addr).unwrap();
    stream.write_all(message.finish().as_stream_slice()).unwrap();
    let mut length = [0; 2];
    stream.read_exact(&mut length).unwrap();
    let mut response = vec![0; u16::from_be_bytes(length).into()];
    stream.read_exact(&mut response).unwrap();
    let response = Message::from_octets(response).unwrap();
    let records = response.answer().unwrap().limit_to_in::<UnknownRecordData<_>>().map(Result::unwrap);
    let own = records.filter(|record| record.owner().name_eq(&name) && record.rtype() == kind);
    own.map(|record| (record.ttl().as_secs(), record.data().data().to_vec())).collect()
}

/// A tracker name with the foreign records around it, in zone file syntax.
struct Case {
    name: String,
    records: Vec<String>,
}

impl Case {
    fn new(name: &str, templates: &[&str]) -> Self {
        let parent = name.split_once('.').unwrap().1;
        let expand = |line: &&str| line.replace('@', &format!("{name}.")).replace('^', &format!("{parent}."));
        Self { name: name.into(), records: templates.iter().map(expand).collect() }
    }

    fn foreign_records(&self, server: &Server) -> Vec<RecordSet> {
        let read = |line: &String| {
            let words: Vec<_> = line.split(' ').collect();
            let mut set = query(server, words[0], words[2].parse().unwrap());
            set.retain(|(_, data)| !data[1..].starts_with(b"BITTORRENT UDP:69"));
            assert!(!set.is_empty(), "{} lacks {line}", server.addr);
            set
        };
        self.records.iter().map(read).collect()
    }

    fn apply(&self, dir: &Path, servers: &[Server], addresses: &[&str], service: &str) -> (i32, String) {
        let path = settings(dir, "case", servers, addresses, SECRET, "us");
        let text = fs::read_to_string(&path).unwrap();
        fs::write(&path, text.replace("announce.tracker.test", &self.name).replace("UDP:6969", service)).unwrap();
        dns(&path, &["apply"])
    }
}

fn start_servers(dir: &Path, cases: &[Case]) -> Vec<Server> {
    let records: String = cases.iter().flat_map(|case| &case.records).map(|line| format!("{line}\n")).collect();
    (0..4).map(|number| Server::with_records(dir, number, &records)).collect()
}

#[test]
#[ignore = "needs root, knotd, named, pdns_server, pdnsutil, python3, setpriv"]
fn foreign_records_never_change_and_name_resolves() {
    let mut runner = TestRunner::default();
    let random = |number: usize| {
        let foreign = subsequence(&FOREIGN[..], 0..=FOREIGN.len()).new_tree(&mut runner).unwrap().current();
        // The first cases cover each kind of wildcard for a name that does not exist yet.
        let templates = match WILDCARDS.get(number) {
            Some(wildcards) => wildcards.to_vec(),
            None => [foreign, select(&WILDCARDS[..]).new_tree(&mut runner).unwrap().current().to_vec()].concat(),
        };
        Case::new(&format!("announce.case{number}.tracker.test"), &templates)
    };
    let mut cases: Vec<_> = (0..choose(16, 200)).map(random).collect();
    cases.push(Case::new("tracker.test", &FOREIGN[..5]));
    let dir = TempDir::new().unwrap();
    let servers = start_servers(dir.path(), &cases);

    for case in &cases {
        let foreign = || servers.iter().map(|server| case.foreign_records(server)).collect::<Vec<_>>();
        let before = foreign();
        for (addresses, service) in [(&["192.0.2.1", "192.0.2.2"][..], "UDP:6969"), (&["192.0.2.2"], "UDP:6970")] {
            let (code, text) = case.apply(dir.path(), &servers, addresses, service);
            assert_eq!(code, 0, "{text}\n{:#?}", case.records);
            assert_eq!(foreign(), before, "{:#?}", case.records);
            for server in &servers {
                let found = query(server, &case.name, Rtype::A).into_iter().map(|(_, ip)| format!("192.0.2.{}", ip[3]));
                assert_eq!(found.collect::<Vec<_>>(), addresses, "{} {:#?}", server.addr, case.records);
                let texts = query(server, &case.name, Rtype::TXT).into_iter().map(|(_, data)| data[1..].to_vec());
                let services: Vec<_> = texts.filter(|text| text.starts_with(b"BITTORRENT ")).collect();
                assert_eq!(services, [format!("BITTORRENT {service}").into_bytes()], "{}", server.addr);
            }
            assert_eq!(case.apply(dir.path(), &servers, addresses, service).1.matches("is up to date").count(), 4);
        }
    }
}

#[test]
#[ignore = "acceptance"]
fn cname_is_reported_and_kept() {
    let cases = [
        Case::new("a.tracker.test", &["@ 600 CNAME ns1.tracker.test."]),
        Case::new("b.tracker.test", &["@ 600 CNAME example.org."]),
        Case::new("c.wild.tracker.test", &["@ 600 CNAME ns1.tracker.test.", "*.^ 600 A 192.0.2.80"]),
        Case::new("d.tracker.test", &["_tidings.@ 600 CNAME example.org."]),
    ];
    let dir = TempDir::new().unwrap();
    let servers = start_servers(dir.path(), &cases);
    for case in &cases {
        let (code, text) = case.apply(dir.path(), &servers, &["192.0.2.1"], "UDP:6969");
        assert!(code == 1 && text.matches(&format!("{} is a CNAME", case.name)).count() == 4, "{text}");
        for server in servers.iter() {
            case.foreign_records(server);
        }
    }
}

#[test]
#[ignore = "acceptance"]
fn weights_without_lua_keep_addresses() {
    let dir = TempDir::new().unwrap();
    let server = Server::new(dir.path(), 3);
    fs::write(dir.path().join("key"), SECRET).unwrap();
    let settings = two_regions(dir.path(), &format!("powerdns = \"http://{}\"", server.api));
    set_weights(dir.path(), [90, 10]);
    assert_eq!(dns(&settings, &["apply"]).0, 0);

    server.kill();
    let conf = dir.path().join("server3/pdns.conf");
    fs::write(&conf, fs::read_to_string(&conf).unwrap().replace("enable-lua-records=yes\n", "")).unwrap();
    server.start();
    // First the LUA record exists already, and then it would have to be created.
    for _ in 0..2 {
        let (code, text) = dns(&settings, &["apply"]);
        assert!(code == 1 && text.contains("enable-lua-records=yes"), "{text}");
        assert_eq!(server.count(A), Some(2));
    }
}

#[test]
#[ignore = "needs knotc, named-checkconf"]
fn documented_configurations_are_valid() {
    let guide = fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/docs/guide/edge.md")).unwrap();
    let zone = EXAMPLE.lines().find_map(|line| line.strip_prefix("zone = ")).unwrap().trim_matches('"');
    let dir = TempDir::new().unwrap();
    for (heading, check) in
        [("# knot.conf\n", "knotc --config conf conf-check"), ("// named.conf\n", "named-checkconf conf")]
    {
        let block = guide.split_once(heading).unwrap().1.split_once("```").unwrap().0;
        assert!(block.contains(&format!(" {zone}\n")) || block.contains(&format!("\"{zone}\"")), "not {zone}: {block}");
        fs::write(dir.path().join("conf"), block.replace('…', SECRET)).unwrap();
        let (code, text) = Command::new("sh").args(["-c", check]).current_dir(&dir).outcome();
        assert_eq!(code, 0, "{heading}{text}");
    }
}

/// PowerDNS 5.1 rejects any request that names LUA records, unless `enable-lua-record-updates` is set.
#[test]
#[ignore = "acceptance"]
fn update_without_weights_leaves_lua_records_alone() {
    let dir = TempDir::new().unwrap();
    let server = Server::with_records(dir.path(), 3, "announce 60 LUA LOC \"latlonloc()\"\n");
    let path = settings(dir.path(), "plain", std::slice::from_ref(&server), &["192.0.2.1"], SECRET, "us");
    let (code, text) = dns(&path, &["apply"]);
    assert_eq!((code, server.count(A)), (0, Some(1)), "{text}");
    let zone = "/api/v1/servers/localhost/zones/tracker.test.";
    let zone = tidings_testkit::http::get_with(server.api, zone, &format!("X-API-Key: {SECRET}\r\n")).text();
    assert!(zone.contains("latlonloc"), "the LUA record was deleted: {zone}");
}
