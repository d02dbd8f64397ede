//! Tracing options, resolved from the `OTEL_*` variables and, with lower precedence, `[telemetry]`.

use std::time::Duration;

use ipnet::IpNet;
use tidings_config::Settings;

const DISABLED: &str = "OTEL_SDK_DISABLED";
/// `otlp` or `none`.
const EXPORTER: &str = "OTEL_TRACES_EXPORTER";
/// In order of precedence, ahead of `telemetry.otlp_endpoint`.
const ENDPOINTS: [&str; 2] = ["OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "OTEL_EXPORTER_OTLP_ENDPOINT"];
/// Only `grpc` is supported.
const PROTOCOLS: [&str; 2] = ["OTEL_EXPORTER_OTLP_TRACES_PROTOCOL", "OTEL_EXPORTER_OTLP_PROTOCOL"];
const SAMPLER: &str = "OTEL_TRACES_SAMPLER";
const SAMPLER_ARG: &str = "OTEL_TRACES_SAMPLER_ARG";
/// Queue capacity in spans. A busy node sampling 1% would fill the SDK's default in a second.
const QUEUE: (&str, usize) = ("OTEL_BSP_MAX_QUEUE_SIZE", 8192);
/// Maximum delay before a partial batch is exported, in milliseconds.
const DELAY: (&str, usize) = ("OTEL_BSP_SCHEDULE_DELAY", 5000);
/// Maximum number of spans per export.
const BATCH: (&str, usize) = ("OTEL_BSP_MAX_EXPORT_BATCH_SIZE", 512);

/// An error configuring or starting the trace exporter.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum TraceError {
    #[error("{variable}: unsupported protocol {value:?}: set it to grpc and use the collector's gRPC port")]
    Protocol { variable: &'static str, value: String },
    #[error("{EXPORTER}: unsupported exporter {0:?}: set it to otlp or none")]
    Exporter(String),
    #[error("cannot export traces to {endpoint}: {reason}; expected a URL such as http://127.0.0.1:4317")]
    Endpoint { endpoint: String, reason: String },
    #[error("cannot start the trace exporter: {0}")]
    System(String),
}

/// The effective tracing configuration.
#[derive(Clone, Debug, PartialEq)]
pub struct TraceOptions {
    /// The collector's URL; without one, traces are only kept in memory.
    pub endpoint: Option<String>,
    /// Capacity of the trace buffer in bytes; 0 disables it.
    pub buffer_size: usize,
    /// Head sampling ratio, from 0 to 1.
    pub ratio: f64,
    /// Whether a trusted probe's `sampled` flag overrides head sampling.
    pub follow_parent: bool,
    /// Latency threshold for tail sampling.
    pub slow: Duration,
    /// Maximum number of tail-sampled announces per second.
    pub slow_per_second: u32,
    /// Networks whose `traceparent` is honoured.
    pub probes: Vec<IpNet>,
    /// Maximum number of spans pending export.
    pub queue: usize,
    /// Maximum number of spans per export.
    pub batch: usize,
    /// Maximum delay before a partial batch is exported.
    pub delay: Duration,
    pub node: String,
    pub region: String,
    /// Warnings about ignored environment variables.
    pub advice: Vec<String>,
}

impl TraceOptions {
    /// Resolves the options, reading the environment through `variable`. Returns `None` if tracing is disabled.
    ///
    /// # Errors
    /// Fails if the environment selects an unsupported exporter or protocol.
    pub fn new(settings: &Settings, variable: impl Fn(&str) -> Option<String>) -> Result<Option<Self>, TraceError> {
        // The OpenTelemetry specification treats an empty variable as unset.
        let variable =
            |name: &str| variable(name).map(|value| value.trim().to_owned()).filter(|value| !value.is_empty());
        let telemetry = &settings.telemetry;
        let endpoint = ENDPOINTS.iter().find_map(|name| variable(name)).or_else(|| telemetry.otlp_endpoint.clone());
        if variable(DISABLED).is_some_and(|value| value.eq_ignore_ascii_case("true")) {
            return Ok(None);
        }
        let endpoint = match variable(EXPORTER).as_deref() {
            None | Some("otlp") => endpoint,
            Some("none") => None,
            Some(other) if endpoint.is_some() => return Err(TraceError::Exporter(other.into())),
            Some(_) => None,
        };
        let buffer_size = telemetry.trace_buffer_size;
        if endpoint.is_none() && buffer_size == 0 {
            return Ok(None);
        }
        let protocol = PROTOCOLS.into_iter().find_map(|name| Some((name, variable(name)?)));
        if let Some((variable, value)) = protocol.filter(|(_, value)| endpoint.is_some() && value != "grpc") {
            return Err(TraceError::Protocol { variable, value });
        }
        let size = |(name, default): (&str, usize)| {
            variable(name).and_then(|size| size.parse().ok()).filter(|size| *size > 0).unwrap_or(default)
        };
        let mut options = Self {
            endpoint,
            buffer_size,
            ratio: telemetry.sample_ratio,
            follow_parent: true,
            slow: telemetry.slow_threshold,
            slow_per_second: telemetry.max_slow_traces_per_second,
            probes: telemetry.trusted_probes.clone(),
            queue: size(QUEUE),
            batch: size(BATCH),
            delay: Duration::from_millis(size(DELAY) as u64),
            node: settings.node.id.clone(),
            region: settings.node.region.clone(),
            advice: Vec::new(),
        };
        if let Some(sampler) = variable(SAMPLER) {
            if sampler == "always_off" {
                return Ok(None);
            }
            options.sampler(&sampler, variable(SAMPLER_ARG).as_deref());
        }
        Ok(Some(options))
    }

    fn sampler(&mut self, sampler: &str, argument: Option<&str>) {
        let (root, follow_parent) = match sampler.strip_prefix("parentbased_") {
            Some(root) => (root, true),
            None => (sampler, false),
        };
        let ratio = match root {
            "always_on" => 1.0,
            "always_off" => 0.0,
            "traceidratio" => match argument.and_then(|text| text.parse::<f64>().ok()) {
                Some(ratio) if (0.0..=1.0).contains(&ratio) => ratio,
                // The SDK would fall back to sampling everything, which could overload a tracker.
                _ => {
                    let kept = self.ratio;
                    return self.advice.push(format!(
                        "{SAMPLER_ARG} is not a ratio from 0 to 1; using telemetry.sample_ratio ({kept})"
                    ));
                }
            },
            _ => {
                let kept = self.ratio;
                return self.advice.push(format!(
                    "{SAMPLER}: unsupported sampler {sampler:?}; using telemetry.sample_ratio ({kept})"
                ));
            }
        };
        (self.ratio, self.follow_parent) = (ratio, follow_parent);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ENDPOINT: (&str, &str) = ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://collector:4317");

    fn options(variables: &[(&str, &str)]) -> Result<Option<TraceOptions>, TraceError> {
        let find = |name: &str| variables.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned());
        TraceOptions::new(&Settings::default(), find)
    }

    #[test]
    fn environment_can_disable_export_or_tracing() {
        for none in [&[][..], &[("OTEL_EXPORTER_OTLP_ENDPOINT", " ")], &[ENDPOINT, (EXPORTER, "none")]] {
            let it = options(none).unwrap().unwrap();
            assert_eq!((it.endpoint, it.buffer_size), (None, 8 << 20), "{none:?}");
        }
        for off in [(DISABLED, "TRUE"), (SAMPLER, "always_off")] {
            assert_eq!(options(&[ENDPOINT, off]), Ok(None), "{off:?}");
        }
        assert!(options(&[ENDPOINT, (DISABLED, "false")]).unwrap().unwrap().endpoint.is_some());
    }

    #[test]
    fn disabled_without_endpoint_or_buffer() {
        let mut settings = Settings::default();
        settings.telemetry.trace_buffer_size = 0;
        assert_eq!(TraceOptions::new(&settings, |_| None), Ok(None));
        settings.telemetry.otlp_endpoint = Some("http://file:4317".into());
        assert!(TraceOptions::new(&settings, |_| None).unwrap().is_some());
    }

    #[test]
    fn environment_overrides_settings() {
        let mut settings = Settings::default();
        settings.telemetry.otlp_endpoint = Some("http://file:4317".into());
        settings.telemetry.sample_ratio = 0.5;
        let of_file = TraceOptions::new(&settings, |_| None).unwrap().unwrap();
        let endpoint = of_file.endpoint.as_deref();
        assert_eq!((endpoint, of_file.ratio, of_file.follow_parent), (Some("http://file:4317"), 0.5, true));
        let both = [ENDPOINT, ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "http://traces:4317")];
        assert_eq!(options(&both).unwrap().unwrap().endpoint.unwrap(), "http://traces:4317");
        assert_eq!(options(&[ENDPOINT, (QUEUE.0, "77")]).unwrap().unwrap().queue, 77);
        assert_eq!(options(&[ENDPOINT, (BATCH.0, "64")]).unwrap().unwrap().batch, 64);
        let default = options(&[ENDPOINT]).unwrap().unwrap();
        assert_eq!((default.queue, default.batch), (8192, 512));
    }

    #[test]
    fn supports_standard_samplers() {
        for (sampler, argument, ratio, follow_parent) in [
            ("always_on", "", 1.0, false),
            ("traceidratio", "0.25", 0.25, false),
            ("parentbased_traceidratio", "0.25", 0.25, true),
            ("parentbased_always_on", "", 1.0, true),
            ("parentbased_always_off", "", 0.0, true),
        ] {
            let it = options(&[ENDPOINT, (SAMPLER, sampler), (SAMPLER_ARG, argument)]).unwrap().unwrap();
            assert_eq!((it.ratio, it.follow_parent, it.advice.len()), (ratio, follow_parent, 0), "{sampler}");
        }
        for (sampler, argument) in [("jaeger_remote", ""), ("traceidratio", ""), ("parentbased_traceidratio", "1.5")] {
            let it = options(&[ENDPOINT, (SAMPLER, sampler), (SAMPLER_ARG, argument)]).unwrap().unwrap();
            assert_eq!((it.ratio, it.advice.len()), (1e-4, 1), "{sampler}");
        }
    }

    #[test]
    fn rejects_unsupported_protocol_and_exporter() {
        let protocol = options(&[ENDPOINT, ("OTEL_EXPORTER_OTLP_PROTOCOL", "http/protobuf")]).unwrap_err();
        assert!(protocol.to_string().contains("set it to grpc"), "{protocol}");
        assert_eq!(options(&[ENDPOINT, (EXPORTER, "zipkin")]), Err(TraceError::Exporter("zipkin".into())));
    }
}
