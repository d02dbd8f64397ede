//! Offline analysis of a torrent's announce list.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;
use std::{fs, io};

use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA256, digest};
use serde::Serialize;
use tidings_protocol::bencode::{self, Value};

/// A torrent with a million pieces takes 20 MB.
const MAX_FILE_BYTES: u64 = 64 << 20;
const DEFAULT_PORTS: [(&str, u16); 2] = [("http", 80), ("https", 443)];

/// Failure to load a torrent file.
#[derive(Debug, thiserror::Error)]
pub enum TorrentError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("torrent file exceeds {MAX_FILE_BYTES} bytes")]
    TooLarge,
    #[error("invalid torrent")]
    Bencode(#[from] bencode::Error),
    #[error("invalid torrent: missing info dictionary")]
    MissingInfo,
}

/// The tracker-related fields of a torrent file.
#[derive(Debug, PartialEq, Eq, Serialize)]
struct Torrent {
    name: String,
    /// The v1 info hash if there is one, otherwise the v2 hash truncated to 20 bytes (BEP 52).
    info_hash: String,
    private: bool,
    /// The announce URLs by tier (BEP 12).
    tiers: Vec<Vec<String>>,
}

/// Effect of losing one tracker host.
#[derive(Debug, PartialEq, Eq, Serialize)]
struct Outage {
    host: String,
    /// Hosts that clients fail over to.
    others: Vec<String>,
    /// Whether peer discovery still works, through another tracker or through DHT and peer exchange.
    works: bool,
}

/// Failover analysis of a torrent. Serializes to the output of `tidings probe torrent --json`.
#[derive(Serialize)]
pub struct TorrentReport {
    torrent: Torrent,
    outages: Vec<Outage>,
    /// Suggested announce list, with one tier per transport.
    suggested: Vec<Vec<String>>,
    dns: Vec<String>,
}

impl Torrent {
    fn parse(bytes: &[u8]) -> Result<Self, TorrentError> {
        let value = bencode::parse(bytes)?;
        let info = value.get("info").ok_or(TorrentError::MissingInfo)?;
        let raw = bencode::raw_value(bytes, b"info")?.ok_or(TorrentError::MissingInfo)?;
        let algorithm = if info.get("pieces").is_some() { &SHA1_FOR_LEGACY_USE_ONLY } else { &SHA256 };
        let text = |value: &Value<'_>| Some(String::from_utf8_lossy(value.as_bytes()?).into_owned());
        let tier = |tier: &Value<'_>| tier.as_list().unwrap_or_default().iter().filter_map(text).collect::<Vec<_>>();
        let lists = value.get("announce-list").and_then(Value::as_list).unwrap_or_default();
        let mut tiers: Vec<Vec<String>> = lists.iter().map(tier).filter(|tier| !tier.is_empty()).collect();
        // Clients ignore `announce` if there is a list (BEP 12).
        if tiers.is_empty() {
            tiers.extend(value.get("announce").and_then(text).map(|url| vec![url]));
        }
        Ok(Self {
            name: info.get("name").and_then(text).unwrap_or_default(),
            info_hash: hex::encode(&digest(algorithm, raw).as_ref()[..20]),
            private: info.get("private").and_then(Value::as_int) == Some(1),
            tiers,
        })
    }

    fn outages(&self) -> Vec<Outage> {
        let mut hosts: Vec<String> = Vec::new();
        for (_, host, _) in self.tiers.iter().flatten().filter_map(|url| parts(url)) {
            if !hosts.contains(&host) {
                hosts.push(host);
            }
        }
        let without = |host: &String| hosts.iter().filter(|other| *other != host).cloned().collect::<Vec<_>>();
        let outage = |host: &String| {
            let others = without(host);
            Outage { host: host.clone(), works: !self.private || !others.is_empty(), others }
        };
        hosts.iter().map(outage).collect()
    }
}

/// The scheme, host and port of an announce URL.
fn parts(url: &str) -> Option<(String, String, u16)> {
    let (scheme, rest) = url.trim().split_once("://")?;
    let scheme = scheme.to_ascii_lowercase();
    let authority = rest.split(['/', '?']).next()?;
    let (host, port) =
        match authority.rsplit_once(':').filter(|(host, _)| !host.starts_with('[') || host.ends_with(']')) {
            Some((host, port)) => (host, port.parse().ok()?),
            None => (authority, DEFAULT_PORTS.iter().find(|(of, _)| *of == scheme)?.1),
        };
    (!host.is_empty()).then(|| (scheme, host.to_ascii_lowercase(), port))
}

/// Builds a BEP 34 TXT record for each tracker host name, with ports in order of preference.
fn dns_records(torrent: &Torrent, suggested: &[Vec<String>]) -> Vec<String> {
    let urls = if suggested.is_empty() { &torrent.tiers } else { suggested };
    let mut ports: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (scheme, host, port) in urls.iter().flatten().filter_map(|url| parts(url)) {
        let is_name = host.parse::<std::net::IpAddr>().is_err() && !host.starts_with('[');
        let word = format!("{}:{port}", if scheme == "udp" { "UDP" } else { "TCP" });
        let words = ports.entry(host).or_default();
        if is_name && !words.contains(&word) {
            words.push(word);
        }
    }
    let named = ports.into_iter().filter(|(_, words)| !words.is_empty());
    named.map(|(host, words)| format!("{host}. IN TXT \"BITTORRENT {}\"", words.join(" "))).collect()
}

