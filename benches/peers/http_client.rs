//! The HTTP announce workload and a minimal client.

use std::collections::HashSet;
use std::fmt::Write as _;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddrV4, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

/// Number of distinct peers. All share one address, so they differ by swarm and port.
pub const ANNOUNCES: usize = 100_000;
/// The `numwant` of every announce.
pub const PEERS_WANTED: usize = 30;

/// The peers of a workload, and how they connect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Population {
    /// As in the UDP workload: 20 peers per swarm on average, three quarters of them seeders. Uses keep-alive.
    Mixed,
    /// 100 leechers per swarm on average, so that every tracker returns [`PEERS_WANTED`]. One connection per announce.
    Leechers,
}

/// Generates the info hashes of a population.
pub fn info_hashes(population: Population) -> Vec<[u8; 20]> {
    let mut random = StdRng::seed_from_u64(0x7469_6469_6e67_7300);
    let swarms = if population == Population::Mixed { 5_000 } else { 1_000 };
    let info_hash = |_| {
        let mut hash = [0; 20];
        random.fill_bytes(&mut hash);
        hash
    };
    (0..swarms).map(info_hash).collect()
}

/// Generates a deterministic list of request targets (`/announce?...`).
pub fn announces(population: Population) -> Vec<String> {
    let mut random = StdRng::seed_from_u64(0x7469_6469_6e67_7301);
    let hashes: Vec<String> = info_hashes(population).iter().map(|hash| percent_encode(hash)).collect();
    let mut seen = HashSet::new();
    let mut announces = Vec::with_capacity(ANNOUNCES);
    while announces.len() < ANNOUNCES {
        let swarm = (random.next_u64() % hashes.len() as u64) as usize;
        let port = 1024 + random.next_u64() % (65_536 - 1024);
        let left = if population == Population::Mixed && random.next_u64() % 4 < 3 { 0 } else { 50 };
        if seen.insert((swarm, port)) {
            announces.push(format!(
                "/announce?info_hash={}&peer_id=-TI0100-{:012}&port={port}&uploaded=50&downloaded=50&left={left}\
                 &event=started&numwant={PEERS_WANTED}&compact=1",
                hashes[swarm],
                announces.len(),
            ));
        }
    }
    announces
}

/// Percent-encodes all but the unreserved characters of RFC 3986, as libtorrent does.
fn percent_encode(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, &byte| {
        if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            text.push(char::from(byte));
        } else {
            write!(text, "%{byte:02x}").expect("writing into a string cannot fail");
        }
        text
    })
}

#[derive(Debug)]
pub struct Client {
    reader: BufReader<TcpStream>,
    host: SocketAddrV4,
}

impl Client {
    /// Connects to `host` and sets read and write timeouts.
    pub fn connect(host: SocketAddrV4) -> Result<Self> {
        let limit = Duration::from_secs(10);
        let stream = TcpStream::connect_timeout(&host.into(), limit)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(limit))?;
        stream.set_write_timeout(Some(limit))?;
        Ok(Self { reader: BufReader::new(stream), host })
    }

    /// Requests `target` and returns the reply's body.
    pub fn get(&mut self, target: &str) -> Result<Vec<u8>> {
        let request = format!("GET {target} HTTP/1.1\r\nHost: {}\r\n\r\n", self.host);
        self.reader.get_mut().write_all(request.as_bytes())?;
        let mut line = String::new();
        self.reader.read_line(&mut line)?;
        ensure!(line.starts_with("HTTP/1.1 200"), "unexpected status {line:?} for {target}");
        let mut length = None;
        loop {
            line.clear();
            ensure!(self.reader.read_line(&mut line)? > 0, "connection closed in the middle of a response");
            let Some((name, value)) = line.split_once(':') else { break };
            if name.eq_ignore_ascii_case("content-length") {
                length = Some(value.trim().parse()?);
            }
        }
        let mut body = vec![0; length.context("response has no Content-Length")?];
        self.reader.read_exact(&mut body)?;
        Ok(body)
    }
}

/// Number of compact IPv4 peers in the bencoded reply to an announce, `None` if it has no such list.
pub fn peers_in(body: &[u8]) -> Option<usize> {
    const KEY: &[u8] = b"5:peers";
    let start = body.windows(KEY.len()).position(|window| window == KEY)? + KEY.len();
    let digits = body[start..].split(|&byte| byte == b':').next()?;
    Some(std::str::from_utf8(digits).ok()?.parse::<usize>().ok()? / 6)
}
