//! Generates the reference pages for settings, metrics, outcomes, spans and the CLI. `UPDATE_GOLDEN=1` rewrites them.

use clap::Command;
use strum::VariantArray;
use tidings_config::{Key, SECTIONS, Tag};
use tidings_protocol::outcome::Reason;
use tidings_swarm::Withheld;
use tidings_telemetry::edge_metrics;
use tidings_testkit::golden::assert_golden;
use tidings_testkit::metrics::of_node;

use super::{read, root};

const SETTINGS_INTRO: &str = r#"# Settings

A node reads its settings from these sources, in order of precedence:

1. Flags: `--set cluster.request_timeout=500ms`
2. Environment variables: `TIDINGS_CLUSTER__REQUEST_TIMEOUT=500ms` (two underscores between section and key)
3. The TOML file given with `--config` or `TIDINGS_CONFIG`, or else `/etc/tidings/tidings.toml` if it exists
4. The defaults below

Durations (`"250ms"`, `"30s"`, `"1h 30m"`) and sizes (`"1232B"`, `"64MiB"`) require a unit. Strings need no quotes in
flags and variables. `"off"` unsets an optional key. Unknown keys and misspelt variables are errors, and other
`TIDINGS_*` variables cause a warning. `tidings config check FILE` validates a file.

Logging is configured by `TIDINGS_LOG` (a level, or directives such as `info,tidings_tracker::frontend=debug`) and
`TIDINGS_LOG_FORMAT` (`plain` or `json`).

## Common settings

Most nodes need only these. `tidings config` prints a template with them, and `tidings config --all` one with every
setting.

"#;

const METRICS_INTRO: &str = "# Metrics

Nodes, probers and edge agents serve Prometheus metrics at `/metrics`. Cluster, snapshot and tracing metrics are present
only when the feature is in use. On cluster, replication and RPC metrics, the `node` label identifies the remote node.
";

/// A table takes the place of each word in angle brackets.
const HEALTH_PAGE: &str = "# Health, outcomes and logs

This page defines what a node reports about itself. To set up monitoring, see
[Watch the cluster](../guide/monitoring.md).

## Health checks

The [admin API](../guide/admin-api.md) has two health checks, which need no token and return 503 when they fail.

| Endpoint | Returns 200 when | On failure |
|---|---|---|
| `/healthz` | The process is running and not stopping | Restart the node if it does not respond |
| `/readyz` | The node can serve announces and holds its partitions | Route clients elsewhere |

A node that is starved of CPU fails `/readyz` too. Where unready nodes are replaced automatically, use
`/readyz?exclude=demoted`.

## Health conditions

