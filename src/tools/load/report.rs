//! Phase results, in text and JSON form.

use std::fmt;

use hdrhistogram::Histogram;
use serde_json::{Value, json};

use crate::stats::{ErrorCount, RequestKind, Stats};
use crate::verify::Recall;

const QUANTILES: [(&str, f64); 4] = [("p50", 0.5), ("p90", 0.9), ("p99", 0.99), ("p99.9", 0.999)];

/// The results of one phase. `Display` formats them as a latency table followed by the counters.
pub struct PhaseReport {
    /// `fill`, `load` or `verify`.
    pub name: &'static str,
    /// Counters and latencies, merged over all workers.
    pub stats: Stats,
    /// Verification results, each with its URL from `Spec::verify_at`, or `None` for the load targets.
    pub recall: Vec<(Option<String>, Recall)>,
}

impl fmt::Display for PhaseReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let t = &self.stats;
        let seconds = t.elapsed as f64 / 1e9;
        writeln!(f, "{} ({seconds:.1} s)", self.name)?;
        write!(f, "  {:<10}{:>12}{:>12}", "", "responses", "per second")?;
        for (name, _) in QUANTILES {
            write!(f, "{name:>11}")?;
        }
        writeln!(f, "{:>11}", "max")?;
        let all = t.all_latencies();
        let rows = RequestKind::ALL.map(|kind| (kind.into_str(), t.latency(kind)));
        for (name, latency) in rows.into_iter().chain([("requests", &all)]).filter(|(_, latency)| !latency.is_empty()) {
            write!(f, "  {name:<10}{:>12}{:>12.0}", latency.len(), latency.len() as f64 / seconds)?;
            for (_, quantile) in QUANTILES {
                write!(f, "{:>11}", duration(latency.value_at_quantile(quantile)))?;
            }
            writeln!(f, "{:>11}", duration(latency.max()))?;
        }
        let Stats { peers, sent, errors, malformed, io, lost, unsent, late, stray, retries, .. } = t;
        let mean = peers.mean();
        let median = peers.value_at_quantile(0.5);
        writeln!(f, "  peers per reply: mean {mean:.2}, p50 {median}, max {}", peers.max())?;
        writeln!(
            f,
            "  sent {sent}, errors {}, malformed {}, lost {lost} ({:.3} %), unsent {unsent}, sent late {late}, \
             stray {stray}, retries {retries}",
            errors.count,
            malformed.count,
            t.loss(),
        )?;
        for (name, errors) in [("error", errors), ("malformed", malformed), ("socket", io)] {
            for message in &errors.messages {
                writeln!(f, "  {name}: {message:?}")?;
            }
        }
        for (url, recall) in &self.recall {
            match url {
                Some(url) => writeln!(f, "  at {url}: {recall}")?,
                None => writeln!(f, "  {recall}")?,
            }
        }
        Ok(())
    }
}

impl PhaseReport {
    /// Returns the results as a JSON object, with latencies in microseconds.
    pub fn json(&self) -> Value {
        let t = &self.stats;
        let seconds = t.elapsed as f64 / 1e9;
        let kind = |kind| latency(t.latency(kind), seconds);
        let mut value = json!({
            "seconds": seconds,
            "sent": t.sent,
            "responses": t.total_responses(),
            "responses_per_second": t.total_responses() as f64 / seconds,
            "connect": kind(RequestKind::Connect),
            "announce": kind(RequestKind::Announce),
            "scrape": kind(RequestKind::Scrape),
            "requests": latency(&t.all_latencies(), seconds),
            "peers_per_reply": {
                "mean": t.peers.mean(), "p50": t.peers.value_at_quantile(0.5), "max": t.peers.max(),
            },
            "errors": errors(&t.errors),
            "malformed": errors(&t.malformed),
            "socket_errors": errors(&t.io),
            "lost": t.lost,
            "loss_percent": t.loss(),
            "unsent": t.unsent,
            "sent_late": t.late,
            "stray": t.stray,
            "retries": t.retries,
            "started_unix_ms": t.started_millis,
            "timeline": t.timeline.json(),
        });
        for (at, recall) in &self.recall {
            match at {
                Some(at) => value["recall_at"][at] = recall.json(),
                None => value["recall"] = recall.json(),
            }
        }
        value
    }
}

fn latency(latency: &Histogram<u64>, seconds: f64) -> Value {
    let micros = |nanos: u64| nanos as f64 / 1e3;
    let mut value = json!({
        "responses": latency.len(),
        "per_second": latency.len() as f64 / seconds,
        "mean_us": latency.mean() / 1e3,
        "max_us": micros(latency.max()),
    });
    for (name, quantile) in QUANTILES {
        value[format!("{name}_us")] = micros(latency.value_at_quantile(quantile)).into();
    }
    value
}

fn errors(errors: &ErrorCount) -> Value {
    json!({ "count": errors.count, "messages": errors.messages })
}

/// Formats nanoseconds in a readable unit.
fn duration(nanos: u64) -> String {
    match nanos as f64 {
        n if n < 1e6 => format!("{:.1} µs", n / 1e3),
        n if n < 1e9 => format!("{:.2} ms", n / 1e6),
        n => format!("{:.2} s", n / 1e9),
    }
}
