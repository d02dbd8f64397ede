//! Keeps the tracer on the settings in force.

use std::sync::Arc;

use tidings_config::otel_variables;
use tidings_telemetry::trace::{TraceOptions, Traces};
use tidings_tracker::tables::settings::{Current, SettingsTable};

/// Applies each change of a stored `[telemetry]` setting. Never returns.
pub(super) async fn follow(traces: Traces, table: Arc<SettingsTable>) {
    let mut changes = table.subscribe();
    let mut applied = Vec::new();
    loop {
        let current = changes.borrow_and_update().clone();
        let stored = Vec::from_iter(current.stored().into_iter().filter(|(name, _)| name.starts_with("telemetry.")));
        if stored != applied
            && let Some(options) = options(&current)
        {
            traces.apply(&options);
        }
        applied = stored;
        // The table has the sender.
        let _ = changes.changed().await;
    }
}

fn options(current: &Current) -> Option<TraceOptions> {
    let stored = current.stored();
    let is_overridden = |variable: &str, value: &str| match value.trim() {
        // This sampler turns the export off, and leaves the ratio alone.
        "always_off" => stored.contains_key("telemetry.otlp_endpoint"),
        _ => stored.keys().any(|name| otel_variables(name).contains(&variable)),
    };
    let mut settings = current.settings.clone();
    // The buffer keeps its size, and a node without one still has options once it has no collector.
    settings.all.telemetry.trace_buffer_size = 1;
    TraceOptions::new(&settings, |name| std::env::var(name).ok().filter(|value| !is_overridden(name, value)))
}
