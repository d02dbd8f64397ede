//! OTLP export, for Jaeger, Grafana and the OpenTelemetry Collector.

use hex::FromHexError;
use itertools::Itertools;
use opentelemetry_proto::tonic::common::v1::{AnyValue, InstrumentationScope, KeyValue, any_value};
use opentelemetry_proto::tonic::resource::v1::Resource;
use opentelemetry_proto::tonic::trace::v1::span::{Link, SpanKind};
use opentelemetry_proto::tonic::trace::v1::status::StatusCode;
use opentelemetry_proto::tonic::trace::v1::{ResourceSpans, ScopeSpans, Span, Status, TracesData};
use serde_json::Value;
use tidings_api::NodeSpan;
use tidings_telemetry::outcome::Outcome;
use tidings_telemetry::trace::SpanRole;
use tidings_telemetry::trace::names::{SCOPE, key};

/// `Span.Flags`: the trace is sampled.
const SAMPLED: u32 = 0x1;

/// Groups spans by node. Serialised as JSON, the result is the OTLP file format.
///
/// # Errors
/// Fails if a trace ID or span ID is not hexadecimal.
pub fn export(spans: &[NodeSpan]) -> Result<TracesData, FromHexError> {
    let nodes = spans.iter().into_group_map_by(|span| &span.node);
    let by_name = nodes.into_values().sorted_by_key(|spans| &spans[0].node);
    Ok(TracesData { resource_spans: by_name.map(resource_spans).try_collect()? })
}

/// Converts the spans of one node, of which there is at least one.
fn resource_spans(spans: Vec<&NodeSpan>) -> Result<ResourceSpans, FromHexError> {
    let NodeSpan { node, region, version, .. } = spans[0];
    let resource = [
        (key::SERVICE_NAME, SCOPE),
        (key::SERVICE_VERSION, version),
        (key::SERVICE_INSTANCE, node),
        (key::REGION, region),
    ];
    let attributes = resource.map(|(key, value)| attribute(key, &value.into())).into();
    let scope = InstrumentationScope { name: SCOPE.into(), version: version.clone(), ..Default::default() };
    let spans = spans.into_iter().map(span).try_collect()?;
    Ok(ResourceSpans {
        resource: Some(Resource { attributes, ..Default::default() }),
        scope_spans: vec![ScopeSpans { scope: Some(scope), spans, ..Default::default() }],
        ..Default::default()
    })
}

fn span(NodeSpan { record, .. }: &NodeSpan) -> Result<Span, FromHexError> {
    let links = record.links.iter().map(|link| {
        let trace_id = hex::decode(&link.trace)?;
        Ok(Link { trace_id, span_id: hex::decode(&link.span)?, flags: SAMPLED, ..Default::default() })
    });
    let outcome = record.attributes.get(key::OUTCOME).and_then(Value::as_str);
    let is_clients_doing = [Outcome::Refused, Outcome::Invalid].iter().any(|it| outcome == Some(it.into_str()));
    let status = match &record.error {
        Some(message) if !is_clients_doing => Status { code: StatusCode::Error.into(), message: message.clone() },
        _ => Status::default(),
    };
    Ok(Span {
        trace_id: hex::decode(&record.trace)?,
        span_id: hex::decode(&record.span)?,
        parent_span_id: hex::decode(record.parent.as_deref().unwrap_or_default())?,
        flags: SAMPLED,
        name: record.name.clone(),
        kind: match record.kind {
            SpanRole::Internal => SpanKind::Internal.into(),
            SpanRole::Server => SpanKind::Server.into(),
            SpanRole::Client => SpanKind::Client.into(),
        },
        start_time_unix_nano: record.start_unix_nanos,
        end_time_unix_nano: record.start_unix_nanos.saturating_add(record.duration_nanos),
        attributes: record.attributes.iter().map(|(key, value)| attribute(key, value)).collect(),
        links: links.collect::<Result<_, FromHexError>>()?,
        status: Some(status),
        ..Default::default()
    })
}

fn attribute(key: &str, value: &Value) -> KeyValue {
    let value = match value {
        Value::Bool(value) => Some(any_value::Value::BoolValue(*value)),
        Value::Number(number) if number.is_i64() => number.as_i64().map(any_value::Value::IntValue),
        Value::Number(number) => number.as_f64().map(any_value::Value::DoubleValue),
        Value::String(text) => Some(any_value::Value::StringValue(text.clone())),
        other => Some(any_value::Value::StringValue(other.to_string())),
    };
    KeyValue { key: key.into(), value: Some(AnyValue { value }), ..Default::default() }
}
