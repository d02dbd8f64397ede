//! `tidings probe torrent`: what the clients of a torrent do when one of its trackers is away.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::path::PathBuf;

use anyhow::{Context, anyhow};
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA256, digest};
use serde::Serialize;

use crate::failure::Failure;
use crate::output::print;
use tidings_protocol::bencode::{self, Value};

/// The largest file that is read, in bytes: a torrent with a million pieces takes 20 MB.
const MAX_FILE: u64 = 64 << 20;
/// The port of a tracker whose URL names none.
const DEFAULT_PORTS: [(&str, u16); 2] = [("http", 80), ("https", 443)];

/// Say what the clients of a torrent do when one of its trackers is away
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "\
It reads the file and asks no tracker. With --host it also suggests an announce list that has all of these, and DNS records that
tell clients of their ports (BEP 34).

Examples:
  tidings probe torrent release.torrent
  tidings probe torrent release.torrent --host eu.example.org --host us.example.org

Exit codes: 0 new peers find others while any one tracker is away, 1 they do not, 2 the file is no torrent.")]
pub struct TorrentArgs {
    file: PathBuf,
    /// A host of your tracker, for a suggested announce list. Repeat it for several
    #[arg(long, value_name = "NAME")]
    host: Vec<String>,
    /// The port of your tracker, for UDP and HTTP
    #[arg(long, value_name = "PORT", default_value = "6969")]
    port: u16,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

/// What matters in a torrent file.
#[derive(Debug, PartialEq, Eq, Serialize)]
struct Torrent {
    name: String,
    /// The info hash that clients announce: that of version 1 if there is one, else the first 20 bytes of that of version 2.
    info_hash: String,
    private: bool,
    /// The announce URLs by tier (BEP 12).
    tiers: Vec<Vec<String>>,
}

/// What happens while a host is away.
#[derive(Debug, PartialEq, Eq, Serialize)]
struct Away {
    host: String,
    /// The other hosts, which clients then use.
    others: Vec<String>,
    /// Whether new peers find others: by another tracker, or by DHT and peer exchange.
    works: bool,
}

#[derive(Serialize)]
struct Report<'a> {
    torrent: &'a Torrent,
    away: &'a [Away],
    /// A tier for each transport; empty without `--host`.
    suggested: Vec<Vec<String>>,
    dns: Vec<String>,
}

impl TorrentArgs {
    /// Reads the file and prints what it means.
    ///
    /// # Errors
    /// [`Failure::Settings`] if it is no torrent, [`Failure::Run`] if a torrent depends on a single host.
    pub fn run(&self) -> Result<(), Failure> {
        let torrent = self.read().map_err(Failure::Settings)?;
        let away = torrent.away();
        let suggested = match &self.host[..] {
            [] => Vec::new(),
            hosts => ["udp", "http"]
                .map(|scheme| hosts.iter().map(|host| format!("{scheme}://{host}:{}/announce", self.port)).collect())
                .into(),
        };
        let report = Report { torrent: &torrent, away: &away, dns: dns_records(&torrent, &suggested), suggested };
        if self.json {
            let json = serde_json::to_string_pretty(&report).context("the result cannot be printed as JSON")?;
            print(&format!("{json}\n"))?;
        } else {
            print(&report.text())?;
        }
        match away.iter().find(|away| !away.works) {
            Some(away) => Err(Failure::Run(anyhow!("new peers find no others while {} is away", away.host))),
            None => Ok(()),
        }
    }

    fn read(&self) -> anyhow::Result<Torrent> {
        let named = || self.file.display().to_string();
        let length = fs::metadata(&self.file).with_context(|| format!("cannot read {}", named()))?.len();
        anyhow::ensure!(length <= MAX_FILE, "{} is too large for a torrent", named());
        let bytes = fs::read(&self.file).with_context(|| format!("cannot read {}", named()))?;
        Torrent::parse(&bytes).with_context(|| format!("{} is no torrent that all clients can read", named()))
    }
}

