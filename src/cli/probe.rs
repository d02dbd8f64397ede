//! `tidings probe`: end-to-end checks of trackers.

use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use tidings_common::clock::SystemClock;
use tidings_config::Settings;
use tidings_probe::{Discovery, Exporter, Limits, Round, Spec, client_config};
use tidings_protocol::Family;
use tidings_protocol::client::TrackerUrl;
use tidings_tools::failure::Failure;
use tidings_tools::output::{Reader, print, print_part};
use tidings_tools::runtime::{block_on, shutdown_token};
use tidings_tracker::net::families;
use tokio::net::TcpListener;
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

use crate::admin::AdminArgs;

/// The replication check is quadratic in the number of targets.
const MAX_TARGETS: usize = 16;
/// Default for `--interval` with `--listen`.
const EXPORTER_INTERVAL: Duration = Duration::from_secs(30);
/// The arguments of [`AdminArgs`].
const NODE_FLAGS: [&str; 3] = ["admin", "config", "token_file"];

const HELP: &str = "\
Without --target or --listen, asks a node's admin API for all nodes and their listeners, and probes each node over UDP
and plain HTTP.

Each address of each target goes through five phases: connect, announce (a seeder), re-announce (a leecher, which must
receive exactly that seeder), scrape and stopped. An address to which this machine has no route is named, and fails
nothing. The info hash is random, so every response can be validated exactly. With several addresses of one family, a
peer announced to one must be returned by all the others. Over UDP, 64 more requests measure loss, and the probe fails
if over four get no reply. A pass with any loss or retransmission is called lossy.

Examples:
  Check every node of a cluster:
    tidings probe --admin 10.0.0.1:7070 --token-file admin-token

  Check a tracker:
    tidings probe --target udp://tracker.example.org:6969 --target https://tracker.example.org/announce

  Measure replication between two regions:
    tidings probe --target udp://eu.example.org:6969 --target udp://us.example.org:6969 --replication 2s

  Check the node on this host, at the first listener in its settings, as the image's health check does:
    tidings probe --health --quiet

  Repeat every 30 seconds, printing one JSON object per line:
    tidings probe --target udp://tracker.example.org:6969 --interval 30s --json

  Run as a Prometheus exporter, serving /metrics and /probe?module=udp_announce&target=udp://HOST:PORT:
    tidings probe --listen 127.0.0.1:7080 --vantage fra-1 --target udp://tracker.example.org:6969 --interval 30s

HTTPS roots come from --ca if given, otherwise from SSL_CERT_FILE and SSL_CERT_DIR, otherwise from the system.

Exit codes: 0 all probes passed, 1 a probe failed in any round or a single round was interrupted, 2 usage error.";

#[derive(Clone, Debug, clap::Args)]
#[command(after_help = HELP)]
pub(crate) struct Args {
    /// Tracker URL: `udp://HOST:PORT`, `http://HOST:PORT/announce` or `https://HOST/announce` (repeatable)
    #[arg(long, value_name = "URL", conflicts_with_all = NODE_FLAGS)]
    target: Vec<String>,
    #[command(flatten)]
    node: AdminArgs,
    /// Timeout for each request
    #[arg(long, value_name = "TIME", default_value = "3s", value_parser = humantime::parse_duration)]
    timeout: Duration,
    /// Fail responses slower than this. UDP requests are retransmitted after half of it
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = humantime::parse_duration)]
    slow: Duration,
    /// Maximum time for a peer announced to one target to be returned by the others
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = humantime::parse_duration)]
    replication: Duration,
    /// Run only a health check: one announce and one scrape, which check the address that the tracker sees, and also pass on a full tracker or with an allow list
    #[arg(long)]
    health: bool,
    /// Skip the replication check between targets
    #[arg(long)]
    independent: bool,
    /// Accept responses marked as stale (only HTTP responses carry the mark)
    #[arg(long)]
    allow_stale: bool,
    /// PEM file with CA certificates to use instead of the system roots
    #[arg(long, value_name = "FILE")]
    ca: Option<PathBuf>,
    /// Skip TLS certificate verification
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
    /// Repeat at this interval until interrupted, printing one line per round
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    interval: Option<Duration>,
    /// Stop after N rounds
    #[arg(long, value_name = "N", requires = "interval")]
    count: Option<NonZeroU32>,
    /// Run as a Prometheus exporter on this address. Keep it private: /probe contacts any target on request
    #[arg(long, value_name = "IP:PORT", conflicts_with = "count", conflicts_with_all = NODE_FLAGS)]
    listen: Option<SocketAddr>,
    /// Location of this prober, exported as the `vantage` label
    #[arg(long, value_name = "NAME", default_value = "local", requires = "listen")]
    vantage: String,
    /// Print one JSON object per round
    #[arg(long)]
    json: bool,
    /// Print only failures
    #[arg(long, short, conflicts_with = "json")]
    quiet: bool,
}

