//! Offline analysis of a torrent's announce list.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;
use std::{fs, io};

use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA256, digest};
use serde::Serialize;
use torrust_bencode::{BDecodeOpt, BRefAccess, BencodeParseError, BencodeRef};
use url::{Host, Url};

/// A torrent with a million pieces takes 20 MB.
const MAX_FILE_BYTES: u64 = 64 << 20;
/// The nesting limit of libtorrent. The file tree of a v2 torrent nests once per directory.
const MAX_DEPTH: usize = 100;

/// Failure to load a torrent file.
#[derive(Debug, thiserror::Error)]
pub enum TorrentError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("torrent file exceeds {MAX_FILE_BYTES} bytes")]
    TooLarge,
    #[error("invalid torrent")]
    Bencode(#[from] BencodeParseError),
    #[error("invalid torrent: missing info dictionary")]
    MissingInfo,
}

/// The tracker-related fields of a torrent file.
#[derive(Debug, PartialEq, Eq, Serialize)]
struct Torrent {
    name: String,
    /// The v1 info hash if there is one, otherwise the v2 hash truncated to 20 bytes (BEP 52).
    info_hash: String,
    /// The truncated v2 hash of a hybrid torrent, under which v2 clients announce a second swarm.
    hybrid_info_hash: Option<String>,
    private: bool,
    /// The announce URLs by tier (BEP 12).
    tiers: Vec<Vec<String>>,
    /// Defects of the file that some clients tolerate.
    warnings: Vec<String>,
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
    /// Suggested announce list, with one tier per URL.
    suggested: Vec<Vec<String>>,
    dns: Vec<String>,
}

