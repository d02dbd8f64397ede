//! `tidings cluster emergency`: starts, stops and shows cluster-wide emergency mode.

use std::time::Duration;

use clap::Subcommand;
use tidings_api::{EmergencyReport, EmergencyRequest};
use tidings_tools::failure::Failure;
use tidings_tools::output::{print, print_json};

use crate::admin::{AdminArgs, Note};

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Starting and stopping require the API token (admin.token_file); see `tidings cluster leave --help`.

Examples:
  tidings cluster emergency start --for 30m --reason \"flood of announces\"
  tidings cluster emergency show
  tidings cluster emergency stop --reason \"the flood is over\"")]
pub(crate) struct Args {
    #[command(flatten)]
    node: AdminArgs,
    #[command(subcommand)]
    action: Action,
    /// Print the result as JSON
    #[arg(long, global = true)]
    json: bool,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Show whether emergency mode is active
    Show,
    /// Start emergency mode, or change its remaining time
    Start {
        /// Duration, at most 24h
        #[arg(long = "for", value_name = "TIME", value_parser = humantime::parse_duration)]
        duration: Duration,
        #[command(flatten)]
        note: Note,
    },
    /// Stop emergency mode
    Stop {
        #[command(flatten)]
        note: Note,
    },
}

impl Args {
    pub(crate) fn run(self) -> Result<(), Failure> {
        let (duration, note) = match self.action {
            Action::Show => {
                return report(&self.node.call(async |client| client.emergency().await)?, self.json);
            }
            Action::Start { duration, .. } if duration.as_secs() == 0 => {
                return Err(Failure::Settings(anyhow::anyhow!("--for must be at least 1s")));
            }
            Action::Start { duration, note } => (duration, note),
            Action::Stop { note } => (Duration::ZERO, note),
        };
        // Saturate, so that the node rejects an excessive duration and states the limit.
        let duration_seconds = duration.as_secs().try_into().unwrap_or(u32::MAX);
        let request = EmergencyRequest { duration_seconds, author: note.by, reason: note.reason };
        report(&self.node.call(async |client| client.set_emergency(&request).await)?, self.json)
    }
}

fn report(report: &EmergencyReport, json: bool) -> Result<(), Failure> {
    if json {
        return print_json(report);
    }
    let text = if report.active {
        let remaining = humantime::format_duration(Duration::from_secs(report.remaining_seconds));
        match report.author.as_ref().zip(report.reason.as_ref()) {
            Some((author, reason)) => {
                format!("Emergency mode is active for another {remaining}, started by {author}: {reason}")
            }
            None => format!("Emergency mode is active for another {remaining}. Its author and reason need a token."),
        }
    } else {
        "Emergency mode is off.".into()
    };
    print(&format!("{text}\n"))
}
