//! `tidings-edge dns`.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::anyhow;
use clap::Subcommand;
use tidings_common::clock::{Clock, SystemClock};
use tidings_edge::dns::{DnsSettings, EXAMPLE, ReconcileError, Reconciler, ServerResult};
use tidings_tools::failure::Failure;
use tidings_tools::output::print;
use tidings_tools::runtime::block_on;

use super::{failed, invalid, run_agent};

/// Manage the tracker's DNS records across independent name servers
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  tidings-edge dns config > /etc/tidings/dns.toml    create a settings file
  tidings-edge dns plan                              preview the changes
  tidings-edge dns apply                             update all servers once
  tidings-edge dns run --interval 15s                update continuously, removing unhealthy addresses

Exit codes: 0 success, 1 a server failed, 2 invalid arguments or settings, or an unsafe change.")]
pub(crate) struct DnsArgs {
    #[command(subcommand)]
    command: Command,
    /// DNS settings file
    #[arg(long, value_name = "FILE", default_value = "/etc/tidings/dns.toml", global = true)]
    config: PathBuf,
    /// Modify existing records even if their managed-by marker is missing or different
    #[arg(long, global = true)]
    adopt: bool,
    /// Maximum percentage of each family's addresses to remove. Removing one is always allowed
    #[arg(long, value_name = "PERCENT", default_value_t = 30, global = true)]
    #[arg(value_parser = clap::value_parser!(u8).range(0..=100))]
    max_remove: u8,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Print an annotated settings file
    Config,
    /// Show the pending changes for each server
    Plan,
    /// Update all servers once, without health checks
    Apply,
    /// Run the DNS agent: check each address and keep all servers up to date
    Run {
        /// Interval between health checks
        #[arg(long, value_name = "TIME", default_value = "15s", value_parser = humantime::parse_duration)]
        interval: Duration,
    },
}

impl DnsArgs {
    pub(crate) fn run(self) -> Result<(), Failure> {
        if let Command::Config = self.command {
            return print(EXAMPLE);
        }
        let settings = DnsSettings::load(&self.config).map_err(invalid)?;
        let clock = SystemClock::start();
        let reconciler = Reconciler {
            settings: &settings,
            servers: &settings.servers().map_err(invalid)?,
            clock: &clock,
            max_remove_percent: self.max_remove.into(),
            adopt: self.adopt,
        };
        let state = settings.desired_state(clock.now().wall_millis).map_err(invalid)?;
        match self.command {
            Command::Run { interval } => run_agent(&settings.webhook_url, async |webhook, shutdown| {
                reconciler.run(state, interval, &webhook, &shutdown).await.map_err(failed)
            }),
            Command::Apply => print_results(&block_on(reconciler.apply(&state))?, "updated"),
            Command::Config | Command::Plan => print_results(&block_on(reconciler.plan(&state))?, "would change"),
        }
    }
}

fn print_results(results: &[ServerResult], verb: &str) -> Result<(), Failure> {
    let mut text = String::new();
    let mut errors = Vec::new();
    for ServerResult { server, result } in results {
        match result {
            Ok(changes) if changes.is_empty() => text += &format!("{server} is up to date.\n"),
            Ok(changes) => text += &format!("{server} {verb}:\n{changes}"),
            Err(error) => errors.push(format!("{server}: {error}")),
        }
    }
    print(&text)?;
    if errors.is_empty() {
        return Ok(());
    }
    let error = anyhow!(errors.join("; "));
    let is_unsafe = results.iter().any(|server| matches!(server.result, Err(ReconcileError::Unsafe(_))));
    Err(if is_unsafe { invalid(error) } else { failed(error) })
}
