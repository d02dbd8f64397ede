//! The command line of `tidings top`, and its loop.

use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use ratatui::Terminal;
use ratatui::backend::CrosstermBackend;
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::screen::Screen;
use super::source::Source;
use super::table;
use super::view::{Order, View};
use crate::failure::Failure;
use crate::ops_node::{OpsArgs, OpsNode};
use crate::output::print;
use crate::runtime::block_on;
use crate::terminal::RawTerminal;

/// How long a node may take for an update: one that hangs must not delay what is known of the others.
const UPDATE: Duration = Duration::from_secs(1);

#[derive(Debug, clap::Args)]
#[command(after_help = "\
It asks nodes at their operations addresses (ops.listen). One is enough: it asks the others. With more of them, the state
is what most of them see, and a node shows even if it is cut off from the others. Without --ops and --config the node is
the one at TIDINGS_OPS__LISTEN, or else at the default, 127.0.0.1:7070. Loads are those of the last five seconds.
From other hosts the nodes want a token, the same for all: give them one ops.token_file.
Keys: n s a l e p h sort, / filters, arrows and Enter show a node's details, q quits.
Exit code 2 when no node answers.

Examples:
  tidings top
  tidings top --ops 10.0.0.1:7070 --ops 10.0.0.2:7070
  tidings top --config cluster-configs/eu-1.toml --config cluster-configs/us-1.toml
  tidings top --once --sort p99
  tidings top --json | jq '.nodes[] | select(.state != \"up\")'")]
pub struct Args {
    /// The operations address of a node; repeatable
    #[arg(long, value_name = "HOST:PORT")]
    ops: Vec<String>,
    /// The settings file of a node, for its ops.listen; repeatable
    #[arg(long, value_name = "FILE")]
    config: Vec<PathBuf>,
    /// The file with the token that the nodes want from other hosts
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// The time between two updates, 200ms to 1m
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = humantime::parse_duration)]
    interval: Duration,
    /// What rows are ordered by
    #[arg(long, value_enum, default_value_t = Order::Node)]
    sort: Order,
    /// Show only nodes whose name, region or state contains this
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
    /// Shows the cluster until a key ends it, or once.
    ///
    /// # Errors
    /// See [`Failure`].
    pub fn run(self) -> Result<(), Failure> {
        self.check().map_err(Failure::Settings)?;
        let nodes = self.nodes()?;
        block_on(self.show(nodes))?
    }

    fn check(&self) -> anyhow::Result<()> {
        let intervals = Duration::from_millis(200)..=Duration::from_secs(60);
        ensure!(intervals.contains(&self.interval), "--interval is between 200ms and 1m");
        ensure!(
            self.once || self.json || io::stdout().is_terminal() && io::stdin().is_terminal(),
            "this is not a terminal: add --once for a plain table, or --json"
        );
        Ok(())
    }

    fn nodes(&self) -> Result<Vec<OpsNode>, Failure> {
        let token_file = &self.token_file;
        let by_address = self.ops.iter().map(|ops| OpsArgs { ops: Some(ops.clone()), ..OpsArgs::default() });
        let by_file = self.config.iter().map(|file| OpsArgs { config: Some(file.clone()), ..OpsArgs::default() });
        let mut named: Vec<_> = by_address.chain(by_file).collect();
        if named.is_empty() {
            named.push(OpsArgs::default());
        }
        named.into_iter().map(|node| OpsArgs { token_file: token_file.clone(), ..node }.node()).collect()
    }

    async fn show(&self, nodes: Vec<OpsNode>) -> Result<(), Failure> {
        let source = |deadline: Option<Duration>| {
            Source::new(nodes.iter().map(|node| {
                let client = node.client.clone();
                (node.address.clone(), deadline.map_or(client.clone(), |deadline| client.within(deadline)))
            }))
        };
        let first = source(None).view().await;
        if first.nodes.is_empty() {
            // At least one node is asked.
            let Some(node) = nodes.first() else { return Ok(()) };
            let unanswered = table::unanswered(&first).unwrap_or_default();
            return Err(Failure::Settings(anyhow!("{unanswered}: {}", node.hint)));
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
        self.live(screen, source(Some(UPDATE))).await
    }

    async fn live(&self, mut screen: Screen, source: Source) -> Result<(), Failure> {
        let interval = self.interval;
        let (views, mut seen) = mpsc::channel::<View>(1);
        tokio::spawn(async move {
            loop {
                sleep(interval).await;
                if views.send(source.view().await).await.is_err() {
                    return;
                }
            }
        });
        let (_raw, mut keys) = RawTerminal::open(true).context("cannot use the terminal: try --once")?;
        let mut terminal =
            Terminal::new(CrosstermBackend::new(io::stdout())).context("cannot use the terminal: try --once")?;
        loop {
            terminal.draw(|frame| screen.draw(frame)).context("cannot write to the terminal")?;
            tokio::select! {
                Some(view) = seen.recv() => screen.view = view,
                key = keys.recv() => {
                    let Some(key) = key else { return Ok(()) };
                    if !screen.press(key) {
                        return Ok(());
                    }
                }
            }
        }
    }
}
