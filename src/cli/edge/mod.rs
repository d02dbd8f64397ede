//! `tidings-edge`: anycast and DNS failover, change plans and ACME certificates.

mod certificate;
mod dns;
mod plan;

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::anyhow;
use clap::{CommandFactory, Parser, Subcommand};
use indicatif::ProgressBar;
use tidings_common::clock::SystemClock;
use tidings_edge::pop::{DrainOutcome, PopStatus};
use tidings_edge::{EXAMPLE, EdgeSettings, Webhook, pop};
use tidings_telemetry::logs::Logs;
use tidings_tools::failure::Failure;
use tidings_tools::output::{print, print_json};
use tidings_tools::runtime::{block_on, shutdown_token};
use tokio_util::sync::CancellationToken;

use crate::generate::Manual;

/// Anycast, DNS failover and ACME agents for Tidings
///
/// The anycast agent runs next to the tracker and probes it through the anycast address. While the tracker is healthy,
/// BIRD advertises the PoP's preferred routes. Its fallback routes are withdrawn only while another PoP serves clients.
#[derive(Debug, Parser)]
#[command(
    name = "tidings-edge",
    version,
    after_help = "\
Examples:
  tidings-edge config > /etc/tidings/edge.toml    create a settings file
  tidings-edge run                                run the agent; stopping it leaves routes unchanged
  tidings-edge status                             show the PoP's health and routes
  tidings-edge drain                              move traffic to other PoPs before maintenance
  tidings-edge resume                             return this PoP to service

Exit codes: 0 success, 1 runtime failure, 2 invalid arguments or settings."
)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Print an annotated settings file
    Config,
    /// Run the PoP agent: check the local tracker and control the anycast routes
    Run(ConfigArg),
    /// Show whether this PoP attracts traffic, and if not, why
    #[command(after_help = "Exit codes: 0 the PoP is preferred, 1 it is not or the agent is unreachable.")]
    Status {
        #[command(flatten)]
        config: ConfigArg,
        /// Print the status as JSON
        #[arg(long)]
        json: bool,
    },
    /// Depreference this PoP and wait for its traffic to stop
    Drain {
        #[command(flatten)]
        config: ConfigArg,
        /// Maximum time to wait for the route change, and then for traffic to stop
        #[arg(long, value_name = "TIME", default_value = "5m", value_parser = humantime::parse_duration)]
        wait: Duration,
    },
    /// Return this PoP to service
    Resume(ConfigArg),
    Plan(plan::PlanArgs),
    Execute(plan::ExecuteArgs),
    Audit(plan::AuditArgs),
    Dns(dns::DnsArgs),
    Certificate(certificate::CertificateArgs),
    /// Generate shell completions and man pages
    #[command(subcommand)]
    Generate(Manual),
}

#[derive(Debug, clap::Args)]
struct ConfigArg {
    /// Edge settings file
    #[arg(long, value_name = "FILE", default_value = "/etc/tidings/edge.toml")]
    config: PathBuf,
}

impl ConfigArg {
    fn load(&self) -> Result<EdgeSettings, Failure> {
        EdgeSettings::load(&self.config).map_err(invalid)
    }
}

/// Returns the command-line definition of `tidings-edge`, from which the documentation is generated and checked.
pub fn command() -> clap::Command {
    Cli::command()
}

/// Parses the process arguments of `tidings-edge` and runs the subcommand.
pub fn main() -> ExitCode {
    let matches = crate::parse_arguments(Cli::command(), std::env::args_os().collect());
    let cli: Cli = clap::FromArgMatches::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    crate::exit_code(cli.run())
}

impl Cli {
    fn run(self) -> Result<(), Failure> {
        match self.command {
            Command::Config => print(EXAMPLE),
            Command::Run(config) => {
                let settings = config.load()?;
                run_agent(&settings.webhook_url, async |webhook, shutdown| {
                    pop::run(&settings, &webhook, Arc::new(SystemClock::start()), &shutdown).await.map_err(failed)
                })
            }
            Command::Drain { config, wait } => {
                // Drawn only on a terminal.
                let spinner = ProgressBar::new_spinner().with_message("Waiting for the routes to change");
                spinner.enable_steady_tick(Duration::from_millis(100));
                let progress =
                    |rate| spinner.set_message(format!("Waiting for traffic to stop: {rate:.0} announces/s"));
                let drained = block_on(pop::drain(&config.load()?, wait, progress));
                spinner.finish_and_clear();
                let outcome = match drained?.map_err(failed)? {
                    DrainOutcome::Moved => "PoP drained.",
                    DrainOutcome::Unknown => {
                        "Cannot tell whether the clients have moved, because the PoP has little traffic. It keeps its \
                         fallback routes until one of its other_sites is preferred."
                    }
                };
                print(&format!("{outcome} Run `tidings-edge resume` to return it to service.\n"))
            }
            Command::Status { config, json } => status(&config.load()?, json),
            Command::Resume(config) => resume(&config.load()?),
            Command::Plan(args) => args.run(),
            Command::Execute(args) => args.run(),
            Command::Audit(args) => args.run(),
            Command::Dns(args) => args.run(),
            Command::Certificate(args) => args.run(),
            Command::Generate(manual) => manual.generate(command()),
        }
    }
}

fn status(settings: &EdgeSettings, json: bool) -> Result<(), Failure> {
    let status = block_on(pop::status(settings))?.map_err(failed)?;
    let routes = match status.preferred {
        None => "unknown",
        Some(false) if status.withdrawn => "withdrawn",
        Some(_) if !status.is_announced() => "not announced",
        Some(true) => "preferred",
        Some(false) => "depreferenced",
    };
    if json {
        print_json(&status)?;
    } else {
        let health = status.healthy.map_or("unknown", |healthy| if healthy { "healthy" } else { "unhealthy" });
        print(&format!("Tracker: {health}\nRoutes:  {routes}\n{}", bullets(&status.obstacles())))?;
        for session in &status.sessions {
            print(&format!("Session: {} is {}\n", session.name, if session.is_up { "up" } else { "down" }))?;
        }
        for (address, answer) in block_on(pop::ask_other_sites(settings))? {
            match answer {
                Ok(service) => print(&format!("Site:    {address} offers {service}\n"))?,
                Err(_) => print(&format!("Site:    {address} does not answer; check its agent and its firewall\n"))?,
            }
        }
    }
    if status.is_preferred() { Ok(()) } else { Err(failed(anyhow!("the PoP is not preferred"))) }
}

fn resume(settings: &EdgeSettings) -> Result<(), Failure> {
    pop::resume(settings).map_err(failed)?;
    let text = match block_on(pop::status(settings))? {
        // The agent notices the removal in its next round.
        Ok(status) => match &(PopStatus { drained_locally: false, ..status }).obstacles()[..] {
            [] => "Drain removed. Traffic is returning.\n".to_owned(),
            obstacles => format!("Drain removed, but traffic does not return yet:\n{}", bullets(obstacles)),
        },
        Err(error) => format!("Drain removed, but {error}.\n"),
    };
    print(&text)
}

fn bullets(lines: &[String]) -> String {
    lines.iter().map(|line| format!("  - {line}\n")).collect()
}

/// Runs an agent with logging, notifications and signal handling.
fn run_agent(
    webhook_url: &str,
    agent: impl AsyncFnOnce(Webhook, CancellationToken) -> Result<(), Failure>,
) -> Result<(), Failure> {
    Logs::from_env().map_err(invalid)?.install(None);
    block_on(async {
        let webhook = Webhook::start(webhook_url).map_err(invalid)?;
        let shutdown = shutdown_token()?;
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
