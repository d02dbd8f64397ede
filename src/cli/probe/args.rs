//! The command line of `tidings probe`, and the checks that turn it into a [`Spec`].

use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use rustls::ClientConfig;

use super::torrent::TorrentArgs;
use super::trust;
use tidings_protocol::Family;
use tidings_protocol::client::{Scheme, TrackerUrl};

/// The most targets of one run: each is checked against every other.
const MAX_TARGETS: usize = 16;

/// The time between two rounds of a service.
const EVERY: Duration = Duration::from_secs(30);

const HELP: &str = "\
Phases, for each target: connect, announce (a seeder), re-announce (a leecher, which must get that seeder and no other
peer), scrape, stopped. The info hash is random, so the right peers and counts are known, and every byte of each answer is
checked. With several targets of one address family, a peer that is announced to one must be returned by all others.

Examples:
  Does the tracker work?
    tidings probe --target udp://tracker.example.org:6969 --target https://tracker.example.org/announce

  Do two regions exchange peers, and how fast?
    tidings probe --target udp://eu.example.org:6969 --target udp://us.example.org:6969 --replication 2s

  A container's health check: prints nothing unless something is wrong
    tidings probe --target udp://127.0.0.1:6969 --quiet

  Every 30 seconds until Ctrl-C, one JSON object per line
    tidings probe --target udp://tracker.example.org:6969 --every 30s --json

  What do the clients of a torrent do when a tracker is away?
    tidings probe torrent release.torrent

  As a service for Prometheus: /metrics with these targets, and /probe?module=udp_announce&target=udp://HOST:PORT for any
    tidings probe --listen 127.0.0.1:7080 --vantage fra-1 --target udp://tracker.example.org:6969 --every 30s

HTTPS trusts the certificates in --ca, or else those in the file that SSL_CERT_FILE names, or else those of the system
(/etc/ssl/certs/ca-certificates.crt, /etc/pki/tls/certs/ca-bundle.crt, /etc/ssl/cert.pem).

Exit codes: 0 all probes passed, 1 any of them failed (with --every: in any round), or a signal ended the only round,
2 a wrong command line.";

#[derive(Clone, Debug, clap::Args)]
#[command(after_help = HELP, subcommand_negates_reqs = true, args_conflicts_with_subcommands = true)]
pub struct Args {
    #[command(subcommand)]
    pub(super) file: Option<OfFile>,
    /// A tracker: udp://HOST:PORT, http://HOST:PORT/announce or https://HOST/announce. Repeat it for several.
    #[arg(long, required_unless_present = "listen", value_name = "URL")]
    target: Vec<String>,
    #[command(flatten)]
    limits: Limits,
    /// The targets are independent trackers: do not look for the peers of one at the others
    #[arg(long)]
    independent: bool,
    /// Accept answers that the tracker marks as out of date (HTTP only: over UDP there is no mark)
    #[arg(long)]
    allow_stale: bool,
    /// For HTTPS, trust the certificates in this file (PEM) instead of the system's
    #[arg(long, value_name = "FILE")]
    ca: Option<PathBuf>,
    /// For HTTPS, trust any certificate
    #[arg(long, conflicts_with = "ca")]
    insecure: bool,
    /// Use IPv4 only
    #[arg(long, short = '4', conflicts_with = "ipv6")]
    ipv4: bool,
    /// Use IPv6 only
    #[arg(long, short = '6')]
    ipv6: bool,
    /// Request a trace (W3C traceparent, sampled) and print its id
    #[arg(long)]
    trace: bool,
    /// Repeat the probe until Ctrl-C and print one line per round
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    every: Option<Duration>,
    /// Stop after N rounds
    #[arg(long, value_name = "N", requires = "every")]
    count: Option<NonZeroU32>,
    /// Serve Prometheus metrics here: /metrics with the targets, and /probe for any other. Keep the address private:
    /// who reaches it can have any tracker probed
    #[arg(long, value_name = "IP:PORT", conflicts_with = "count")]
    listen: Option<SocketAddr>,
    /// The name of this place, for the label `vantage` of all metrics
    #[arg(long, value_name = "NAME", default_value = "local", requires = "listen")]
    vantage: String,
    /// Print one JSON object per round
    #[arg(long)]
    json: bool,
    /// Print only failures
    #[arg(long, short, conflicts_with = "json")]
    quiet: bool,
}

#[derive(Clone, Debug, clap::Subcommand)]
pub(super) enum OfFile {
    Torrent(TorrentArgs),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Output {
    /// A table, or one line per round with `--every`.
    Text,
    /// One JSON object per round.
    Json,
    /// Only failures.
    Quiet,
}

#[derive(Clone, Copy, Debug, clap::Args)]
pub struct Limits {
    /// The longest that each phase may take
    #[arg(long, value_name = "TIME", default_value = "3s", value_parser = humantime::parse_duration)]
    pub timeout: Duration,
    /// An answer that takes longer than this is late, which is a failure. A datagram is sent again after half of it.
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = humantime::parse_duration)]
    pub slow: Duration,
    /// How soon a peer announced to one target must be returned by the others
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = humantime::parse_duration)]
    pub replication: Duration,
}

