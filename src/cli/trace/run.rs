//! A run of `tidings trace`.

use std::time::Duration;

use anyhow::{Context, anyhow};
use hyper::StatusCode;
use serde_json::json;
use tokio::time::{MissedTickBehavior, interval};

use super::announce::announce;
use super::args::{Action, Args, Common};
use super::list::{News, table};
use super::{otlp, waterfall};
use crate::failure::Failure;
use crate::ops_node::OpsNode;
use crate::output::{Reader, print};
use crate::runtime::block_on;
use tidings_common::files;
use tidings_common::telemetry::trace::parse_trace_id;
use tidings_node::ops::{ClientError, TraceReport, trace_tree};

/// How often `--follow` looks for new traces.
const FOLLOW: Duration = Duration::from_secs(1);

impl Args {
    /// Shows traces.
    ///
    /// # Errors
    /// [`Failure::Settings`] for a wrong command line or if the node does not answer; [`Failure::Run`] if there is no such trace.
    pub fn run(self) -> Result<(), Failure> {
        self.check().map_err(Failure::Settings)?;
        let node = self.common.node.node()?;
        block_on(self.show(&node))?
    }

    fn check(&self) -> anyhow::Result<()> {
        let lists = self.action.is_none() && self.id.is_none();
        anyhow::ensure!(
            self.action.is_none() || !(self.slow || self.failed || self.follow),
            "--slow, --failed and --follow are for lists, not for an announce"
        );
        anyhow::ensure!(!lists || self.common.export.is_none(), "--export writes one trace: name it by its id");
        if let Some(id) = &self.id {
            anyhow::ensure!(parse_trace_id(id).is_some(), "{id:?} is no trace id: write 32 hexadecimal digits");
        }
        Ok(())
    }

    async fn show(self, node: &OpsNode) -> Result<(), Failure> {
        match (&self.action, &self.id) {
            (Some(Action::Announce(args)), _) => {
                let announced = announce(args, node).await?;
                if !self.common.json {
                    let (url, info_hash, peers) = (&announced.url, announced.info_hash, announced.peers);
                    print(&format!("Announced {info_hash} at {url}, which returned {peers} peers.\n\n"))?;
                }
                show_trace(&self.common, &announced.report)
            }
            (None, Some(id)) => match node.client.trace(&id.to_lowercase()).await {
                Ok(report) => show_trace(&self.common, &report),
                Err(ClientError::Refused { status: StatusCode::NOT_FOUND, detail }) => {
                    Err(Failure::Run(anyhow!("{detail}. `tidings trace` lists those that there are")))
                }
                Err(error) => Err(node.failure(error)),
            },
            (None, None) => self.show_list(node).await,
        }
    }

    async fn show_list(&self, node: &OpsNode) -> Result<(), Failure> {
        let (slow, failed) = (if self.slow { "slow&" } else { "" }, if self.failed { "failed&" } else { "" });
        let query = format!("{slow}{failed}limit={}", self.limit);
        if self.follow {
            return self.follow(node, &query).await;
        }
        let report = node.client.traces(&query).await.map_err(|error| node.failure(error))?;
        if self.common.json {
            return json_out(&json!(report));
        }
        let listed = &report.traces;
        let mut text = if listed.is_empty() { "There are no such traces.\n".into() } else { table(listed, true) };
        text += &notes(&report.missing, &report.not_kept);
        print(&text)?;
        Ok(())
    }

    /// Prints new traces until the reader of the output is gone.
    async fn follow(&self, node: &OpsNode, query: &str) -> Result<(), Failure> {
        let (mut news, mut ticks, mut head) = (News::default(), interval(FOLLOW), !self.common.json);
        let mut answered = false;
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            let report = match node.client.traces(query).await {
                Ok(report) => report,
                Err(error) if !answered => return Err(node.failure(error)),
                // It may be restarting.
                Err(_) => continue,
            };
            answered = true;
            let new = news.of(report.traces, report.missing.is_empty());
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
    let TraceReport { trace, spans, left_out, missing, not_kept } = report;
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
        return json_out(&json);
    }
    let mut text = waterfall::text(spans, &joined);
    if *left_out > 0 {
        text += &format!("\n{left_out} more spans were not kept, as the trace is too large.\n");
    }
    text += &notes(missing, not_kept);
    if let Some(file) = &common.export {
        text += &format!("\nWritten to {}.\n", file.display());
    }
    print(&text)?;
    Ok(())
}

/// What is missing, as lines after an empty line.
fn notes(missing: &[String], not_kept: &[String]) -> String {
    let mut notes = String::new();
    if !missing.is_empty() {
        notes += &format!("\nWithout {}: no answer came from there.\n", missing.join(", "));
    }
    if !not_kept.is_empty() {
        let nodes = not_kept.join(", ");
        notes += &format!(
            "\nNo traces are kept at {nodes}: telemetry.recent_bytes is 0 there, or tracing is switched off.\n"
        );
    }
    notes
}

fn json_out(value: &serde_json::Value) -> Result<(), Failure> {
    let text = serde_json::to_string_pretty(value).context("cannot write JSON")?;
    print(&(text + "\n"))?;
    Ok(())
}
