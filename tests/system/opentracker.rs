//! A differential test against Debian's opentracker.
//!
//! Both trackers get the same swarm and then the same generated announce, whose fields are ordinary, absent or at their
//! bounds. Whatever they do differently must be a row of `docs/guide/opentracker.md`, and each of those rows must occur.

use std::collections::BTreeSet;
use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::path::Path;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tempfile::TempDir;
use tidings_testkit::cluster::private::info_hash;
use tidings_testkit::http::{self, compact_peers, escaped};
use tidings_testkit::network::Network;
use tidings_testkit::process::Process;
use tidings_testkit::tracker::TrackerProcess;
use tidings_testkit::udp_client::{Announce, Client, STARTED, STOPPED, be32, leecher, next_transaction};
use tidings_testkit::wait::wait_until;

/// Per transport.
const CASES: u32 = 600;
/// The ports of a swarm's seeders and leechers begin here.
const FIRST_SEEDER: u16 = 10_000;
const FIRST_LEECHER: u16 = 20_000;
/// The numbers of seeders and leechers. In the last swarm, every reply is full.
const SWARMS: [(u16, u16); 5] = [(1, 0), (0, 1), (3, 4), (30, 2), (10, 220)];
/// The fewest peers to which Tidings shortens a reply.
const MIN_REPLY_SIZE: usize = 10;

/// The forms of each HTTP parameter. The first is the ordinary one, and an empty one leaves the parameter out.
const PARAMETERS: [&[&str]; 9] = [
    &["port=6881", "", "port=0", "port=1", "port=65535", "port=65536", "port=", "port=%36881"],
    &["left=1000", "", "left=0", "left=0", "left=-1", "left=4294967296", "left=9223372036854775807", "left="],
    &["event=started", "", "event=", "event=completed", "event=stopped", "event=paused", "event=other"],
    &["", "numwant=0", "numwant=1", "numwant=50", "numwant=200", "numwant=201", "numwant=-1", "numwant="],
    &["compact=1", "", "compact=0"],
    &["peer_id=-TR4060-0123456789ab", "", "peer_id=short"],
    &["uploaded=0&downloaded=0", "", "uploaded=-1&downloaded=18446744073709551615"],
    &["key=1A2B3C4D", "", "key=", "no_peer_id=1"],
    &["", "ip=192.0.2.1", "ipv6=2001:db8::1"],
];
/// Those forms that opentracker refuses.
const MALFORMED: [&str; 6] = ["port=65536", "port=", "left=", "numwant=", "compact=0", "peer_id=short"];
const PATHS: [&str; 5] = ["/announce", "/announce.php", "/a", "/", "/tracker/announce"];

/// A deliberate difference.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Difference {
    Itself,
    FewerPeers,
    NoPort,
    UdpDefault,
    LargeLeft,
    Malformed,
    Path,
    HexHash,
    PlusInHash,
}

/// How the row of each difference begins.
const ROWS: [(Difference, &str); 9] = [
    (Difference::Itself, "| The announcing peer |"),
    (Difference::FewerPeers, "| The size of a reply"),
    (Difference::NoPort, "| Port 0"),
    (Difference::UdpDefault, "| A `num_want` of"),
    (Difference::LargeLeft, "| A `left` that is a multiple"),
    (Difference::Malformed, "| A malformed"),
    (Difference::Path, "| A path that"),
    (Difference::HexHash, "| An `info_hash` of 40"),
    (Difference::PlusInHash, "| An unescaped `+`"),
];

/// A generated announce.
struct Case {
    request: Request,
    /// The port under which a tracker may list the client.
    port: u16,
    /// The differences that it may show.
    excuses: BTreeSet<Difference>,
}

enum Request {
    Udp(Announce),
    /// The request target.
    Http(String),
}

/// What a tracker has made of an announce that it has served.
#[derive(Debug)]
struct Served {
    /// The ports of the peers in the reply.
    reply: Vec<u16>,
    /// The numbers of seeders and leechers in the swarm afterwards.
    swarm: [u32; 2],
}

struct Tracker {
    udp: Client,
    http: SocketAddr,
}

/// Returns the first form, or with a chance of one in three any of them.
fn vary<T: Copy>(forms: &[T], random: &mut StdRng) -> T {
    if random.random_ratio(1, 3) { *forms.choose(random).unwrap() } else { forms[0] }
}

/// Returns an info hash whose first byte is a plus sign.
fn torrent(number: u32) -> [u8; 20] {
    let mut hash = info_hash(number);
    hash[0] = b'+';
    hash
}

impl Case {
    fn new(request: Request, port: u16, excuses: &[(Difference, bool)]) -> Self {
        let applicable = excuses.iter().filter(|(_, applies)| *applies).map(|(difference, _)| *difference);
        Self { request, port, excuses: applicable.collect() }
    }