impl Torrent {
    fn parse(bytes: &[u8]) -> Result<Self, TorrentError> {
        let decode = |sorted| BencodeRef::decode(bytes, BDecodeOpt::new(MAX_DEPTH, sorted, false));
        let value = decode(false)?;
        let info = get(&value, "info").filter(|info| info.dict().is_some()).ok_or(TorrentError::MissingInfo)?;
        let tier = |tier| list(tier).filter_map(text).collect::<Vec<_>>();
        let lists = get(&value, "announce-list").into_iter().flat_map(list);
        let mut tiers: Vec<Vec<String>> = lists.map(tier).filter(|tier| !tier.is_empty()).collect();
        // Clients ignore `announce` if there is a list (BEP 12).
        if tiers.is_empty() {
            tiers.extend(get(&value, "announce").and_then(text).map(|url| vec![url]));
        }

        let mut warnings = Vec::new();
        if decode(true).is_err() {
            warnings
                .push("keys are not sorted (BEP 3); clients may reject the file or compute another info hash".into());
        }
        if let trailing @ 1.. = bytes.len() - value.buffer().len() {
            warnings.push(format!("the torrent is followed by {trailing} B of other data"));
        }
        let unusable = tiers.iter().flatten().filter(|url| parts(url).is_none());
        warnings.extend(unusable.map(|url| format!("{url:?} is not a UDP or HTTP announce URL, or lacks its port")));

        let hash = |algorithm| hex::encode(&digest(algorithm, info.buffer()).as_ref()[..20]);
        let is_v1 = get(info, "pieces").is_some();
        let is_v2 = get(info, "file tree").is_some();
        Ok(Self {
            name: get(info, "name").and_then(text).unwrap_or_default(),
            info_hash: hash(if is_v1 { &SHA1_FOR_LEGACY_USE_ONLY } else { &SHA256 }),
            hybrid_info_hash: (is_v1 && is_v2).then(|| hash(&SHA256)),
            private: get(info, "private").and_then(BRefAccess::int) == Some(1),
            tiers,
            warnings,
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

fn get<'a, 'b>(dictionary: &'a BencodeRef<'b>, key: &str) -> Option<&'a BencodeRef<'b>> {
    dictionary.dict()?.lookup(key.as_bytes())
}

fn list<'a, 'b>(value: &'a BencodeRef<'b>) -> impl Iterator<Item = &'a BencodeRef<'b>> {
    value.list().into_iter().flatten()
}

fn text(value: &BencodeRef<'_>) -> Option<String> {
    Some(String::from_utf8_lossy(value.bytes()?).into_owned())
}

/// The scheme, canonical host and port of a UDP or HTTP announce URL. UDP has no default port.
fn parts(text: &str) -> Option<(String, String, u16)> {
    // Browsers repair missing and surplus slashes, but clients do not.
    if text.split_once("://")?.1.starts_with('/') {
        return None;
    }
    let url = Url::parse(text).ok().filter(|url| matches!(url.scheme(), "udp" | "http" | "https"))?;
    // `Url` normalizes the host only for the schemes that it knows.
    let host = Host::parse(url.host_str()?.trim_end_matches('.')).ok()?;
    let port = url.port_or_known_default().filter(|port| *port != 0)?;
    Some((url.scheme().to_owned(), host.to_string(), port))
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
    /// Returns the torrent's info hash in hexadecimal, followed by the second one of a hybrid torrent.
    pub fn info_hashes(&self) -> impl Iterator<Item = &str> {
        std::iter::once(self.torrent.info_hash.as_str()).chain(self.torrent.hybrid_info_hash.as_deref())
    }

    /// Whether the torrent has the `private` flag (BEP 27).
    pub fn is_private(&self) -> bool {
        self.torrent.private
    }

    /// Analyzes the torrent at `path` and suggests an announce list for `hosts`, if any, on `port`.
    ///
    /// # Errors
    /// Fails if the file is unreadable, larger than 64 MiB, or not a torrent.
    pub fn analyze(path: &Path, hosts: &[String], port: u16) -> Result<Self, TorrentError> {
        if fs::metadata(path)?.len() > MAX_FILE_BYTES {
            return Err(TorrentError::TooLarge);
        }
        let torrent = Torrent::parse(&fs::read(path)?)?;
        // Within one tier, clients take a minute or more to leave a dead URL. Most try the next tier within seconds.
        let tiers = |scheme| hosts.iter().map(move |host| vec![format!("{scheme}://{host}:{port}/announce")]);
        let suggested: Vec<_> = tiers("udp").chain(tiers("http")).collect();
        Ok(Self { outages: torrent.outages(), dns: dns_records(&torrent, &suggested), torrent, suggested })
    }

    /// Whether clients cannot find peers even now: the torrent is private and has no usable tracker.
    pub fn lacks_peer_discovery(&self) -> bool {
        self.torrent.private && self.outages.is_empty()
    }

    /// Returns a tracker host whose loss would stop peer discovery.
    pub fn single_point_of_failure(&self) -> Option<&str> {
        self.outages.iter().find(|outage| !outage.works).map(|outage| outage.host.as_str())
    }

    /// Renders the report for a terminal.
    pub fn text(&self) -> String {
        let Torrent { name, info_hash, hybrid_info_hash, private, tiers, warnings } = &self.torrent;
        let private = if *private { "yes: DHT and peer exchange are disabled (BEP 27)" } else { "no" };
        // The name comes from an untrusted file.
        let name: String = name.chars().filter(|char| !char.is_control()).collect();
        let hybrid = hybrid_info_hash.as_ref().map(|v2| format!(" (v1)\n           {v2} (v2)")).unwrap_or_default();
        let mut out = format!("Torrent    {name}\nInfo hash  {info_hash}{hybrid}\nPrivate    {private}\n");
        for warning in warnings.iter() {
            out += &format!("Warning    {warning}\n");
        }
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
            out += "\nSuggested trackers (some clients announce to every tier):\n";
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
    fn spellings_of_a_host_are_one_host() {
        for (host, urls) in [
            ("a.example", ["udp://a.example", "http://user@a.example"]),
            ("a.example", ["udp://a.example:1", "http://user@a.example"]),
            ("a.example", ["UDP://A.Example.:1", "https://user:secret@a.example#b.example"]),
            ("[2001:db8::1]", ["udp://[2001:DB8:0::1]:1", "http://user@[2001:db8::1]/announce"]),
            ("xn--bcher-kva.example", ["udp://B\u{fc}cher.example:1", "http://xn--bcher-kva.example"]),
        ] {
            let tiers: String = urls.iter().map(|url| format!("l{}:{url}e", url.len())).collect();
            let report = report(&format!("d13:announce-listl{tiers}e4:infod7:privatei1eee"), &[]).unwrap();
            assert_eq!(report.outages, [Outage { host: host.into(), others: Vec::new(), works: false }], "{urls:?}");
        }
    }

    #[test]
    fn private_torrent_depends_on_trackers() {
        let torrent = |private: &str, list: &str| {
            let info = format!("d6:lengthi1e4:name1:a12:piece lengthi1e6:pieces20:aaaaaaaaaaaaaaaaaaaa{private}e");
            Torrent::parse(format!("d8:announce17:udp://a.example:1{list}4:info{info}e").as_bytes()).unwrap()
        };
        let works = |torrent: &Torrent| torrent.outages().iter().map(|outage| outage.works).collect::<Vec<_>>();
        let private = "7:privatei1e";
        let more = "13:announce-listll17:udp://a.example:1el17:udp://b.example:2ee";
        assert_eq!(works(&torrent("", "")), [true]);
        assert_eq!(works(&torrent(private, "")), [false]);
        assert_eq!(works(&torrent(private, more)), [true, true]);
        assert_eq!(dns_records(&torrent("", more), &[])[1], "b.example. IN TXT \"BITTORRENT UDP:2\"");
        // Computed with sha1sum.
        assert_eq!(torrent("", "").info_hash, "6c75d6c2b65879af45f5faa2f1fac2fa0a570384");
    }

    fn report(content: &str, hosts: &[&str]) -> Result<TorrentReport, TorrentError> {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(file.path(), content).unwrap();
        TorrentReport::analyze(file.path(), &Vec::from_iter(hosts.iter().map(|host| host.to_string())), 1)
    }

    #[test]
    fn defects_that_clients_tolerate_are_warnings() {
        let info = "d6:lengthi1e4:name1:a12:piece lengthi1e6:pieces20:aaaaaaaaaaaaaaaaaaaae";
        for (content, warning) in [
            (format!("d4:info{info}1:a0:e"), "not sorted"),
            (format!("d4:info{info}e\n"), "followed by 1 B"),
            (format!("d4:info{info}e\r\n"), "followed by 2 B"),
            (format!("d8:announce9:wss://a:14:info{info}e"), "not a UDP or HTTP"),
        ] {
            let report = report(&content, &[]).unwrap();
            assert_eq!(report.torrent.info_hash, "6c75d6c2b65879af45f5faa2f1fac2fa0a570384");
            assert!(report.torrent.warnings.len() == 1 && report.text().contains(warning), "{}", report.text());
        }
        for invalid in ["", "<html>", "d4:infoi1ee", "d4:infod"] {
            assert!(report(invalid, &[]).is_err(), "{invalid}");
        }
    }

    #[test]
    fn hybrid_has_both_hashes_of_the_info_as_written() {
        // Computed with sha1sum and sha256sum.
        let torrent = report("d4:infod6:pieces0:9:file treedeee", &[]).unwrap().torrent;
        assert_eq!(torrent.info_hash, "0ce995af0a4772da65c24c5a26aa2773a8f84cb8");
        assert_eq!(torrent.hybrid_info_hash.as_deref(), Some("1e629e47d335f70f5c5bc9889915e7707e724568"));
    }

    #[test]
    fn private_torrent_needs_a_usable_tracker() {
        for (url, is_usable) in [
            ("", false),
            ("udp://a", false),
            ("wss://a:1", false),
            ("http://a:0", false),
            ("a", false),
            ("http://a", true),
        ] {
            let lacks = |private| {
                let content = format!("d8:announce{}:{url}4:infod7:privatei{private}eee", url.len());
                report(&content, &[]).unwrap().lacks_peer_discovery()
            };
            assert_eq!([lacks(0), lacks(1)], [false, !is_usable], "{url}");
        }
        assert!(report("d4:infod7:privatei1eee", &[]).unwrap().lacks_peer_discovery());
    }

    #[test]
    fn suggests_one_tier_per_url() {
        let expected = ["udp://a", "udp://b", "http://a", "http://b"].map(|url| [format!("{url}:1/announce")]);
        assert_eq!(report("d4:infodee", &["a", "b"]).unwrap().suggested, expected);
    }
}
