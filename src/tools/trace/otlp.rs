//! OTLP/JSON export, for Jaeger, Grafana and the OpenTelemetry Collector.
//!
//! The specification requires hexadecimal ids, and 64-bit integers as strings.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use tidings_api::NodeSpan;
use tidings_telemetry::outcome::Outcome;
use tidings_telemetry::trace::SpanRole;
use tidings_telemetry::trace::names::{SCOPE, key};

/// `Span.Flags`: the trace is sampled.
const SAMPLED: u32 = 0x1;
/// `Status.StatusCode`.
const ERROR: u32 = 2;

/// Builds an `ExportTraceServiceRequest`, which is also the OTLP file format.
pub fn export(spans: &[NodeSpan]) -> Value {
    let mut nodes: BTreeMap<&str, Vec<&NodeSpan>> = BTreeMap::new();
    for span in spans {
        nodes.entry(&span.node).or_default().push(span);
    }
    let resource_spans = |spans: Vec<&NodeSpan>| {
        let NodeSpan { node, region, version, .. } = spans[0];
        let resource = [
            (key::SERVICE_NAME, SCOPE),
            (key::SERVICE_VERSION, version),
            (key::SERVICE_INSTANCE, node),
            (key::REGION, region),
        ];
        let attributes: Vec<_> = resource.map(|(key, value)| attribute(key, &value.into())).into();
        json!({
            "resource": { "attributes": attributes },
            "scopeSpans": [{
                "scope": { "name": SCOPE, "version": version },
                "spans": spans.into_iter().map(span).collect::<Vec<_>>(),
            }],
        })
    };
    json!({ "resourceSpans": nodes.into_values().map(resource_spans).collect::<Vec<_>>() })
}

fn span(span: &NodeSpan) -> Value {
    let record = &span.record;
    let links = record.links.iter().map(|link| json!({ "traceId": link.trace, "spanId": link.span, "flags": SAMPLED }));
    let outcome = record.attributes.get(key::OUTCOME).and_then(Value::as_str);
    let is_clients_doing = [Outcome::Refused, Outcome::Invalid].iter().any(|it| outcome == Some(it.label()));
    let status = match &record.error {
        Some(message) if !is_clients_doing => json!({ "code": ERROR, "message": message }),
        _ => json!({}),
    };
    json!({
        "traceId": record.trace,
        "spanId": record.span,
        "parentSpanId": record.parent.as_deref().unwrap_or_default(),
        "flags": SAMPLED,
        "name": record.name,
        "kind": match record.kind {
            SpanRole::Internal => 1,
            SpanRole::Server => 2,
            SpanRole::Client => 3,
        },
        "startTimeUnixNano": record.start_unix_nanos.to_string(),
        "endTimeUnixNano": record.start_unix_nanos.saturating_add(record.duration_nanos).to_string(),
        "attributes": record.attributes.iter().map(|(key, value)| attribute(key, value)).collect::<Vec<_>>(),
        "links": links.collect::<Vec<_>>(),
        "status": status,
    })
}

fn attribute(key: &str, value: &Value) -> Value {
    let value = match value {
        Value::Bool(value) => json!({ "boolValue": value }),
        Value::Number(number) => match number.as_i64() {
            Some(number) => json!({ "intValue": number.to_string() }),
            None => json!({ "doubleValue": number }),
        },
        Value::String(text) => json!({ "stringValue": text }),
        other => json!({ "stringValue": other.to_string() }),
    };
    json!({ "key": key, "value": value })
}
