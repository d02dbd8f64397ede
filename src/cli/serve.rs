//! `tidings serve`, and plain `tidings`.

use std::io::{self, Write};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Context;
use tokio::runtime::Builder;
use tokio::signal::{self, unix::SignalKind};

use super::descriptors::{fit_connections, raise_limit};
use super::failure::Failure;
use super::output::print;
use super::service_manager::{feed_watchdog, notify_ready, notify_reloading, notify_stopping};
use tidings_common::clock::SystemClock;
use tidings_common::config::{self, Settings};
use tidings_common::telemetry::logs::Logs;
use tidings_common::telemetry::trace::{TraceExport, TraceOptions};
use tidings_node::server::{Addrs, ClusterError, Node, StartError};

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Precedence: flags, environment (TIDINGS_SECTION__KEY), file, defaults.
`tidings config` lists every setting. Logs go to standard error, at the level in TIDINGS_LOG (default info), as plain
text or, with TIDINGS_LOG_FORMAT=json, as JSON.

What may come is waited for, up to node.start_timeout: a name that cannot be resolved yet, an address that this host does
not have yet, a port or a data directory that another process still uses, a clock that is not set yet.
Exit codes: 0 stopped, 1 failed, and a restart may help, 2 the command line or the settings must be changed.

Examples:
  tidings serve --config /etc/tidings.toml
  tidings serve --set 'announce.udp=[\"0.0.0.0:7000\"]' --set limits.peers=1000000
  TIDINGS_NODE__DATA_DIR=/var/lib/tidings tidings serve")]
pub struct Args {
    /// The settings file (TOML)
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Set one key, overriding file and environment; repeatable. The value is TOML, but strings need no quotes
    #[arg(long, value_name = "SECTION.KEY=VALUE")]
    set: Vec<String>,
}

impl Args {
    /// Loads the settings and serves.
    ///
    /// # Errors
    /// See [`Failure`].
    pub fn run(self) -> Result<(), Failure> {
        let logs = Logs::from_env().map_err(|error| Failure::Settings(error.into()))?;
        let settings = config::load(self.config.as_deref(), std::env::vars_os(), &self.set)?;
        let variable = |name: &str| std::env::var_os(name).map(|value| value.to_string_lossy().into_owned());
        let options = TraceOptions::new(&settings, variable);
        let traces = options.and_then(|options| options.map(TraceExport::start).transpose());
        let traces = traces.map_err(|error| Failure::Settings(error.into()))?;
        logs.install(traces.as_ref());
        serve(settings, traces)
    }
}

/// What service managers show.
const SERVING: &str = "serving clients";

fn serve(mut settings: Settings, traces: Option<TraceExport>) -> Result<(), Failure> {
    let control = Builder::new_multi_thread()
        .worker_threads(1)
        .thread_name("control")
        .enable_all()
        .build()
        .context("cannot start the control runtime")?;
    let done = control.block_on(async {
        // Before anything that a signal should stop gracefully.
        let mut signals = Signals::new().context("cannot listen for signals")?;
        if let [first, others @ ..] = &config::service_links(std::env::vars_os())[..] {
            let more = others.len();
            tracing::info!("ignoring {first} and {more} more variables, which are service links of Kubernetes");
        }
        let lowered = fit_connections(&mut settings, raise_limit());
        for advice in settings.advice().iter().chain(&lowered).chain(traces.iter().flat_map(TraceExport::advice)) {
            tracing::warn!("{advice}");
        }
        let clock = Arc::new(SystemClock::start());
        let has_keys = settings.cluster.keys.is_some();
        let node = tokio::select! {
            // A node that has not started has nothing to hand over and nothing to finish.
            () = signals.stop() => return Ok(()),
            node = Node::start(settings, clock, traces.as_ref()) => node.map_err(|error| not_started(error, has_keys))?,
        };
        // Nothing that is printed or logged is worth stopping for.
        if let Err(error) = print(&greeting(node.addrs(), node.context().http.tls.is_some())) {
            tracing::warn!("{error}");
        }
        tracing::debug!(event = "node_started", "node started");
        notify_ready(SERVING);
        tokio::spawn(feed_watchdog(node.context().event_loops.clone()));
        let reason = run_until_stopped(&node, &mut signals).await?;
        notify_stopping();
        tracing::debug!(event = "shutdown_started", reason, "shutting down");
        // In a separate task, as stopping the node blocks this thread until the threads of the node have ended.
        tokio::spawn(async move {
            signals.interrupted().await;
            // If even this cannot be written, there is nothing left to do.
            let _ = writeln!(io::stderr(), "error: forced exit before graceful shutdown completed");
            std::process::exit(1);
        });
        node.stop().await;
        tracing::debug!(event = "node_stopped", "node stopped");
        if let Some(traces) = traces {
            traces.stop();
            tracing::debug!(event = "trace_export_stopped", "last spans exported");
        }
        Ok(())
    });
    // A running name lookup cannot be cancelled, and its result is no longer needed.
    control.shutdown_background();
    done
}

