//! The settings in `[telemetry]`; see `settings.rs`.

use documented::{Documented, DocumentedFields};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::off;

/// Tracing. The standard environment variables (OTEL_EXPORTER_OTLP_ENDPOINT, OTEL_TRACES_SAMPLER and so on) override this
/// section, even if its keys are set by flags.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize, Documented, DocumentedFields)]
#[serde(default, deny_unknown_fields)]
pub struct Telemetry {
    /// The URL of a collector that accepts OTLP over gRPC without TLS. If unset, traces are not exported, but kept in memory
    /// as telemetry.recent_bytes says.
    ///
    /// Example: `"http://127.0.0.1:4317"`
    #[serde(with = "off")]
    pub otlp_endpoint: Option<String>,
    /// The memory for the last traces of this node, in bytes, 0 to 1073741824: `tidings trace` shows them without a collector.
    /// Half of it is for slow and failed announces. 0 keeps none; without an endpoint, nothing is traced then.
    pub recent_bytes: usize,
    /// The share of announces that are sampled when they arrive, 0.0 to 1.0.
    pub sample_ratio: f64,
    /// The time after which an announce is slow, in milliseconds, 1 to 60000. Slow and failed announces are traced
    /// afterwards, with what is then known of them.
    pub slow: u32,
    /// The most slow and failed announces that are traced per second, 0 to 10000.
    pub slow_per_second: u32,
    /// The networks of probes whose traceparent is honoured: in the header of an HTTP announce, or in the URL data of a UDP
    /// announce (BEP 41). Hosts in these networks can have all of their announces traced.
    ///
    /// Example: `["192.0.2.0/24", "2001:db8::/32"]`
    pub trusted_probes: Vec<IpNet>,
}

impl Default for Telemetry {
    fn default() -> Self {
        Self {
            otlp_endpoint: None,
            recent_bytes: 8 << 20,
            sample_ratio: 1e-4,
            slow: 250,
            slow_per_second: 10,
            trusted_probes: Vec::new(),
        }
    }
}
