//! Arguments of `tidings load` and their validation.

use std::fs;
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use clap::ValueEnum;
use tidings_common::text::{Line, Lines};
use tidings_load::{
    Arrivals, FIRST_PORT, MAX_PEERS_PER_ADDRESS, Mix, PASSKEY_PLACEHOLDER, Site, Spec, Target, Transport,
};
use tidings_protocol::client::{Scheme, TrackerUrl};
use tidings_protocol::is_private;

const DEFAULT_PEERS: usize = 100_000;

const EXAMPLES: &str = "\
Examples:
  Saturate a tracker on this machine for ten seconds:
    tidings load --target udp://127.0.0.1:6969

  Measure latency at a fixed rate, from each request's scheduled time (no coordinated omission):
    tidings load --target udp://127.0.0.1:6969 --mode open --rate 50000 --duration 30s

  Fill a tracker with two million distinct peers in a million swarms, and send nothing else:
    tidings load --target udp://127.0.0.1:6969 --fill --duration 0s --swarms 1000000 --peers 2000000

  Check that a restarted tracker still has the peers of that fill:
    tidings load --target udp://127.0.0.1:6969 --verify --swarms 1000000 --peers 2000000

  Load two nodes of a cluster, then check that a third has every acknowledged peer:
    tidings load --target udp://10.0.0.1:6969 --target udp://10.0.0.2:6969 --failover --duration 30s \
      --verify-at udp://10.0.0.3:6969

  HTTP over 64 keep-alive connections:
    tidings load --target http://127.0.0.1:6969/announce --sources 64 --window 1

  A private tracker, whose users are credited with what the peers report:
    tidings load --target http://127.0.0.1:6969/announce/PASSKEY --passkeys passkeys.txt --torrents hashes.txt

Ctrl-C stops the mixed load early, then verifies and prints the results. A second Ctrl-C exits immediately.

Exit codes:
  0  all responses were valid
  1  error responses, malformed responses, no responses, or --max-loss or --min-known not met
  2  invalid arguments";

