//! `tidings trace`: lists, displays and exports the traces that nodes retain in memory.

mod announce;
mod args;
mod list;
mod otlp;
mod waterfall;

use std::time::Duration;

use anyhow::{Context, anyhow};
use serde_json::json;
use tidings_api::{ClientError, StatusCode, TraceReport, trace_tree};
use tidings_common::files;
use tidings_common::telemetry::trace::parse_trace_id;
use tokio::time::{MissedTickBehavior, interval};

use self::announce::announce;
pub(crate) use self::args::Args;
use self::args::{Action, Common};
use self::list::{SeenTraces, table};
use crate::admin::AdminTarget;
use crate::failure::Failure;
use crate::output::{Reader, counted, print, print_json};
use crate::runtime::block_on;

const FOLLOW_INTERVAL: Duration = Duration::from_secs(1);

impl Args {
    pub(crate) fn run(self) -> Result<(), Failure> {
        self.check().map_err(Failure::Settings)?;
        let node = self.common.node.node()?;
        block_on(self.show(&node))?
    }

    fn check(&self) -> anyhow::Result<()> {
        let lists = self.action.is_none() && self.id.is_none();
        anyhow::ensure!(
            self.action.is_none() || !(self.slow || self.failed || self.follow),
            "--slow, --failed and --follow cannot be used with announce"
        );
        anyhow::ensure!(!lists || self.common.export.is_none(), "--export requires a trace id");
        if let Some(id) = &self.id {
            anyhow::ensure!(parse_trace_id(id).is_some(), "invalid trace id {id:?}: expected 32 hexadecimal digits");
        }
        Ok(())
    }

    async fn show(self, node: &AdminTarget) -> Result<(), Failure> {
        match (&self.action, &self.id) {
            (Some(Action::Announce(args)), _) => {
                let announced = announce(args, node).await?;
                if !self.common.json {
                    let peers = counted(announced.peers, "peer", "peers");
                    print(&format!(
                        "Announced {} at {}, which returned {peers}.\n\n",
                        announced.info_hash, announced.url
                    ))?;
                }
                show_trace(&self.common, &announced.report)
            }
            (None, Some(id)) => match node.client.trace(&id.to_lowercase()).await {
                Ok(report) => show_trace(&self.common, &report),
                Err(ClientError::Rejected { status: StatusCode::NOT_FOUND, detail }) => {
                    Err(Failure::Run(anyhow!("{detail}. Run `tidings trace` to list the available traces")))
                }
                Err(error) => Err(node.failure(error)),
            },
            (None, None) => self.show_list(node).await,
        }
    }

    async fn show_list(&self, node: &AdminTarget) -> Result<(), Failure> {
        let (slow, failed) = (if self.slow { "slow&" } else { "" }, if self.failed { "failed&" } else { "" });
        let query = format!("{slow}{failed}limit={}", self.limit);
        if self.follow {
            return self.follow(node, &query).await;
        }
        let report = node.client.traces(&query).await.map_err(|error| node.failure(error))?;
        if self.common.json {
            return print_json(&report);
        }
        let listed = &report.traces;
        let mut text = if listed.is_empty() { "No matching traces.\n".into() } else { table(listed, true) };
        text += &notes(&report.missing, &report.retention_disabled);
        print(&text)?;
        Ok(())
    }

    /// Prints new traces until standard output is closed.
    async fn follow(&self, node: &AdminTarget, query: &str) -> Result<(), Failure> {
        let (mut seen, mut ticks, mut head) = (SeenTraces::default(), interval(FOLLOW_INTERVAL), !self.common.json);
        let mut connected = false;
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            let report = match node.client.traces(query).await {
                Ok(report) => report,
                Err(error) if !connected => return Err(node.failure(error)),
                // The node may be restarting.
                Err(_) => continue,
            };
            connected = true;
            let new = seen.filter_new(report.traces, report.missing.is_empty());
            if new.is_empty() && !head {
                continue;
            }
            let text = if self.common.json {
                let lines = new.iter().filter_map(|trace| serde_json::to_string(trace).ok());
                lines.map(|line| line + "\n").collect()
            } else {
                table(&new, std::mem::take(&mut head))
            };
            if print(&text)? == Reader::Gone {
                return Ok(());
            }
        }
    }
}

fn show_trace(common: &Common, report: &TraceReport) -> Result<(), Failure> {
    let TraceReport { trace, spans, dropped_spans, missing, retention_disabled } = report;
    let joined = trace_tree::join(spans, trace);
    if let Some(file) = &common.export {
        let mut text = serde_json::to_vec(&otlp::export(spans)).context("cannot write OTLP JSON")?;
        text.push(b'\n');
        files::replace(file, &text).with_context(|| format!("cannot write {}", file.display()))?;
    }
    if common.json {
        let corrections: std::collections::BTreeMap<_, _> =
            joined.corrections.iter().map(|(node, shift)| (node, *shift as i64)).collect();
        let mut json = json!(report);
        json["clock_corrections_nanos"] = json!(corrections);
        return print_json(&json);
    }
    let mut text = waterfall::text(spans, &joined);
    if *dropped_spans > 0 {
        text += &format!("\nThe trace is too large. Spans dropped: {dropped_spans}.\n");
    }
    text += &notes(missing, retention_disabled);
    if let Some(file) = &common.export {
        text += &format!("\nWritten to {}.\n", file.display());
    }
    print(&text)?;
    Ok(())
}

/// Lists the nodes that contributed no traces.
fn notes(missing: &[String], retention_disabled: &[String]) -> String {
    let mut notes = String::new();
    if !missing.is_empty() {
        notes += &format!("\nNo response from {}.\n", missing.join(", "));
    }
    if !retention_disabled.is_empty() {
        let nodes = retention_disabled.join(", ");
        notes += &format!(
            "\nTrace retention is disabled on {nodes}: telemetry.trace_buffer_size is 0, or tracing is off.\n"
        );
    }
    notes
}