fn not_started(error: StartError, has_keys: bool) -> Failure {
    match error {
        StartError::Cluster(ClusterError::Refused(_)) => conflicting(error.into(), has_keys),
        _ if error.is_settings() => Failure::Settings(error.into()),
        _ => Failure::Run(error.into()),
    }
}

/// The failure of a node that does not fit into its cluster. Only gossip says so, and anyone with the gossip key can forge
/// that. So a node with keys is to be started again; without keys, all hosts that reach it are trusted.
fn conflicting(error: anyhow::Error, has_keys: bool) -> Failure {
    if has_keys { Failure::Run(error) } else { Failure::Settings(error) }
}

/// Reloads on SIGHUP. Returns why the node should stop.
async fn run_until_stopped(node: &Node, signals: &mut Signals) -> Result<&'static str, Failure> {
    loop {
        let signal = tokio::select! {
            signal = signals.next() => signal,
            () = node.leave_requested() => return Ok("leave"),
            () = node.failed() => {
                return Err(Failure::Run(anyhow::anyhow!(
                    "the partition manager crashed, which is a bug: please report it with the log, and restart the node"
                )));
            }
            conflict = node.conflict() => {
                let has_keys = node.context().settings.cluster.keys.is_some();
                return Err(conflicting(anyhow::anyhow!("{conflict}"), has_keys));
            }
        };
        match signal {
            Signal::Stop => return Ok("signal"),
            Signal::Reload => reload(node),
        }
    }
}

fn reload(node: &Node) {
    tracing::debug!(event = "reload_started", "reloading");
    notify_reloading();
    match node.reload() {
        Ok(installed) => {
            tracing::info!(event = "reload_completed", "reloaded: {installed}");
            notify_ready(SERVING);
        }
        Err(error) => {
            tracing::error!(event = "reload_failed", "reload failed, keeping the current configuration: {error}");
            notify_ready(&format!("{SERVING}, but the last reload failed: {error}"));
        }
    }
}

enum Signal {
    Reload,
    Stop,
}

/// Signals that mean nothing here and whose default is to end the process. SIGXFSZ comes with a failed write, which is
/// reported by itself.
const WITHOUT_MEANING: [libc::c_int; 8] = [
    libc::SIGUSR1,
    libc::SIGUSR2,
    libc::SIGALRM,
    libc::SIGVTALRM,
    libc::SIGPROF,
    libc::SIGIO,
    libc::SIGPWR,
    libc::SIGXFSZ,
];

struct Signals {
    hangup: signal::unix::Signal,
    interrupt: signal::unix::Signal,
    terminate: signal::unix::Signal,
}

impl Signals {
    fn new() -> io::Result<Self> {
        for number in WITHOUT_MEANING {
            // The handler stays when this is dropped.
            let _ = signal::unix::signal(SignalKind::from_raw(number))?;
        }
        let [hangup, interrupt, terminate] =
            [SignalKind::hangup(), SignalKind::interrupt(), SignalKind::terminate()].map(signal::unix::signal);
        Ok(Self { hangup: hangup?, interrupt: interrupt?, terminate: terminate? })
    }

