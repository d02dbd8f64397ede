//! `tidings-edge certificate`.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow};
use clap::Subcommand;
use tidings_common::clock::SystemClock;
use tidings_edge::certificate::{CertificateAgent, CertificateError, revoke_file};
use tidings_edge::dns::DnsSettings;
use tidings_tools::failure::Failure;
use tidings_tools::output::print;

use super::{failed, invalid, run_agent};
use crate::copies::record;

/// Obtain, renew and revoke the HTTPS certificate shared by all nodes
///
/// Uses ACME with DNS-01 challenges. Nodes with tls.shared serve a new certificate without a restart.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  tidings-edge certificate run                renew automatically until interrupted
  tidings-edge certificate run --once         obtain a certificate if needed, then exit
  tidings-edge certificate rotate --revoke    replace a compromised key and revoke its certificate

Settings come from the [certificate] section of the DNS settings file (`tidings-edge dns config`).

Exit codes: 0 success, 1 runtime failure, 2 invalid arguments or settings, 3 rotated but not revoked, or a member
that is up lacks the new certificate.")]
pub(crate) struct CertificateArgs {
    #[command(subcommand)]
    command: Command,
    /// DNS settings file
    #[arg(long, value_name = "FILE", default_value = "/etc/tidings/dns.toml", global = true)]
    config: PathBuf,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run the renewal agent
    ///
    /// Run it at two or more PoPs for redundancy. Only one agent orders at a time.
    Run {
        /// Interval between expiry checks
        #[arg(long, value_name = "TIME", default_value = "1m", value_parser = humantime::parse_duration)]
        interval: Duration,
        /// Exit when the certificate is up to date, or at the first error
        #[arg(long)]
        once: bool,
    },
    /// Replace the certificate and its private key now
    ///
    /// Run this once, at any PoP; agents can keep running. If a node was compromised, exclude it first with
    /// `tidings cluster keys revoke`, or it will receive the new key too.
    Rotate {
        /// Also revoke the replaced certificate, with reason keyCompromise
        #[arg(long)]
        revoke: bool,
    },
    /// Revoke a certificate, with reason keyCompromise
    Revoke {
        /// Certificate in PEM format
        file: PathBuf,
    },
}

impl CertificateArgs {
    pub(crate) fn run(self) -> Result<(), Failure> {
        let dns = DnsSettings::load(&self.config).map_err(invalid)?;
        let servers = dns.servers().map_err(invalid)?;
        let DnsSettings { zone, name, webhook_url, certificate: Some(settings), .. } = dns else {
            return Err(invalid(anyhow!("{} has no [certificate] section", self.config.display())));
        };
        run_agent(&webhook_url, async |webhook, shutdown| {
            let clock = Arc::new(SystemClock::start());
            let agent = CertificateAgent::new(settings.clone(), zone, name, servers, webhook, clock, shutdown.clone());
            match self.command {
                Command::Run { interval, once: false } => agent.run(interval, false).await.map_err(failure),
                Command::Run { interval, once: true } => {
                    agent.with_change_hook(record).run(interval, true).await.map_err(failure)
                }
                Command::Rotate { revoke } => rotate(agent.with_change_hook(record), &settings.names, revoke).await,
                Command::Revoke { file } => {
                    let revoked = shutdown.run_until_cancelled(revoke_file(&settings, &file)).await;
                    revoked.context("interrupted")?.map_err(failure)?;
                    print("Certificate revoked.\n")
                }
            }
        })
    }
}

async fn rotate(mut agent: CertificateAgent, names: &[String], revoke: bool) -> Result<(), Failure> {
    print(&format!("Rotating the certificate for {}.\n", names.join(", ")))?;
    agent.rotate(revoke).await.map_err(failure)?;
    print("Installed a new certificate and private key.\n")?;
    if revoke {
        let hint = "revocation failed; retry with `tidings-edge certificate revoke FILE`, here or at the PoP that \
                    ordered the certificate";
        agent.revoke_replaced().await.context(hint).map_err(Failure::Unfinished)?;
        print("Revoked the previous certificate.\n")?;
    }
    Ok(())
}

fn failure(error: CertificateError) -> Failure {
    match error {
        CertificateError::NoCertificate | CertificateError::ReadPem { .. } => invalid(error),
        _ => failed(error),
    }
}