Each node checks itself and the other members, and raises a named condition for each problem that it finds. A condition
is either a warning or an error. The [runbook](../guide/runbook.md#health-conditions) lists them all, and the metric
`tidings_condition` has a series for each. A graceful restart raises only warnings, unless it takes over a minute.

## Request outcomes

The node that receives a request counts it once in `tidings_requests_total`, with an outcome and a reason. A request is
`ok` if it was served, `refused` if a rule or limit forbade it, `invalid` if the request or its connection was faulty,
and `failed` if the tracker could not serve it. Traces and lookups use the same reasons.

<outcomes>

An announce can be served and still be of no use to the client. It is then also counted in
`tidings_announce_warnings_total`, for one of these reasons:

<warnings>

## Withheld peers

If a reply has fewer peers than the swarm, [lookups](../guide/tracing.md#lookups) and traces give these reasons:

<withheld>

## SLOs and alerts

The [`[slo]` settings](settings.md#slo) define the service level objectives. The alerts of `tidings generate rules` page
when 2% of an objective's error budget is used in an hour or 5% in six hours, and raise a ticket at 10% in three days.
An alert about requests also needs at least 100 bad ones, so that a quiet cluster wakes nobody.

The rules expect the Prometheus jobs `tidings` for nodes, `tidings-probe` for probers and `tidings-edge` for edge
agents.

## Logging

Logs go to standard error, and never include individual client requests. The default level, `info`, covers operator
actions and problems. Set `TIDINGS_LOG=debug` to add every state transition, and `TIDINGS_LOG_FORMAT=json` to get one
JSON object per line.
";

const SPANS_PAGE: &str = "# Spans and sampling

This page describes what [traces](../guide/tracing.md) contain, and when a node records them.

## Spans

<spans>

## Attributes

Attributes follow the OpenTelemetry semantic conventions. They never contain a client's address, a credential or a full
info hash.

<attributes>

## Sampling

The [`[telemetry]` settings](settings.md#telemetry) decide which announces are traced. The `TRIGGER` column of
`tidings trace` shows why a trace was recorded:

<triggers>

A request that was served after a failed attempt is listed as `recovered`. A node traces only a few problems per second,
so use metrics to count them.

## Trace context

Clients in `telemetry.trusted_probes` can set the trace ID and sampling flag with a W3C `traceparent`. Send it as an
HTTP header, or in the BEP 41 URL data of a UDP announce: `/announce?traceparent=00-…-…-01`.

## Exemplars

In the OpenMetrics format, each bucket of `tidings_announce_duration_seconds` carries the ID of its latest traced
announce. Start Prometheus with `--enable-feature=exemplar-storage` to store these IDs.
";

fn assert_page(name: &str, body: &str) {
    let notice = "<!-- Generated by `UPDATE_GOLDEN=1 cargo test --test it docs::reference`. Do not edit. -->";
    assert_golden(&format!("docs/reference/{name}.md"), &format!("{notice}\n\n{body}"));
}

#[test]
fn settings_page_is_up_to_date() {
    let mut page = SETTINGS_INTRO.to_owned();
    for name in Key::all().map(|key| key.name).filter(|name| Tag::Common.marks(name)) {
        page += &format!("- [`{name}`](#{})\n", name.replace('.', ""));
    }
    for section in &SECTIONS {
        page += &format!("\n## `[{}]`\n\n{}\n", section.name, section.description());
        for key in section.keys {
            page += &format!("\n### `{}`\n\n{}\n\n", key.name, key.description());
            page +=
                &format!("- Default: {}\n", key.default_text().map_or("unset".into(), |value| format!("`{value}`")));
            page.extend(key.range_text().map(|range| format!("- Range: {range}\n")));
            page.extend(key.example().map(|example| format!("- Example: `{example}`\n")));
            page.extend(key.is_storable().then_some("- `tidings config set` changes it on all running nodes.\n"));
        }
    }
    assert_page("settings", &page);
}

#[test]
fn metrics_page_is_up_to_date() {
    let mut page = METRICS_INTRO.to_owned();
    for (title, catalogue) in [
        ("Node", of_node().collect()),
        ("Prober", Vec::from_iter(tidings_probe::METRICS)),
        ("Edge agent", Vec::from_iter(edge_metrics::ALL)),
    ] {
        page += &format!("\n## {title}\n\n| Metric | Type | Labels | Description |\n|---|---|---|---|\n");
        for metric in catalogue {
            let labels = metric.labels.iter().map(|label| format!("`{label}`")).collect::<Vec<_>>().join(", ");
            page += &format!("| `{}` | {} | {labels} | {} |\n", metric.name, metric.kind.into_str(), metric.help);
        }
    }
    assert_page("metrics", &page);
}

#[test]
fn health_page_is_up_to_date() {
    let mut outcomes = "| Outcome | Reason | Meaning |\n|---|---|---|".to_owned();
    let mut warnings = "| Reason | Meaning |\n|---|---|".to_owned();
    for reason in Reason::ALL {
        let cells = format!("| `{}` | {} |", reason.label(), sentence(reason.explanation()));
        if reason.is_warning() {
            warnings += &format!("\n{cells}");
        } else {
            outcomes += &format!("\n| `{}` {cells}", reason.outcome().into_str());
        }
    }
    let mut withheld = "| Reason | Meaning |\n|---|---|".to_owned();
    for reason in Withheld::VARIANTS {
        withheld += &format!("\n| `{}` | {} |", reason.label(), sentence(reason.explanation()));
    }
    let page = HEALTH_PAGE.replace("<outcomes>", &outcomes).replace("<warnings>", &warnings);
    assert_page("health", &page.replace("<withheld>", &withheld));
}

/// Makes a sentence of a clause. A name such as `cluster.replicate` keeps its case.
fn sentence(clause: &str) -> String {
    let starts_with_name = clause.split(' ').next().is_some_and(|word| word.contains('.'));
    let (first, rest) = clause.split_at(1);
    if starts_with_name { format!("{clause}.") } else { format!("{}{rest}.", first.to_uppercase()) }
}

#[test]
fn spans_page_is_up_to_date() {
    let names = read(&root().join("src/telemetry/trace/names.rs"));
    let report = read(&root().join("src/telemetry/trace/report.rs"));
    let page = SPANS_PAGE.replace("<spans>", &doc_comment_table("Span", &names, "pub mod span"));
    let page = page.replace("<attributes>", &doc_comment_table("Attribute", &names, "pub mod key"));
    let page = page.replace("<triggers>", &doc_comment_table("Trigger", &report, "pub enum TraceReason"));
    assert_page("spans", &page);
}

/// Returns a table of the doc comments in `item`, which is a module of string constants or an enum of single words.
fn doc_comment_table(title: &str, source: &str, item: &str) -> String {
    let (_, rest) = source.split_once(&format!("\n{item} {{\n")).unwrap_or_else(|| panic!("no `{item}`"));
    let (body, _) = rest.split_once("\n}\n").unwrap();
    let mut table = format!("| {title} | Meaning |\n|---|---|");
    let mut comment: Vec<&str> = Vec::new();
    for line in body.lines().map(str::trim) {
        if let Some(text) = line.strip_prefix("/// ") {
            comment.push(text);
        } else if !line.is_empty() && !line.starts_with("//") {
            assert!(!comment.is_empty(), "`{line}` needs a doc comment");
            let name = match line.split('"').nth(1) {
                Some(value) => value.to_owned(),
                None => line.trim_end_matches(',').to_lowercase(),
            };
            table += &format!("\n| `{name}` | {} |", comment.join(" "));
            comment.clear();
        }
    }
    table
}

#[test]
fn event_schema_is_up_to_date() {
    let schema = serde_json::to_string_pretty(&tidings_events::json_schema()).unwrap();
    assert_golden("docs/reference/event.schema.json", &(schema + "\n"));
}

#[test]
fn cli_page_is_up_to_date() {
    let mut page = "# Command line\n".to_owned();
    for command in [tidings::command(), tidings::edge::command()] {
        let name = command.get_name().to_owned();
        let mut command = without_env_values(command);
        command.build();
        append_help(&mut page, &name, &mut command);
    }
    assert_page("cli", &page);
}

/// Keeps the values of the caller's environment variables out of the help text.
fn without_env_values(command: Command) -> Command {
    command
        .mut_args(|arg| {
            let takes_values = arg.get_action().takes_values();
            arg.hide_env_values(takes_values)
        })
        .mut_subcommands(without_env_values)
}

fn append_help(page: &mut String, path: &str, command: &mut Command) {
    let help = command.render_long_help().to_string();
    let help = help.trim_end().lines().map(str::trim_end).collect::<Vec<_>>().join("\n");
    *page += &format!("\n## `{path}`\n\n```text\n{help}\n```\n");
    for child in command.get_subcommands_mut().filter(|child| !child.is_hide_set() && child.get_name() != "help") {
        append_help(page, &format!("{path} {}", child.get_name()), child);
    }
}
