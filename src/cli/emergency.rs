//! `tidings emergency`: switches emergency mode on and off in the whole cluster.

use std::time::Duration;

use anyhow::Context;
use clap::Subcommand;

use super::failure::Failure;
use super::ops_node::OpsArgs;
use super::output::print;
use tidings_node::ops::{EmergencyReport, EmergencyRequest};

#[derive(Debug, clap::Args)]
#[command(after_help = "\
To begin and to end it takes the node's token, which is in its ops.token_file; see `tidings leave --help`.

Examples:
  tidings emergency begin --for 30m --reason \"flood of announces\"
  tidings emergency show
  tidings emergency end --reason \"the flood is over\"")]
pub struct Args {
    #[command(flatten)]
    node: OpsArgs,
    #[command(subcommand)]
    action: Action,
    /// Print the answer as JSON
    #[arg(long, global = true)]
    json: bool,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Say whether the nodes are in emergency mode
    Show,
    /// Begin emergency mode, or let it last until another time
    Begin {
        /// How long it lasts, up to a day
        #[arg(long = "for", value_name = "TIME", value_parser = humantime::parse_duration)]
        duration: Duration,
        #[command(flatten)]
        note: Note,
    },
    /// End it now
    End {
        #[command(flatten)]
        note: Note,
    },
}

#[derive(Debug, clap::Args)]
struct Note {
    /// Why
    #[arg(long, value_name = "TEXT")]
    reason: String,
    /// Who does this
    #[arg(long, value_name = "NAME", env = "USER", default_value = "operator")]
    by: String,
}

impl Args {
    /// Asks the node.
    ///
    /// # Errors
    /// See [`Failure`].
    pub fn run(self) -> Result<(), Failure> {
        let (duration, note) = match self.action {
            Action::Show => {
                return report(&self.node.ask(async |client| client.emergency().await)?, self.json);
            }
            Action::Begin { duration, note } => (duration.max(Duration::from_secs(1)), note),
            Action::End { note } => (Duration::ZERO, note),
        };
        // A duration that does not fit into a `u32` is too long anyway: the node refuses it and names the bound.
        let seconds = duration.as_secs().try_into().unwrap_or(u32::MAX);
        let request = EmergencyRequest { seconds, author: note.by, reason: note.reason };
        report(&self.node.ask(async |client| client.change_emergency(&request).await)?, self.json)
    }
}

fn report(report: &EmergencyReport, json: bool) -> Result<(), Failure> {
    let text = if json {
        serde_json::to_string_pretty(report).context("the answer cannot be printed as JSON")?
    } else if report.on {
        let left = humantime::format_duration(Duration::from_secs(report.seconds_left));
        let (by, why) = (report.author.as_deref().unwrap_or("?"), report.reason.as_deref().unwrap_or("?"));
        format!("The nodes are in emergency mode for {left} more, by {by}: {why}")
    } else {
        "The nodes are not in emergency mode.".into()
    };
    print(&format!("{text}\n"))?;
    Ok(())
}
