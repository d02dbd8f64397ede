//! Observability: metrics, logs and traces.

pub mod edge_metrics;
pub mod event_loop;
pub mod events;
pub mod exemplars;
pub mod exposition;
pub mod histogram;
pub mod logs;
pub mod metrics;
pub mod probe_metrics;
pub mod process;
pub mod pseudonyms;
pub mod trace;
