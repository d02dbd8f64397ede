//! Arguments and output of `tidings top`.

use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use tidings_tools::failure::Failure;
use tidings_tools::output::print;
use tidings_tools::runtime::block_on;
use tidings_tools::target::AdminTarget;
use tidings_tools::top::{Order, Screen, Source, show_live, table};

use crate::admin::AdminArgs;

#[derive(Debug, clap::Args)]
#[command(after_help = "\
One admin address is enough, as that node queries the others. With several, each node's state is the majority view,
and isolated nodes remain visible. Without --admin or --config, the address is TIDINGS_ADMIN__LISTEN or the default,
127.0.0.1:7070. Rates and latencies cover the last five seconds. For remote access, all queried nodes must have the
same token (admin.token_file).

Keys: n s a l e p h sort, / filters, arrows and Enter show a node's details, q quits.
Exit codes: 1 no node is reachable; 2 invalid usage, settings or token.

Examples:
  tidings top
  tidings top --admin 10.0.0.1:7070 --admin 10.0.0.2:7070
  tidings top --config cluster-configs/eu-1.toml --config cluster-configs/us-1.toml
  tidings top --once --sort p99
  tidings top --json | jq '.nodes[] | select(.state != \"up\")'")]
pub(crate) struct Args {
    /// Admin API of a node: HOST:PORT, or an http:// or https:// URL; repeatable
    #[arg(long, value_name = "ADDRESS")]
    admin: Vec<String>,
    /// Read the admin address from a node's settings file; repeatable
    #[arg(long, value_name = "FILE")]
    config: Vec<PathBuf>,
    /// File with the API token, required for remote access
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// Refresh interval, 200ms to 1m
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = humantime::parse_duration)]
    interval: Duration,
    /// Column to sort by
    #[arg(long, value_enum, default_value_t = Order::Node)]
    sort: Order,
    /// Show only nodes whose id, region or state contains TEXT
    #[arg(long, value_name = "TEXT", default_value = "")]
    filter: String,
    /// Print a plain table once, and exit
    #[arg(long)]
    once: bool,
    /// Print the data once as JSON, and exit
    #[arg(long)]
    json: bool,
}

impl Args {
    pub(crate) fn run(self) -> Result<(), Failure> {
        self.check().map_err(Failure::Settings)?;
        let nodes = self.nodes()?;
        block_on(self.show(nodes))?
    }

    fn check(&self) -> anyhow::Result<()> {
        let intervals = Duration::from_millis(200)..=Duration::from_secs(60);
        ensure!(intervals.contains(&self.interval), "--interval must be between 200ms and 1m");
        ensure!(
            self.once || self.json || io::stdout().is_terminal() && io::stdin().is_terminal(),
            "not a terminal: add --once for a plain table, or --json"
        );
        Ok(())
    }

    fn nodes(&self) -> Result<Vec<AdminTarget>, Failure> {
        let token_file = &self.token_file;
        let by_address =
            self.admin.iter().map(|admin| AdminArgs { admin: Some(admin.clone()), ..AdminArgs::default() });
        let by_file = self.config.iter().map(|file| AdminArgs { config: Some(file.clone()), ..AdminArgs::default() });
        let mut named: Vec<_> = by_address.chain(by_file).collect();
        if named.is_empty() {
            named.push(AdminArgs::default());
        }
        named.into_iter().map(|node| AdminArgs { token_file: token_file.clone(), ..node }.node()).collect()
    }

    async fn show(&self, nodes: Vec<AdminTarget>) -> Result<(), Failure> {
        let mut source = Source::new(nodes.iter().map(|node| (node.address.clone(), node.client.clone())));
        let first = source.view().await;
        if first.nodes.is_empty() {
            let hint = nodes.first().map_or("", |node| &node.hint);
            let error = anyhow!("{}: {hint}", table::unreachable(&first).unwrap_or_default());
            let is_usage_error = first.unreachable.iter().all(|node| node.is_usage_error);
            return Err(if is_usage_error { Failure::Settings(error) } else { Failure::Run(error) });
        }
        if self.once || self.json {
            let text = if self.json {
                serde_json::to_string(&first).context("cannot write JSON")? + "\n"
            } else {
                table::text(&first, self.sort, &self.filter)
            };
            print(&text)?;
            return Ok(());
        }
        let mut screen = Screen::new(self.sort, self.filter.clone());
        screen.view = first;
        show_live(screen, source, self.interval).await
    }
}