#[derive(Clone, Debug, clap::Args)]
#[command(after_long_help = EXAMPLES)]
pub(crate) struct Args {
    /// Tracker URL: udp://HOST:PORT or http://HOST:PORT/announce. Repeat to spread the sources over several trackers.
    #[arg(long, required = true, value_name = "URL")]
    pub target: Vec<String>,
    /// Closed-loop or open-loop load.
    #[arg(long, value_enum, default_value_t = Mode::Closed)]
    pub mode: Mode,
    /// Requests per second over all workers (open mode).
    #[arg(long, value_name = "N")]
    pub rate: Option<NonZeroU32>,
    /// Arrival process (open mode).
    #[arg(long, value_enum, default_value_t = ArrivalProcess::Poisson)]
    pub arrivals: ArrivalProcess,
    /// Duration of the mixed load, at most 24h [default: 10s, or 0s with --verify or --verify-at].
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    pub duration: Option<Duration>,
    /// Number of swarms.
    #[arg(long, value_name = "N", default_value = "10000")]
    pub swarms: NonZeroU32,
    /// Number of distinct peers [default: 100000, or as many as --passkeys and --torrents allow].
    #[arg(long, value_name = "N")]
    pub peers: Option<NonZeroU32>,
    /// File with a private tracker's passkeys, one per line. They replace PASSKEY in the URLs.
    #[arg(long, value_name = "FILE", requires = "torrents")]
    pub passkeys: Option<PathBuf>,
    /// File with the info hashes of that tracker's torrents, one per line. Each user has up to two peers in each.
    #[arg(long, value_name = "FILE", requires = "passkeys", conflicts_with = "swarms")]
    pub torrents: Option<PathBuf>,
    /// Distribution of peers over swarms. If there are enough peers, each swarm gets at least one.
    #[arg(long, value_enum, default_value_t = Distribution::Zipf)]
    pub distribution: Distribution,
    /// Exponent of the Zipf distribution.
    #[arg(long, value_name = "X", default_value_t = 1.0)]
    pub exponent: f64,
    /// Number of source addresses, each with its own socket and up to 64,512 peers.
    #[arg(long, value_name = "N", default_value = "64")]
    pub sources: NonZeroU32,
    /// Requests in flight per source; over HTTP, connections per source [default: 4 for UDP, 1 for HTTP].
    #[arg(long, value_name = "N")]
    pub window: Option<NonZeroU32>,
    /// Number of worker threads.
    #[arg(long, value_name = "N", default_value = "1")]
    pub workers: NonZeroU32,
    /// Random seed. The same seed produces the same swarms and peers.
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub seed: u64,
    /// Announce every peer once before the mixed load, retrying lost announces.
    #[arg(long)]
    pub fill: bool,
    /// Check that the tracker has the announced peers. On its own, expects the peers of an earlier --fill.
    #[arg(long)]
    pub verify: bool,
    /// Verify every swarm on this tracker instead of the targets. Can be repeated.
    #[arg(long, value_name = "URL")]
    pub verify_at: Vec<String>,
    /// Delay before verifying, to allow for replication lag.
    #[arg(long, value_name = "TIME", default_value = "100ms", value_parser = humantime::parse_duration)]
    pub verify_after: Duration,
    /// After --verify-after, wait up to this long for scrape counts to converge.
    #[arg(long, value_name = "TIME", default_value = "0s", value_parser = humantime::parse_duration)]
    pub verify_within: Duration,
    /// Retry timed-out requests on the next target, as clients of a multi-tracker torrent do.
    #[arg(long)]
    pub failover: bool,
    /// Maximum attempts per request before it counts as lost [default: 1, or one per target with --failover].
    #[arg(long, value_name = "N")]
    pub attempts: Option<NonZeroU32>,
    /// Fail if --verify finds less than this percentage of the expected peers.
    #[arg(long, value_name = "PERCENT", default_value_t = 100.0)]
    pub min_known: f64,
    /// Fail if more than this percentage of requests is lost [default: fail only on total loss].
    #[arg(long, value_name = "PERCENT")]
    pub max_loss: Option<f64>,
    /// Peers to request per announce; -1 uses the tracker's default.
    #[arg(long, value_name = "N", default_value_t = 50, allow_negative_numbers = true)]
    pub numwant: i32,
    /// Fraction of peers that start as seeders.
    #[arg(long, value_name = "FRACTION", default_value = "0.5", value_parser = parse_fraction)]
    pub seeders: f64,
    /// Fraction of a leecher's announces with event=completed.
    #[arg(long, value_name = "FRACTION", default_value = "0.05", value_parser = parse_fraction)]
    pub completes: f64,
    /// Fraction of an active peer's announces with event=stopped.
    #[arg(long, value_name = "FRACTION", default_value = "0.05", value_parser = parse_fraction)]
    pub stops: f64,
    /// Fraction of requests that are scrapes.
    #[arg(long, value_name = "FRACTION", default_value = "0.02", value_parser = parse_fraction)]
    pub scrapes: f64,
    /// Connect before every announce, as most clients do, instead of reusing connection IDs and HTTP connections.
    #[arg(long)]
    pub connect_each: bool,
    /// Timeout per attempt [default: 2s, or 1s with multiple attempts].
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    pub timeout: Option<Duration>,
    /// Print the report as JSON.
    #[arg(long)]
    pub json: bool,
    /// Hide the progress bar.
    #[arg(long, short)]
    pub quiet: bool,
    /// Allow targets outside loopback and private networks.
    #[arg(long)]
    pub i_own_the_target: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Mode {
    /// Closed loop: a fixed number of requests is in flight.
    Closed,
    /// Open loop: requests are sent at a fixed rate.
    Open,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum ArrivalProcess {
    /// Exponentially distributed intervals, as from many independent clients.
    Poisson,
    /// Equal intervals.
    Constant,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Distribution {
    /// All swarms are equally likely.
    Uniform,
    /// The swarm of rank r has weight r^-exponent: a few large swarms and many small ones, as on real trackers.
    Zipf,
}

impl Args {
    /// Validates the arguments and resolves the targets. Errors name the flag to change.
    pub(super) fn spec(&self) -> anyhow::Result<Spec> {
        self.check_ranges()?;
        let (transport, targets, verify_at) = self.targets()?;
        let window = self.window.map_or(if transport == Transport::Udp { 4 } else { 1 }, NonZeroU32::get);
        let distinct_addresses =
            targets.iter().chain(&verify_at).all(|t| t.addr.ip().is_loopback() && t.addr.is_ipv4());
        let site = self.site(transport, targets.iter().chain(&verify_at))?;
        let max_peers = site.as_ref().map_or(usize::MAX, Site::max_peers);
        let peers = self.peers.map_or(DEFAULT_PEERS.min(max_peers) as u32, NonZeroU32::get);
        ensure!(
            peers as usize <= max_peers,
            "--peers must be at most {max_peers}, which is two for each passkey and torrent"
        );
        // A small site limits the peers, although no flag says so.
        let sources =
            if site.is_some() && self.peers.is_none() { self.sources.get().min(peers) } else { self.sources.get() };
        self.check_sources(targets.len(), peers, sources, window, distinct_addresses)?;

        let attempts =
            self.attempts.map(NonZeroU32::get).unwrap_or(if self.failover { targets.len() as u32 } else { 1 });
        Ok(Spec {
            transport,
            targets,
            failover: self.failover,
            attempts,
            verify_at: self.verify_at.iter().cloned().zip(verify_at).collect(),
            verify_after: self.verify_after,
            verify_within: self.verify_within,
            open: self.open_loop()?,
            swarms: site.as_ref().map_or(self.swarms.get(), |site| site.info_hashes.len() as u32),
            peers,
            zipf_exponent: match self.distribution {
                Distribution::Uniform => 0.0,
                Distribution::Zipf => self.exponent,
            },
            sources,
            distinct_addresses,
            window,
            workers: self.workers.get(),
            seed: self.seed,
            num_want: self.numwant,
            mix: Mix { seeders: self.seeders, completes: self.completes, stops: self.stops, scrapes: self.scrapes },
            connect_each: self.connect_each,
            timeout: self.timeout.unwrap_or(Duration::from_secs(if attempts > 1 { 1 } else { 2 })),
            site: site.map(Arc::new),
        })
    }

    /// Reads the files of a private tracker.
    fn site<'a>(
        &self,
        transport: Transport,
        mut targets: impl Iterator<Item = &'a Target>,
    ) -> anyhow::Result<Option<Site>> {
        let (Some(passkeys), Some(torrents)) = (&self.passkeys, &self.torrents) else { return Ok(None) };
        ensure!(
            transport == Transport::Http && targets.all(|target| target.path.contains(PASSKEY_PLACEHOLDER)),
            "--passkeys requires URLs such as http://HOST:PORT/announce/{PASSKEY_PLACEHOLDER}"
        );
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
        Ok(Some(Site {
            passkeys: read_list(passkeys, "a passkey", |line| line.bytes().all(is_allowed).then(|| line.to_owned()))?,
            info_hashes: read_list(torrents, "40 hexadecimal digits", |line| line.parse().ok())?,
        }))
    }

    pub(super) fn verifies(&self) -> bool {
        self.verify || !self.verify_at.is_empty()
    }

    pub(super) fn load_duration(&self) -> Duration {
        self.duration.unwrap_or(Duration::from_secs(if self.verifies() { 0 } else { 10 }))
    }

    fn check_ranges(&self) -> anyhow::Result<()> {
        ensure!(self.duration.is_none_or(|it| it <= Duration::from_secs(86_400)), "--duration must be at most 24h");
        ensure!(self.verify_after <= Duration::from_secs(3600), "--verify-after must be at most 1h");
        ensure!(self.verify_within <= Duration::from_secs(3600), "--verify-within must be at most 1h");
        let timeouts = Duration::from_millis(1)..=Duration::from_secs(60);
        ensure!(self.timeout.is_none_or(|it| timeouts.contains(&it)), "--timeout must be between 1ms and 60s");
        ensure!(self.completes + self.stops <= 1.0, "--completes plus --stops must be at most 1");
        for (flag, percent) in [("--min-known", Some(self.min_known)), ("--max-loss", self.max_loss)] {
            ensure!(percent.is_none_or(|it| (0.0..=100.0).contains(&it)), "{flag} must be between 0 and 100 percent");
        }
        ensure!(self.attempts.is_none_or(|it| it.get() <= 100), "--attempts must be at most 100");
        ensure!((0.0..=10.0).contains(&self.exponent), "--exponent must be between 0 and 10");
        ensure!(self.numwant >= -1, "--numwant must be at least -1");
        Ok(())
    }

    /// Returns the common transport, the `--target` trackers and the `--verify-at` trackers.
    fn targets(&self) -> anyhow::Result<(Transport, Vec<Target>, Vec<Target>)> {
        let parse = |urls: &[String]| urls.iter().map(|url| parse_target(url)).collect::<anyhow::Result<Vec<_>>>();
        let targets = parse(&self.target)?;
        let verify_at = parse(&self.verify_at)?;
        let transport = targets.first().context("--target is required")?.0;
        for (other, target) in targets.iter().chain(&verify_at) {
            ensure!(*other == transport, "all --target and --verify-at URLs must use the same scheme");
            ensure!(
                self.i_own_the_target || is_private(target.addr.ip()),
                "{} is not a loopback or private address; load testing someone else's tracker is an attack. \
                 Pass --i-own-the-target if it is yours",
                target.addr
            );
        }
        ensure!(!self.failover || targets.len() > 1, "--failover requires a second --target");
        let only_targets = |parsed: Vec<(Transport, Target)>| parsed.into_iter().map(|(_, target)| target).collect();
        Ok((transport, only_targets(targets), only_targets(verify_at)))
    }

    fn open_loop(&self) -> anyhow::Result<Option<(u32, Arrivals)>> {
        let arrivals = match self.arrivals {
            ArrivalProcess::Poisson => Arrivals::Poisson,
            ArrivalProcess::Constant => Arrivals::Constant,
        };
        match (self.mode, self.rate) {
            (Mode::Open, Some(rate)) => Ok(Some((rate.get(), arrivals))),
            (Mode::Open, None) => bail!("--mode open requires --rate"),
            (Mode::Closed, Some(_)) => bail!("--rate requires --mode open"),
            (Mode::Closed, None) => Ok(None),
        }
    }

    fn check_sources(
        &self,
        targets: usize,
        peers: u32,
        sources: u32,
        window: u32,
        distinct_addresses: bool,
    ) -> anyhow::Result<()> {
        let workers = self.workers.get();
        ensure!(sources <= 4096, "--sources must be at most 4096");
        ensure!(workers <= sources && workers <= 256, "--workers must be at most --sources, and at most 256");
        ensure!(targets <= sources as usize, "--sources must be at least the number of targets");
        ensure!(peers >= sources, "--peers must be at least --sources, so that every source has a peer to announce");
        ensure!(u64::from(window) * u64::from(sources) <= 1 << 16, "--window times --sources must be at most 65536");
        let capacity = MAX_PEERS_PER_ADDRESS * if distinct_addresses { sources } else { 1 };
        let remedy = if distinct_addresses {
            "raise --sources"
        } else {
            "lower --peers (multiple source addresses require IPv4 loopback targets)"
        };
        ensure!(
            peers <= capacity,
            "{peers} peers exceed the {capacity} available source ports (from {FIRST_PORT} on each address); {remedy}"
        );
        Ok(())
    }
}

/// Reads a file with one item per line. No error quotes a line, which may be a passkey.
fn read_list<T>(path: &Path, expected: &str, parse: impl Fn(&str) -> Option<T>) -> anyhow::Result<Vec<T>> {
    let name = path.display();
    let mut lines = Lines::new(fs::File::open(path).with_context(|| format!("cannot read {name}"))?);
    let mut seen = std::collections::HashSet::new();
    let mut items = Vec::new();
    while let Some(Line { number, bytes, .. }) = lines.next_line().with_context(|| format!("cannot read {name}"))? {
        let line = &*String::from_utf8_lossy(bytes.trim_ascii());
        if line.is_empty() {
            continue;
        }
        ensure!(seen.insert(line.to_owned()), "line {number} of {name} repeats an earlier one");
        items.push(parse(line).with_context(|| format!("line {number} of {name}: expected {expected}"))?);
    }
    ensure!(!items.is_empty(), "{name} is empty");
    Ok(items)
}

fn parse_fraction(text: &str) -> Result<f64, &'static str> {
    text.parse().ok().filter(|value| (0.0..=1.0).contains(value)).ok_or("must be a number between 0 and 1")
}

fn parse_target(text: &str) -> anyhow::Result<(Transport, Target)> {
    let url: TrackerUrl = text.parse().with_context(|| format!("--target {text}"))?;
    let transport = match url.scheme {
        Scheme::Udp => Transport::Udp,
        Scheme::Http => Transport::Http,
        Scheme::Https => {
            bail!("--target {text}: expected udp://HOST:PORT or http://HOST:PORT/announce")
        }
    };
    ensure!(!url.path.contains('?'), "--target {text}: query strings are not supported");
    let resolved = url.resolve().with_context(|| format!("--target {text}: cannot resolve {}", url.host))?;
    let addr = *resolved.first().with_context(|| format!("--target {text}: {} has no address", url.host))?;
    Ok((transport, Target { addr, host: url.authority(), path: url.path }))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Cli {
        #[command(flatten)]
        args: Args,
    }

    fn parse(line: &str) -> Result<Args, String> {
        let words = std::iter::once("load").chain(line.split_whitespace());
        Cli::try_parse_from(words).map(|cli| cli.args).map_err(|e| e.to_string())
    }

    fn check(line: &str) -> Result<Spec, String> {
        parse(line)?.spec().map_err(|e| format!("{e:#}"))
    }

    #[test]
    fn defaults_are_a_bounded_closed_loop() {
        let spec = check("--target udp://127.0.0.1:6969").unwrap();
        assert_eq!((spec.transport, spec.open), (Transport::Udp, None));
        assert!(spec.distinct_addresses);
        assert_eq!(parse("--target udp://127.0.0.1:1").unwrap().load_duration(), Duration::from_secs(10));
        assert_eq!(parse("--target udp://127.0.0.1:1 --verify").unwrap().load_duration(), Duration::ZERO);
    }

    #[test]
    fn public_targets_need_a_confirmation() {
        for private in ["127.0.0.1:1", "10.0.0.1:1", "192.168.1.1:1", "[::1]:1", "[fd00::1]:1"] {
            assert!(check(&format!("--target udp://{private} --peers 1000")).is_ok(), "{private}");
        }
        assert!(check("--target udp://8.8.8.8:1 --peers 1000").unwrap_err().contains("--i-own-the-target"));
        assert!(check("--target udp://[2001:db8::1]:1 --peers 1000").unwrap_err().contains("--i-own-the-target"));
        assert!(check("--target udp://8.8.8.8:1 --peers 1000 --i-own-the-target").is_ok());
    }

    #[test]
    fn errors_name_the_flag() {
        for (line, flag) in [
            ("--target 127.0.0.1:1", "udp://HOST:PORT"),
            ("--target https://127.0.0.1:1/announce", "http://HOST:PORT"),
            ("--target udp://127.0.0.1", "HOST:PORT"),
            ("--target udp://127.0.0.1:1 --target http://127.0.0.1:1", "all --target"),
            ("--target udp://127.0.0.1:1 --mode open", "--rate"),
            ("--target udp://127.0.0.1:1 --rate 5", "--mode open"),
            ("--target udp://127.0.0.1:1 --duration 25h", "--duration"),
            ("--target udp://127.0.0.1:1 --peers 2000000 --sources 31", "--sources"),
            ("--target udp://[::1]:1 --peers 100000", "--peers"),
            ("--target udp://127.0.0.1:1 --stops 1.5", "--stops"),
            ("--target udp://127.0.0.1:1 --stops nan", "--stops"),
            ("--target udp://127.0.0.1:1 --workers 65", "--workers"),
            ("--target udp://127.0.0.1:1 --failover", "--failover"),
            ("--target udp://127.0.0.1:1 --verify-at http://127.0.0.1:1", "--verify-at"),
            ("--target udp://127.0.0.1:1 --swarms 0", "--swarms"),
        ] {
            let error = check(line).unwrap_err();
            assert!(error.contains(flag), "{line}: {error}");
        }
        assert!(check("--target udp://127.0.0.1:1 --peers 2000000 --sources 32").is_ok());
    }
}