/// The checked command line.
#[derive(Clone, Debug)]
pub struct Spec {
    /// At least one, except for a service.
    pub targets: Vec<TrackerUrl>,
    /// The address of the only target, instead of those of its name.
    pub address: Option<SocketAddr>,
    /// Whether to go no further than the connection.
    pub only_connect: bool,
    /// Whether to announce only as much as the scrape needs.
    pub only_scrape: bool,
    /// Whether a scrape may lack the announced seeder, as the tracker is too full to store it.
    pub may_be_full: bool,
    pub limits: Limits,
    /// Whether not to check replication between the targets.
    pub independent: bool,
    pub allow_stale: bool,
    /// The only family to use, if any.
    pub family: Option<Family>,
    /// `Some` if any target uses HTTPS.
    pub tls: Option<Arc<ClientConfig>>,
    pub trace: bool,
    /// The time from one round to the next; `None` for a single round.
    pub every: Option<Duration>,
    /// The number of rounds; `None` for no limit.
    pub count: Option<NonZeroU32>,
    pub output: Output,
    /// Where to serve metrics, and the name of this place.
    pub service: Option<(SocketAddr, String)>,
}

impl Args {
    /// Checks what clap cannot.
    ///
    /// # Errors
    /// One sentence that names the flag to change.
    pub fn check(&self) -> anyhow::Result<Spec> {
        let parse = |text: &String| text.parse().with_context(|| format!("--target {text}"));
        let targets = self.target.iter().map(parse).collect::<anyhow::Result<Vec<TrackerUrl>>>()?;
        ensure!(targets.len() <= MAX_TARGETS, "--target can be given at most {MAX_TARGETS} times");
        let range = |flag, value: Duration, least, most| {
            let (least, most) = (Duration::from_millis(least), Duration::from_secs(most));
            let text = humantime::format_duration;
            ensure!((least..=most).contains(&value), "{flag} is between {} and {}", text(least), text(most));
            Ok(())
        };
        range("--timeout", self.limits.timeout, 10, 60)?;
        range("--slow", self.limits.slow, 1, 60)?;
        range("--replication", self.limits.replication, 10, 600)?;
        if let Some(every) = self.every {
            range("--every", every, 1000, 86_400)?;
        }
        let any_https = targets.iter().any(|target| target.scheme == Scheme::Https);
        let may_be_https = any_https || self.listen.is_some();
        ensure!(may_be_https || (self.ca.is_none() && !self.insecure), "--ca and --insecure are for https:// targets");
        let tls = may_be_https.then(|| trust::client_config(self.ca.as_deref(), self.insecure));
        // A service may do without HTTPS.
        let tls = tls.filter(|config| any_https || self.ca.is_some() || config.is_ok()).transpose()?;
        let output = match (self.json, self.quiet) {
            (true, _) => Output::Json,
            (_, true) => Output::Quiet,
            _ => Output::Text,
        };
        // With a timeout below `--slow` no answer could ever be late.
        let limits = Limits { slow: self.limits.slow.min(self.limits.timeout), ..self.limits };
        Ok(Spec {
            targets,
            address: None,
            only_connect: false,
            only_scrape: false,
            may_be_full: false,
            limits,
            independent: self.independent,
            allow_stale: self.allow_stale,
            family: if self.ipv4 { Some(Family::V4) } else { self.ipv6.then_some(Family::V6) },
            tls,
            trace: self.trace,
            every: self.every.or_else(|| self.listen.map(|_| EVERY)),
            count: self.count,
            output,
            service: self.listen.map(|listen| (listen, self.vantage.clone())),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Cli {
        #[command(flatten)]
        args: Args,
    }

    fn check(line: &str) -> Result<Spec, String> {
        let line = std::iter::once("probe").chain(line.split_whitespace());
        let cli = Cli::try_parse_from(line).map_err(|error| error.to_string())?;
        cli.args.check().map_err(|error| format!("{error:#}"))
    }

    #[test]
    fn defaults() {
        let spec = check("--target udp://127.0.0.1:6969").unwrap();
        let Limits { timeout, slow, replication } = spec.limits;
        assert_eq!([timeout, slow, replication].map(|time| time.as_secs()), [3, 1, 5]);
        assert_eq!((spec.output, spec.every, spec.family), (Output::Text, None, None));
        assert!(spec.tls.is_none());
        let service = check("--listen 127.0.0.1:7080 --vantage here").unwrap();
        assert_eq!(service.service, Some(("127.0.0.1:7080".parse().unwrap(), "here".into())));
        assert_eq!((service.targets.len(), service.every), (0, Some(EVERY)));
        assert_eq!(check("--target udp://h:1 --timeout 200ms").unwrap().limits.slow, Duration::from_millis(200));
    }

    #[test]
    fn errors_name_the_flag() {
        let many = "--target udp://127.0.0.1:1 ".repeat(17);
        for (line, flag) in [
            ("", "--target"),
            ("--target 127.0.0.1:1", "udp://HOST:PORT"),
            ("--target udp://127.0.0.1", "port is missing"),
            ("--target udp://127.0.0.1:1 --timeout 2m", "--timeout"),
            ("--target udp://127.0.0.1:1 --slow 0s", "--slow"),
            ("--target udp://127.0.0.1:1 --replication 1h", "--replication"),
            ("--target udp://127.0.0.1:1 --every 1ms", "--every"),
            ("--target udp://127.0.0.1:1 --every soon", "--every"),
            ("--target udp://127.0.0.1:1 --count 3", "--every"),
            ("--target udp://127.0.0.1:1 --insecure", "--insecure"),
            ("--target https://127.0.0.1 --ca /nonexistent.pem", "/nonexistent.pem"),
            ("--target udp://127.0.0.1:1 -4 -6", "--ipv"),
            ("--target udp://127.0.0.1:1 --json --quiet", "--json"),
            ("--target udp://127.0.0.1:1 --vantage here", "--listen"),
            ("--listen localhost", "--listen"),
            (&many, "16 times"),
        ] {
            let error = check(line).unwrap_err();
            assert!(error.contains(flag), "{line}: {error}");
        }
    }
}
