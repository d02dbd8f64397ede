//! `tidings edge`: anycast and DNS failover, change plans and ACME certificates.

mod certificate;
mod dns;
mod plan;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::Subcommand;
use tidings_common::clock::SystemClock;
use tidings_common::telemetry::logs::Logs;
use tidings_edge::{EXAMPLE, EdgeSettings, Webhook, site};
use tokio_util::sync::CancellationToken;

use crate::failure::Failure;
use crate::output::print;
use crate::runtime::{block_on, shutdown_token};

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  tidings edge config > /etc/tidings-edge.toml    create a settings file
  tidings edge run                                run the agent; stopping it leaves routes unchanged
  tidings edge drain                              move traffic to other sites before maintenance
  tidings edge resume                             return this site to service

Exit codes: 0 success, 1 runtime failure, 2 invalid arguments or settings.")]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Print an annotated settings file
    Config,
    /// Run the site agent: check the local tracker and control the anycast routes
    Run(ConfigArg),
    /// Depreference this site and wait for its traffic to stop
    Drain {
        #[command(flatten)]
        config: ConfigArg,
        /// Maximum time to wait for the route change, and then for traffic to stop
        #[arg(long, value_name = "TIME", default_value = "5m", value_parser = humantime::parse_duration)]
        wait: Duration,
    },
    /// Return this site to service
    Resume(ConfigArg),
    Plan(plan::PlanArgs),
    Execute(plan::ExecuteArgs),
    Audit(plan::AuditArgs),
    Dns(dns::DnsArgs),
    Certificate(certificate::CertificateArgs),
}

#[derive(Debug, clap::Args)]
struct ConfigArg {
    /// Edge settings file
    #[arg(long, value_name = "FILE", default_value = "/etc/tidings-edge.toml")]
    config: PathBuf,
}

impl ConfigArg {
    fn load(&self) -> Result<EdgeSettings, Failure> {
        EdgeSettings::load(&self.config).map_err(invalid)
    }
}

impl Args {
    pub(crate) fn run(self) -> Result<(), Failure> {
        match self.command {
            Command::Config => print(EXAMPLE).map(drop),
            Command::Run(config) => {
                let settings = config.load()?;
                run_agent(&settings.webhook_url, async |webhook, shutdown| {
                    site::run(&settings, &webhook, Arc::new(SystemClock::start()), &shutdown).await.map_err(failed)
                })
            }
            Command::Drain { config, wait } => {
                block_on(site::drain(&config.load()?, wait))?.map_err(failed)?;
                print("Site drained. Run `tidings edge resume` to return it to service.\n").map(drop)
            }
            Command::Resume(config) => {
                site::resume(&config.load()?).map_err(failed)?;
                print("Drain removed. Traffic returns once health checks pass.\n").map(drop)
            }
            Command::Plan(args) => args.run(),
            Command::Execute(args) => args.run(),
            Command::Audit(args) => args.run(),
            Command::Dns(args) => args.run(),
            Command::Certificate(args) => args.run(),
        }
    }
}

/// Runs an agent with logging, notifications and signal handling.
fn run_agent(
    webhook_url: &str,
    agent: impl AsyncFnOnce(Webhook, CancellationToken) -> Result<(), Failure>,
) -> Result<(), Failure> {
    Logs::from_env().map_err(invalid)?.install(None);
    block_on(async {
        let (webhook, shutdown) = (Webhook::start(webhook_url).map_err(invalid)?, shutdown_token()?);
        let result = agent(webhook.clone(), shutdown.clone()).await;
        shutdown.run_until_cancelled(webhook.flush()).await;
        result
    })?
}

fn invalid(error: impl Into<anyhow::Error>) -> Failure {
    Failure::Settings(error.into())
}

fn failed(error: impl Into<anyhow::Error>) -> Failure {
    Failure::Run(error.into())
}