impl Torrent {
    fn parse(bytes: &[u8]) -> anyhow::Result<Self> {
        let value = bencode::parse(bytes)?;
        let info = value.get("info").context("it has no info dictionary")?;
        let raw = bencode::raw_value(bytes, b"info")?.context("it has no info dictionary")?;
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

    /// Each host of its trackers, and what happens without it.
    fn away(&self) -> Vec<Away> {
        let mut hosts: Vec<String> = Vec::new();
        for (_, host, _) in self.tiers.iter().flatten().filter_map(|url| parts(url)) {
            if !hosts.contains(&host) {
                hosts.push(host);
            }
        }
        let without = |host: &String| hosts.iter().filter(|other| *other != host).cloned().collect::<Vec<_>>();
        let away = |host: &String| {
            let others = without(host);
            Away { host: host.clone(), works: !self.private || !others.is_empty(), others }
        };
        hosts.iter().map(away).collect()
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

/// TXT records for the names of trackers, with their ports in order of preference (BEP 34).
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

impl Report<'_> {
    fn text(&self) -> String {
        let Torrent { name, info_hash, private, tiers } = self.torrent;
        let private = if *private { "yes: its clients use no DHT and no peer exchange (BEP 27)" } else { "no" };
        // The name comes from an untrusted file.
        let name: String = name.chars().filter(|char| !char.is_control()).collect();
        let mut out = format!("Torrent    {name}\nInfo hash  {info_hash}\nPrivate    {private}\n");
        let list = |out: &mut String, tiers: &[Vec<String>]| {
            for (number, tier) in tiers.iter().enumerate() {
                // Writing to a string cannot fail.
                let _ = writeln!(out, "  tier {}  {}", number + 1, tier.join("  ").escape_debug());
            }
        };
        out +=
            if tiers.is_empty() { "\nIt has no trackers.\n" } else { "\nTrackers, which clients try in this order:\n" };
        list(&mut out, tiers);
        for Away { host, others, works } in self.away {
            let then = match (&others[..], works) {
                ([], true) => "clients find each other by DHT and peer exchange alone".into(),
                ([], false) => "new peers find no others".into(),
                (others, _) => format!("clients use {}", others.join(", ")),
            };
            let _ = writeln!(out, "While {} is away, {then}.", host.escape_debug());
        }
        if !self.suggested.is_empty() {
            out += "\nSuggested trackers:\n";
            list(&mut out, &self.suggested);
        }
        if !self.dns.is_empty() {
            let _ = writeln!(out, "\nDNS records that name their ports (BEP 34):\n  {}", self.dns.join("\n  "));
        }
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parts_of_announce_urls() {
        let found = |url: &str| parts(url).map(|(scheme, host, port)| format!("{scheme} {host} {port}"));
        assert_eq!(found("udp://Tracker.example.org:6969/announce").unwrap(), "udp tracker.example.org 6969");
        assert_eq!(found("https://a.example/announce?passkey=1").unwrap(), "https a.example 443");
        assert_eq!(found("http://[2001:db8::1]:80/announce").unwrap(), "http [2001:db8::1] 80");
        assert_eq!(found("http://[2001:db8::1]/announce").unwrap(), "http [2001:db8::1] 80");
        assert!([found("udp://a.example/announce"), found("nonsense"), found("udp://:1/")].iter().all(Option::is_none));
    }

    #[test]
    fn a_private_torrent_depends_on_its_trackers() {
        let torrent = |private: &str, list: &str| {
            let info = format!("d6:lengthi1e4:name1:a12:piece lengthi1e6:pieces20:aaaaaaaaaaaaaaaaaaaa{private}e");
            Torrent::parse(format!("d8:announce17:udp://a.example:1{list}4:info{info}e").as_bytes()).unwrap()
        };
        let works = |torrent: &Torrent| torrent.away().iter().map(|away| away.works).collect::<Vec<_>>();
        let (private, more) = ("7:privatei1e", "13:announce-listll17:udp://a.example:1el17:udp://b.example:2ee");
        assert_eq!(works(&torrent("", "")), [true]);
        assert_eq!(works(&torrent(private, "")), [false]);
        assert_eq!(works(&torrent(private, more)), [true, true]);
        assert_eq!(dns_records(&torrent("", more), &[])[1], "b.example. IN TXT \"BITTORRENT UDP:2\"");
        // By sha1sum.
        assert_eq!(torrent("", "").info_hash, "6c75d6c2b65879af45f5faa2f1fac2fa0a570384");
    }
}