/// Returns the URL of the first listener of the node on this host.
fn local_url(Settings { announce, .. }: &Settings) -> Option<String> {
    let first = |addrs: &[SocketAddr]| addrs.iter().copied().find_map(families::connect_addr);
    match first(&announce.udp_listen) {
        Some(addr) => Some(format!("udp://{addr}")),
        None => Some(format!("http://{}/announce", first(&announce.http_listen)?)),
    }
}

impl Args {
    pub(crate) fn run(mut self) -> Result<(), Failure> {
        if self.health && self.probes_cluster() && self.node.admin.is_none() {
            self.target.extend(local_url(&tidings_config::load_node(self.node.config.as_deref(), &[])?));
        }
        let spec = self.spec().map_err(Failure::Settings)?;
        if self.probes_cluster() {
            return block_on(async { self.probe_cluster(&spec, &shutdown_token()?).await })?;
        }
        block_on(async { self.probe(&spec, &shutdown_token()?).await })?
    }

    /// Whether the targets are the nodes of a cluster.
    fn probes_cluster(&self) -> bool {
        self.target.is_empty() && self.listen.is_none()
    }

    async fn probe_cluster(&self, template: &Spec, shutdown: &CancellationToken) -> Result<(), Failure> {
        let mut node = self.node.node()?;
        node.hint += "; to probe any tracker, use --target URL";
        let Discovery { spec, notes } =
            Discovery::run(&node.client, template).await.map_err(|error| node.failure(error))?;
        if !self.json && !self.quiet {
            for note in notes {
                print(&format!("{note}\n"))?;
            }
        }
        if spec.targets.is_empty() {
            return Err(anyhow!("no listener can be probed from this host; pass the public URLs with --target").into());
        }
        self.probe(&spec, shutdown).await
    }

    async fn probe(&self, spec: &Spec, shutdown: &CancellationToken) -> Result<(), Failure> {
        let mut random = rand::make_rng();
        let clock = Arc::new(SystemClock::start());
        let exporter = Exporter::new(spec.clone(), self.vantage.clone(), clock.clone(), rand::make_rng());
        if let Some(addr) = self.listen {
            let listener = TcpListener::bind(addr).await.with_context(|| format!("cannot listen on {addr}"))?;
            tokio::spawn(exporter.clone().serve(listener, shutdown.clone()));
        }
        if spec.targets.is_empty() {
            shutdown.cancelled().await;
            return Ok(());
        }
        let Some(period) = self.interval() else {
            let round = Round::execute(spec, &*clock, &mut random, shutdown).await;
            let round = round.context("interrupted by a signal")?;
            return self.print_result(&round);
        };

        let mut ticks = interval(period);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut rounds = 0;
        let mut failed = 0;
        let mut last_failure = String::new();
        while shutdown.run_until_cancelled(ticks.tick()).await.is_some() {
            let Some(round) = Round::execute(spec, &*clock, &mut random, shutdown).await else { break };
            exporter.record(&round);
            let (passed, summary) = round.verdict();
            rounds += 1;
            if !passed {
                (failed, last_failure) = (failed + 1, summary);
            }
            let line = if self.json { format!("{}\n", round.json()) } else { round.line() };
            let pipe_closed = !(self.quiet && passed) && print_part(&line)? == Reader::Gone;
            if pipe_closed || self.count.is_some_and(|count| rounds >= count.get()) {
                break;
            }
        }
        // An exporter reports failures through its metrics.
        if failed == 0 || self.listen.is_some() {
            return Ok(());
        }
        Err(anyhow!("{failed} of {rounds} rounds failed; last failure: {last_failure}").into())
    }

    fn print_result(&self, round: &Round<'_>) -> Result<(), Failure> {
        let (passed, summary) = round.verdict();
        if self.json {
            print(&format!("{}\n", round.json()))?;
        } else if !self.quiet {
            let footer = if passed { format!("{summary}.\n") } else { String::new() };
            print(&format!("{}{footer}", round.table()))?;
        }
        if passed { Ok(()) } else { Err(anyhow!(summary).into()) }
    }

    /// Interval between rounds, or `None` for a single round.
    fn interval(&self) -> Option<Duration> {
        self.interval.or(self.listen.map(|_| EXPORTER_INTERVAL))
    }

