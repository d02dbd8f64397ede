//! `tidings edge certificate`: keeps the certificate that all nodes share valid, and replaces it when its private key is stolen.

mod agent;
mod renewal;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, anyhow};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

use agent::Agent;
use renewal::{renew, revoke_file};

use crate::failure::Failure;
use crate::output::print;
use tidings_common::telemetry::logs::Logs;
use tidings_edge::Webhook;
use tidings_edge::dns::DnsSettings;

/// Get a certificate for all nodes, and renew it in time
///
/// The certificate authority (ACME) checks in the DNS that the name is yours. Nodes with tls.shared serve the certificate at
/// once, without a restart. Run an agent at each site: one of them orders, and if it dies, another one does.
///
/// All nodes have the certificate's private key. If a node was stolen, exclude it first (tidings keys revoke), or it gets the new
/// key, too. Then run this with --renew once, at any site; the agents can go on running.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  tidings edge certificate            look after the certificate, until Ctrl-C or SIGTERM
  tidings edge certificate --once     get one if it is needed, and stop
  tidings edge certificate --renew    a node was stolen: replace the certificate and its private key, and stop

The settings are those of `tidings edge dns`, with their section [certificate].

Exit codes:
  0  stopped; with --once, there is a valid certificate; with --renew, it is replaced and the old one is revoked
  1  failed; another attempt may succeed
  2  wrong usage or settings
  3  with --renew: the certificate is replaced, but the old one is not revoked; --revoke tries that again")]
pub struct CertificateArgs {
    /// The settings file
    #[arg(long, value_name = "FILE", default_value = "/etc/tidings-dns.toml")]
    config: PathBuf,
    /// The time between two looks at the certificate
    #[arg(long, value_name = "TIME", default_value = "1m", value_parser = humantime::parse_duration)]
    every: Duration,
    /// Stop when the nodes have a certificate, or when an order has failed
    #[arg(long)]
    once: bool,
    /// Replace the certificate although it is still valid, with a new private key; then have the authority revoke the old one
    #[arg(long, conflicts_with = "once")]
    renew: bool,
    /// Only have the authority revoke the certificate in this file (PEM), because its private key was stolen
    #[arg(long, value_name = "FILE", conflicts_with_all = ["once", "renew"])]
    revoke: Option<PathBuf>,
}

impl CertificateArgs {
    /// # Errors
    /// See [`Failure`].
    pub fn run(self) -> Result<(), Failure> {
        let wrong = Failure::Settings;
        let all = DnsSettings::load(&self.config).map_err(|error| wrong(error.into()))?;
        let servers = all.servers().map_err(|error| wrong(anyhow!(error)))?;
        let Some(settings) = all.certificate else {
            return Err(wrong(anyhow!("{} has no section [certificate]", self.config.display())));
        };
        Logs::from_env().map_err(|error| wrong(error.into()))?.install(None);
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_all().build().context("cannot start a runtime")?;
        runtime.block_on(async {
            if let Some(file) = self.revoke {
                revoke_file(&settings, &file).await?;
                return print("The authority has revoked the certificate.\n").map(|_| ());
            }
            let webhook = Webhook::start(&all.webhook).map_err(|error| wrong(anyhow!(error)))?;
            let agent = Agent::new(settings, all.name, servers, webhook, stop_signal()?);
            if self.renew { renew(agent).await } else { agent.run(self.every, self.once).await }
        })
    }
}

/// Turns true with SIGTERM or Ctrl-C.
fn stop_signal() -> Result<watch::Receiver<bool>, Failure> {
    let on = |kind| signal(kind).context("cannot listen for signals");
    let (mut interrupt, mut terminate) = (on(SignalKind::interrupt())?, on(SignalKind::terminate())?);
    let (stop, stopped) = watch::channel(false);
    tokio::spawn(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
        stop.send_replace(true);
    });
    Ok(stopped)
}