impl TorrentReport {
    /// Analyzes the torrent at `path` and suggests an announce list for `hosts`, if any, on `port`.
    ///
    /// # Errors
    /// Fails if the file is unreadable, larger than 64 MiB, or not a canonically encoded torrent.
    pub fn analyze(path: &Path, hosts: &[String], port: u16) -> Result<Self, TorrentError> {
        if fs::metadata(path)?.len() > MAX_FILE_BYTES {
            return Err(TorrentError::TooLarge);
        }
        let torrent = Torrent::parse(&fs::read(path)?)?;
        let tier = |scheme| hosts.iter().map(|host| format!("{scheme}://{host}:{port}/announce")).collect();
        let suggested = if hosts.is_empty() { Vec::new() } else { vec![tier("udp"), tier("http")] };
        Ok(Self { outages: torrent.outages(), dns: dns_records(&torrent, &suggested), torrent, suggested })
    }

    /// Returns a tracker host whose loss would stop peer discovery.
    pub fn single_point_of_failure(&self) -> Option<&str> {
        self.outages.iter().find(|outage| !outage.works).map(|outage| outage.host.as_str())
    }

    /// Renders the report for a terminal.
    pub fn text(&self) -> String {
        let Torrent { name, info_hash, private, tiers } = &self.torrent;
        let private = if *private { "yes: DHT and peer exchange are disabled (BEP 27)" } else { "no" };
        // The name comes from an untrusted file.
        let name: String = name.chars().filter(|char| !char.is_control()).collect();
        let mut out = format!("Torrent    {name}\nInfo hash  {info_hash}\nPrivate    {private}\n");
        let list = |out: &mut String, tiers: &[Vec<String>]| {
            for (number, tier) in tiers.iter().enumerate() {
                // Writing to a string cannot fail.
                let _ = writeln!(out, "  tier {}  {}", number + 1, tier.join("  ").escape_debug());
            }
        };
        out += if tiers.is_empty() { "\nNo trackers.\n" } else { "\nTrackers, in failover order:\n" };
        list(&mut out, tiers);
        for Outage { host, others, works } in &self.outages {
            let then = match (&others[..], works) {
                ([], true) => "clients fall back to DHT and peer exchange".into(),
                ([], false) => "peer discovery stops".into(),
                (others, _) => format!("clients use {}", others.join(", ")),
            };
            let _ = writeln!(out, "If {} is down, {then}.", host.escape_debug());
        }
        if !self.suggested.is_empty() {
            out += "\nSuggested trackers:\n";
            list(&mut out, &self.suggested);
        }
        if !self.dns.is_empty() {
            let _ = writeln!(out, "\nDNS records (BEP 34):\n  {}", self.dns.join("\n  "));
        }
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn splits_announce_urls() {
        let found = |url: &str| parts(url).map(|(scheme, host, port)| format!("{scheme} {host} {port}"));
        assert_eq!(found("udp://Tracker.example.org:6969/announce").unwrap(), "udp tracker.example.org 6969");
        assert_eq!(found("https://a.example/announce?passkey=1").unwrap(), "https a.example 443");
        assert_eq!(found("http://[2001:db8::1]:80/announce").unwrap(), "http [2001:db8::1] 80");
        assert_eq!(found("http://[2001:db8::1]/announce").unwrap(), "http [2001:db8::1] 80");
        assert!([found("udp://a.example/announce"), found("nonsense"), found("udp://:1/")].iter().all(Option::is_none));
    }

    #[test]
    fn private_torrent_depends_on_trackers() {
        let torrent = |private: &str, list: &str| {
            let info = format!("d6:lengthi1e4:name1:a12:piece lengthi1e6:pieces20:aaaaaaaaaaaaaaaaaaaa{private}e");
            Torrent::parse(format!("d8:announce17:udp://a.example:1{list}4:info{info}e").as_bytes()).unwrap()
        };
        let works = |torrent: &Torrent| torrent.outages().iter().map(|outage| outage.works).collect::<Vec<_>>();
        let (private, more) = ("7:privatei1e", "13:announce-listll17:udp://a.example:1el17:udp://b.example:2ee");
        assert_eq!(works(&torrent("", "")), [true]);
        assert_eq!(works(&torrent(private, "")), [false]);
        assert_eq!(works(&torrent(private, more)), [true, true]);
        assert_eq!(dns_records(&torrent("", more), &[])[1], "b.example. IN TXT \"BITTORRENT UDP:2\"");
        // Computed with sha1sum.
        assert_eq!(torrent("", "").info_hash, "6c75d6c2b65879af45f5faa2f1fac2fa0a570384");
    }
}