    /// Validates the constraints that clap cannot express. Errors name the offending flag.
    fn spec(&self) -> anyhow::Result<Spec> {
        let parse = |text: &String| text.parse().with_context(|| format!("--target {text}"));
        let targets = self.target.iter().map(parse).collect::<anyhow::Result<Vec<TrackerUrl>>>()?;
        ensure!(targets.len() <= MAX_TARGETS, "--target can be given at most {MAX_TARGETS} times");
        let check_range = |flag, value: Duration, min_millis, max_secs| {
            let min = Duration::from_millis(min_millis);
            let max = Duration::from_secs(max_secs);
            let text = humantime::format_duration;
            ensure!((min..=max).contains(&value), "{flag} must be between {} and {}", text(min), text(max));
            Ok(())
        };
        check_range("--timeout", self.timeout, 10, 60)?;
        check_range("--slow", self.slow, 1, 60)?;
        check_range("--replication", self.replication, 10, 600)?;
        if let Some(interval) = self.interval {
            check_range("--interval", interval, 1000, 86_400)?;
        }
        let any_https = targets.iter().any(|target| target.scheme.is_tls());
        let may_use_tls = any_https || self.listen.is_some();
        ensure!(may_use_tls || (self.ca.is_none() && !self.insecure), "--ca and --insecure require an https:// target");
        let tls = may_use_tls.then(|| client_config(self.ca.as_deref(), self.insecure));
        // Without an HTTPS target, the probe still runs on a host that has no root certificates.
        let tls = tls.filter(|config| any_https || self.ca.is_some() || config.is_ok()).transpose();
        // The UDP retransmission, at half of `slow`, must precede the timeout.
        let limits = Limits { timeout: self.timeout, slow: self.slow.min(self.timeout), replication: self.replication };
        let spec = Spec {
            independent: self.independent,
            // A container must not be restarted for a lossy path.
            skip_loss: self.health && self.quiet,
            allow_stale: self.allow_stale,
            family: if self.ipv4 { Some(Family::V4) } else { self.ipv6.then_some(Family::V6) },
            tls: tls.context("no usable CA certificates (see --ca)")?,
            trace: self.trace,
            ..Spec::new(targets, limits)
        };
        Ok(if self.health { spec.into_health_check() } else { spec })
    }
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

    fn parse(line: &str) -> Result<(Spec, Args), String> {
        let line = std::iter::once("probe").chain(line.split_whitespace());
        let cli = Cli::try_parse_from(line).map_err(|error| error.to_string())?;
        Ok((cli.args.spec().map_err(|error| format!("{error:#}"))?, cli.args))
    }

    #[test]
    fn applies_default_limits() {
        let (spec, args) = parse("--target udp://127.0.0.1:6969").unwrap();
        let Limits { timeout, slow, replication } = spec.limits;
        assert_eq!([timeout, slow, replication].map(|time| time.as_secs()), [3, 1, 5]);
        assert_eq!((args.json, args.quiet, args.interval(), spec.family), (false, false, None, None));
        assert!(spec.tls.is_none());
        let (spec, args) = parse("--listen 127.0.0.1:7080 --vantage here").unwrap();
        assert_eq!((args.listen, &*args.vantage), (Some("127.0.0.1:7080".parse().unwrap()), "here"));
        assert_eq!((spec.targets.len(), args.interval()), (0, Some(EXPORTER_INTERVAL)));
        assert_eq!(parse("--target udp://h:1 --timeout 200ms").unwrap().0.limits.slow, Duration::from_millis(200));
    }

    #[test]
    fn errors_name_the_flag() {
        let many = "--target udp://127.0.0.1:1 ".repeat(17);
        for (line, flag) in [
            ("--target udp://127.0.0.1:1 --admin 127.0.0.1:7070", "--admin"),
            ("--target 127.0.0.1:1", "udp://HOST:PORT"),
            ("--target udp://127.0.0.1", "port is missing"),
            ("--target udp://127.0.0.1:1 --timeout 2m", "--timeout"),
            ("--target udp://127.0.0.1:1 --slow 0s", "--slow"),
            ("--target udp://127.0.0.1:1 --replication 1h", "--replication"),
            ("--target udp://127.0.0.1:1 --interval 1ms", "--interval"),
            ("--target udp://127.0.0.1:1 --interval soon", "--interval"),
            ("--target udp://127.0.0.1:1 --count 3", "--interval"),
            ("--target udp://127.0.0.1:1 --insecure", "--insecure"),
            ("--target https://127.0.0.1 --ca /nonexistent.pem", "/nonexistent.pem"),
            ("--target udp://127.0.0.1:1 -4 -6", "--ipv"),
            ("--target udp://127.0.0.1:1 --json --quiet", "--json"),
            ("--target udp://127.0.0.1:1 --vantage here", "--listen"),
            ("--listen localhost", "--listen"),
            (&many, "16 times"),
        ] {
            let error = parse(line).unwrap_err();
            assert!(error.contains(flag), "{line}: {error}");
        }
    }
}
