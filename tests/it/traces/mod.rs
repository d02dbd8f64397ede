//! Traces as a collector gets them: the binary exports by OTLP over gRPC to a receiver in the test.
//!
//! `tests/acceptance traces` measures what tracing costs, with the release binary: see `cost.rs`.

mod collector;
mod control;
mod cost;
mod probe;
mod receiver;
mod replica;
mod shown;
mod single;
mod six;
mod tree;

/// Exports spans soon, so that tests need not wait.
const SOON: [(&str, &str); 1] = [("OTEL_BSP_SCHEDULE_DELAY", "100")];