    fn udp(info_hash: [u8; 20], random: &mut StdRng) -> Self {
        let announce = Announce {
            info_hash,
            peer_id: vary(&[*b"-TR4060-0123456789ab", [0; 20]], random),
            left: vary(&[1000, 0, 0, 0, -1, 1 << 32, i64::MAX], random),
            // Started, none, completed, stopped, paused and unknown.
            event: vary(&[2, 0, 1, 3, 4, u32::MAX], random),
            num_want: vary(&[50, i32::MIN, -1, 0, 1, 200, 201, i32::MAX], random),
            port: vary(&[6881, 0, 1, u16::MAX], random),
            downloaded: 0,
        };
        let excuses = [
            (Difference::FewerPeers, announce.left == 0 || announce.event != STARTED),
            (Difference::NoPort, announce.port <= 1),
            (Difference::UdpDefault, announce.num_want <= 0),
        ];
        Self::new(Request::Udp(announce), announce.port, &excuses)
    }

    fn http(info_hash: [u8; 20], random: &mut StdRng) -> Self {
        let escaped = escaped(&info_hash);
        let hash = match random.random_range(0..20) {
            0 => format!("info_hash={}", escaped.replace('%', "")),
            1 => format!("info_hash=+{}", &escaped[3..]),
            2 => format!("info%5Fhash={escaped}"),
            _ => format!("info_hash={}", escaped.to_uppercase()),
        };
        let path = if hash.starts_with("info_hash") { vary(&PATHS, random) } else { PATHS[0] };
        let mut parameters = PARAMETERS.map(|forms| vary(forms, random)).to_vec();
        let port = parameters[0].replace("%36", "6").trim_start_matches("port=").parse().unwrap_or(0);
        parameters.retain(|parameter| !parameter.is_empty());
        let has = |form| parameters.contains(&form);
        let excuses = [
            (Difference::FewerPeers, has("left=0") || !has("event=started")),
            (Difference::NoPort, port <= 1),
            (Difference::LargeLeft, has("left=4294967296")),
            (Difference::Malformed, MALFORMED.into_iter().any(has)),
            (Difference::Path, !path.starts_with("/a")),
            (Difference::HexHash, !hash.contains('%')),
            (Difference::PlusInHash, hash.contains('+')),
        ];
        Self::new(Request::Http(format!("{path}?{hash}&{}", parameters.join("&"))), port, &excuses)
    }

    fn describe(&self) -> String {
        match &self.request {
            Request::Udp(Announce { left, event, num_want, port, .. }) => {
                format!("UDP left={left} event={event} num_want={num_want} port={port}")
            }
            Request::Http(target) => target.clone(),
        }
    }

    fn wants_peers(&self) -> bool {
        match &self.request {
            Request::Udp(announce) => announce.event != STOPPED,
            Request::Http(target) => !target.contains("event=stopped") && !target.contains("numwant=0"),
        }
    }

    /// Returns the differences between the trackers, or what no documented difference explains.
    fn compare(&self, theirs: Option<&Served>, ours: &Served) -> Result<Vec<Difference>, &'static str> {
        let excuse = |causes: &[Difference], otherwise| {
            causes.iter().copied().find(|cause| self.excuses.contains(cause)).ok_or(otherwise)
        };
        if ours.reply.contains(&self.port) {
            return Err("Tidings returns the client to itself");
        }
        if self.excuses.contains(&Difference::PlusInHash) {
            // The trackers read different info hashes, and the swarm has opentracker's.
            return if ours.reply.is_empty() { Ok(vec![Difference::PlusInHash]) } else { Err("a plus is no space") };
        }
        if self.wants_peers() && ours.reply.is_empty() {
            return Err("Tidings returns no peers");
        }
        let Some(theirs) = theirs else {
            let causes = [Difference::Path, Difference::HexHash, Difference::Malformed];
            return Ok(vec![excuse(&causes, "only opentracker refuses")?]);
        };

        let mut differences = Vec::new();
        let others = theirs.reply.iter().filter(|port| **port != self.port).count();
        if others < theirs.reply.len() {
            differences.push(Difference::Itself);
        }
        if !(others..=theirs.reply.len()).contains(&ours.reply.len()) {
            let is_at_limit = (MIN_REPLY_SIZE..others).contains(&ours.reply.len());
            let causes: &[_] =
                if is_at_limit { &[Difference::FewerPeers, Difference::UdpDefault] } else { &[Difference::UdpDefault] };
            differences.push(excuse(causes, "the numbers of peers differ")?);
        }
        if theirs.swarm != ours.swarm {
            differences.push(excuse(&[Difference::NoPort, Difference::LargeLeft], "the swarms differ")?);
        }
        Ok(differences)
    }
}