    async fn interrupted(&mut self) {
        self.interrupt.recv().await;
    }

    async fn stop(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }

    async fn next(&mut self) -> Signal {
        tokio::select! {
            _ = self.hangup.recv() => Signal::Reload,
            _ = self.interrupt.recv() => Signal::Stop,
            _ = self.terminate.recv() => Signal::Stop,
        }
    }
}

/// What an operator who has just started a tracker wants to know.
fn greeting(addrs: &Addrs, tls: bool) -> String {
    let schemes = [("udp", &addrs.udp, true), ("https", &addrs.http, tls), ("http", &addrs.http, true)];
    let served = schemes.into_iter().filter(|(.., served)| *served);
    let mut urls: Vec<_> =
        served.flat_map(|(scheme, addrs, _)| addrs.iter().map(move |addr| url(scheme, addr))).collect();
    // Both families at one port have the same URL.
    urls.dedup();
    let mut text = format!("Tidings is running. Announce URLs:\n  {}\n", urls.join("\n  "));
    for (transport, addrs) in [("UDP", &addrs.udp), ("TCP", &addrs.http)] {
        if !addrs.is_empty() {
            let addrs: Vec<_> = addrs.iter().map(SocketAddr::to_string).collect();
            text += &format!("Listening on {transport} {}\n", addrs.join(", "));
        }
    }
    if let Some(addr) = addrs.ops {
        text += &format!("Operations at http://{addr}/healthz, /readyz, /metrics, /api/v1/node, /console/\n");
    }
    text + "Ctrl-C stops it.\n"
}

/// The announce URL of an address. Only the operator knows where clients reach a wildcard address.
fn url(scheme: &str, addr: &SocketAddr) -> String {
    if addr.ip().is_unspecified() {
        format!("{scheme}://<this host's name or address>:{}/announce", addr.port())
    } else {
        format!("{scheme}://{addr}/announce")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tidings_cluster::Conflict;

    #[test]
    fn what_gossip_claims_keeps_no_node_with_keys_from_being_started_again() {
        let other = "192.0.2.1:7071".parse().unwrap();
        let conflict = Conflict::DuplicateId { id: "a".into(), other, newcomer: true };
        let refused = || StartError::Cluster(ClusterError::Refused(conflict.clone()));
        assert!(matches!(not_started(refused(), true), Failure::Run(_)));
        assert!(matches!(not_started(refused(), false), Failure::Settings(_)));
    }

    #[test]
    fn the_greeting_shows_the_announce_urls() {
        let everywhere = vec!["0.0.0.0:6969".parse().unwrap(), "[::]:6969".parse().unwrap()];
        let addrs = Addrs {
            udp: everywhere.clone(),
            http: everywhere,
            ops: Some("127.0.0.1:7070".parse().unwrap()),
            ..Addrs::default()
        };
        assert_eq!(
            greeting(&addrs, false),
            "Tidings is running. Announce URLs:\n  \
             udp://<this host's name or address>:6969/announce\n  \
             http://<this host's name or address>:6969/announce\n\
             Listening on UDP 0.0.0.0:6969, [::]:6969\n\
             Listening on TCP 0.0.0.0:6969, [::]:6969\n\
             Operations at http://127.0.0.1:7070/healthz, /readyz, /metrics, /api/v1/node, /console/\n\
             Ctrl-C stops it.\n"
        );
        let addrs = Addrs { http: vec!["[2001:db8::1]:443".parse().unwrap()], ..Addrs::default() };
        assert_eq!(
            greeting(&addrs, true),
            "Tidings is running. Announce URLs:\n  \
             https://[2001:db8::1]:443/announce\n  \
             http://[2001:db8::1]:443/announce\n\
             Listening on TCP [2001:db8::1]:443\n\
             Ctrl-C stops it.\n"
        );
    }
}