impl Tracker {
    fn populate(&self, info_hash: [u8; 20], (seeders, leechers): (u16, u16)) {
        let peer = |port, left| Announce { info_hash, left, num_want: 1, ..leecher(port) };
        let seeders = (0..seeders).map(|number| peer(FIRST_SEEDER + number, 0));
        let leechers = (0..leechers).map(|number| peer(FIRST_LEECHER + number, 1));
        // One at a time would be slow, and all at once would overflow a receive buffer.
        self.udp.announce_all(32, seeders.chain(leechers));
    }

    /// Returns `None` if the announce is refused.
    fn serve(&self, info_hash: [u8; 20], request: &Request) -> Option<Served> {
        let reply = match request {
            Request::Udp(announce) => {
                let reply = self.udp.request(&announce.bytes(self.udp.id, next_transaction()))?;
                if be32(&reply) != 1 {
                    return None;
                }
                reply[20..].chunks(6).map(|peer| u16::from_be_bytes([peer[4], peer[5]])).collect()
            }
            Request::Http(target) => {
                let reply = http::get(self.http, target);
                if reply.status != 200 || reply.contains(b"failure reason") {
                    return None;
                }
                ports(&reply)
            }
        };
        let [seeders, _, leechers] = self.udp.scrape(&[info_hash])[0];
        Some(Served { reply, swarm: [seeders, leechers] })
    }
}

/// Returns the ports in a compact peer list, or in a list of dictionaries.
fn ports(reply: &http::Reply) -> Vec<u16> {
    if !reply.contains(b"5:peersl") {
        return compact_peers(reply).iter().map(SocketAddr::port).collect();
    }
    reply.text().split("4:porti").skip(1).map(|rest| rest.split_once('e').unwrap().0.parse().unwrap()).collect()
}

/// Starts opentracker for `torrents`. Debian's build serves only listed torrents, and reads the list as nobody.
pub fn start_opentracker(network: &Network, node: &str, directory: &Path, torrents: &[[u8; 20]]) -> Process {
    let root = directory.join(format!("{node}-root"));
    fs::create_dir_all(&root).unwrap();
    let lines = torrents.iter().map(|hash| escaped(hash).replace('%', "") + "\n");
    fs::write(root.join("whitelist"), lines.collect::<String>()).unwrap();
    let addr = SocketAddr::new(network.ip(node).into(), 6969);
    let (region, _) = node.split_once('-').unwrap();
    let mut command = network.command(region, Path::new("opentracker"));
    command.args(["-i", &addr.ip().to_string(), "-p", "6969", "-P", "6969", "-u", "nobody", "-w", "whitelist", "-d"]);
    command.arg(root);
    let process = Process::start("opentracker", command);
    // It loads the list after it has begun to listen.
    let stop = format!("GET {}", http::announce_target(&torrents[0], 1, "&event=stopped"));
    let is_serving = || TcpStream::connect(addr).is_ok() && http::send(addr, &stop, "").unwrap().contains(b"interval");
    network.enter(region, || wait_until("opentracker serves", is_serving));
    process
}

#[test]
#[ignore = "needs root, opentracker"]
fn differs_only_as_documented() {
    let network = Network::loopback();
    let directory = TempDir::new().unwrap();
    let torrents: Vec<_> = (0..2 * CASES).map(torrent).collect();
    let _process = start_opentracker(&network, "eu-1", directory.path(), &torrents);
    let addr = SocketAddr::new(network.ip("eu-1").into(), 6969);
    let opentracker = Tracker { udp: Client::new(addr), http: addr };
    let node = TrackerProcess::start(&[]);
    let tidings = Tracker { udp: Client::new(node.udp[0]), http: node.http[0] };

    let mut random = StdRng::seed_from_u64(1);
    let mut seen = BTreeSet::new();
    let mut unexplained = Vec::new();
    for (number, info_hash) in torrents.into_iter().enumerate() {
        let case = if number % 2 == 0 { Case::udp(info_hash, &mut random) } else { Case::http(info_hash, &mut random) };
        let swarm = *SWARMS.choose(&mut random).unwrap();
        let [theirs, ours] = [&opentracker, &tidings].map(|tracker| {
            tracker.populate(info_hash, swarm);
            tracker.serve(info_hash, &case.request)
        });
        match ours.as_ref().ok_or("Tidings refuses").and_then(|ours| case.compare(theirs.as_ref(), ours)) {
            Ok(differences) => seen.extend(differences),
            Err(what) => {
                let [theirs, ours] = [theirs, ours].map(|served| served.map(|it| (it.reply.len(), it.swarm)));
                unexplained.push(format!("{what}: {} in {swarm:?}: {theirs:?}, {ours:?}", case.describe()));
            }
        }
    }
    assert!(unexplained.is_empty(), "{} of {} announces:\n{}", unexplained.len(), 2 * CASES, unexplained.join("\n"));

    let guide = include_str!("../../docs/guide/opentracker.md");
    for (difference, row) in ROWS {
        assert!(seen.contains(&difference), "{difference:?} did not occur");
        assert!(guide.contains(row), "the guide lacks {row}");
    }
}
