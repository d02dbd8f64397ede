//! The connection to an OTLP collector: its URL, protocol and TLS configuration.
//!
//! The exporter reads the variables for headers, compression and timeout itself, but not those for certificates.

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use opentelemetry_http::{Bytes, HttpClient, HttpError, Request, Response};
use opentelemetry_otlp::tonic_types::transport::{ClientTlsConfig, Identity};
use opentelemetry_otlp::{ExporterBuildError, SpanExporter, WithExportConfig, WithHttpConfig, WithTonicConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::{OTelSdkError, OTelSdkResult};
use opentelemetry_sdk::trace::{self, SpanData, SpanExporter as _};
use parking_lot::Mutex;
use reqwest::Url;
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use tidings_common::text::root_cause;
use tidings_common::tls::{read_certificates, read_key, read_pem};

/// The port of OTLP/HTTP. OTLP/gRPC uses 4317.
const HTTP_PORT: u16 = 4318;
const TRACES_PATH: &str = "/v1/traces";
/// The default of the OpenTelemetry specification.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Protocol {
    Grpc,
    Http,
}

/// The cause of the last failed HTTP request.
type NetworkError = Arc<Mutex<Option<String>>>;

/// Where and how to export spans.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Collector {
    pub(super) url: String,
    protocol: Protocol,
    timeout: Duration,
    /// Replaces the system's CA certificates.
    ca_file: Option<PathBuf>,
    client_certificate: Option<PathBuf>,
    client_key: Option<PathBuf>,
}

/// A setting that keeps the exporter from starting. No message quotes the URL, which may contain a credential.
#[derive(Debug, thiserror::Error)]
pub(super) enum CollectorError {
    #[error("invalid OTLP endpoint: expected a URL without credentials, such as https://collector.example.org:4317")]
    Url,
    #[error("cannot read {}: {reason}", path.display())]
    File { path: PathBuf, reason: String },
    #[error("no CA certificates found: install them or set OTEL_EXPORTER_OTLP_CERTIFICATE")]
    NoCaCertificates,
    #[error("OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE and OTEL_EXPORTER_OTLP_CLIENT_KEY must be set together")]
    IncompleteIdentity,
    #[error("invalid TLS configuration: {0}")]
    Tls(#[from] rustls::Error),
    #[error("cannot create the HTTP client: {0}")]
    Http(#[from] reqwest::Error),
    #[error(transparent)]
    Exporter(#[from] ExporterBuildError),
}

impl Collector {
    /// Reads the `OTEL_EXPORTER_OTLP_*` variables, whose `TRACES_` forms take precedence. `configured` is
    /// `telemetry.otlp_endpoint`. Returns `None` without any endpoint.
    pub(super) fn resolve(
        configured: Option<&str>,
        variable: impl Fn(&str) -> Option<String>,
        advice: &mut Vec<String>,
    ) -> Option<Self> {
        let for_traces = |name: &str| variable(&format!("OTEL_EXPORTER_OTLP_TRACES_{name}"));
        let option = |name: &str| for_traces(name).or_else(|| variable(&format!("OTEL_EXPORTER_OTLP_{name}")));
        let mut url = option("ENDPOINT").or_else(|| configured.map(str::to_owned))?;
        // The specification allows gRPC endpoints without a scheme.
        if !url.contains("://") {
            let is_insecure = option("INSECURE").is_some_and(|value| value.eq_ignore_ascii_case("true"));
            url.insert_str(0, if is_insecure { "http://" } else { "https://" });
        }
        let protocol = match option("PROTOCOL").as_deref() {
            None => guess_protocol(&url),
            Some("grpc") => Protocol::Grpc,
            Some("http/protobuf") => Protocol::Http,
            Some(other) => {
                let is_http = other.starts_with("http") || guess_protocol(&url) == Protocol::Http;
                let used = if is_http { "http/protobuf" } else { "grpc" };
                advice.push(format!("OTEL_EXPORTER_OTLP_PROTOCOL: unsupported protocol {other:?}; using {used}"));
                if is_http { Protocol::Http } else { Protocol::Grpc }
            }
        };
        if protocol == Protocol::Http && for_traces("ENDPOINT").is_none() && !url.ends_with(TRACES_PATH) {
            url = format!("{}{TRACES_PATH}", url.trim_end_matches('/'));
        }
        let timeout = option("TIMEOUT").and_then(|millis| millis.parse().ok()).filter(|millis| *millis > 0);
        Some(Self {
            url,
            protocol,
            timeout: timeout.map_or(DEFAULT_TIMEOUT, Duration::from_millis),
            ca_file: option("CERTIFICATE").map(PathBuf::from),
            client_certificate: option("CLIENT_CERTIFICATE").map(PathBuf::from),
            client_key: option("CLIENT_KEY").map(PathBuf::from),
        })
    }

    /// Creates the exporter, which connects on first use. Needs a Tokio runtime.
    pub(super) fn exporter(&self, resource: Resource) -> Result<Exporter, CollectorError> {
        let url = Url::parse(&self.url).map_err(|_| CollectorError::Url)?;
        if !matches!(url.scheme(), "http" | "https") || !url.username().is_empty() || url.password().is_some() {
            return Err(CollectorError::Url);
        }
        let network_error = Arc::default();
        let connection = Mutex::new(Some(self.connect(&resource, &network_error)?));
        let origin = url.origin().ascii_serialization();
        Ok(Exporter { collector: self.clone(), resource, connection, origin, network_error })
    }

    /// Creates a connection, which resolves the collector's name on first use.
    fn connect(&self, resource: &Resource, error: &NetworkError) -> Result<SpanExporter, CollectorError> {
        let is_tls = Url::parse(&self.url).is_ok_and(|url| url.scheme() == "https");
        let roots = if is_tls { self.roots()? } else { RootCertStore::empty() };
        let mut connection = match self.protocol {
            Protocol::Grpc => self.grpc(roots)?,
            Protocol::Http => self.http(roots, error.clone())?,
        };
        connection.set_resource(resource);
        Ok(connection)
    }

    fn grpc(&self, roots: RootCertStore) -> Result<SpanExporter, CollectorError> {
        let mut builder = SpanExporter::builder().with_tonic().with_endpoint(&self.url).with_timeout(self.timeout);
        if !roots.is_empty() {
            let mut tls = ClientTlsConfig::new().trust_anchors(roots.roots).timeout(self.timeout);
            if let Some([certificate, key]) = self.identity()? {
                // tonic would skip a damaged certificate.
                certificates(certificate)?;
                tls = tls.identity(Identity::from_pem(read(certificate)?, read(key)?));
            }
            builder = builder.with_tls_config(tls);
        }
        Ok(builder.build()?)
    }

    fn http(&self, roots: RootCertStore, error: NetworkError) -> Result<SpanExporter, CollectorError> {
        let tls = rustls::ClientConfig::builder_with_provider(tidings_common::tls::client_provider())
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots);
        let tls = match self.identity()? {
            Some([certificate, key]) => {
                let key = read_key(key).map_err(|error| unreadable(key, error))?;
                tls.with_client_auth_cert(certificates(certificate)?, key)?
            }
            None => tls.with_no_client_auth(),
        };
        // A redirect would take headers such as `api-key` to another host.
        let client = reqwest::Client::builder()
            .tls_backend_preconfigured(tls)
            .redirect(reqwest::redirect::Policy::none())
            .timeout(self.timeout)
            .build()?;
        Ok(SpanExporter::builder()
            .with_http()
            .with_protocol(opentelemetry_otlp::Protocol::HttpBinary)
            .with_http_client(RecordingClient { client, error })
            .with_endpoint(&self.url)
            .with_timeout(self.timeout)
            .build()?)
    }

    fn roots(&self) -> Result<RootCertStore, CollectorError> {
        let mut roots = RootCertStore::empty();
        if let Some(path) = &self.ca_file {
            for certificate in certificates(path)? {
                roots.add(certificate).map_err(|error| unreadable(path, error))?;
            }
        } else {
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        }
        if roots.is_empty() { Err(CollectorError::NoCaCertificates) } else { Ok(roots) }
    }

    /// Returns the paths of the client certificate and of its key.
    fn identity(&self) -> Result<Option<[&Path; 2]>, CollectorError> {
        match (&self.client_certificate, &self.client_key) {
            (Some(certificate), Some(key)) => Ok(Some([certificate, key])),
            (None, None) => Ok(None),
            _ => Err(CollectorError::IncompleteIdentity),
        }
    }
}

/// gRPC URLs have no path.
fn guess_protocol(url: &str) -> Protocol {
    let is_http = Url::parse(url).is_ok_and(|url| url.port() == Some(HTTP_PORT) || url.path() != "/");
    if is_http { Protocol::Http } else { Protocol::Grpc }
}

fn unreadable(path: &Path, error: impl ToString) -> CollectorError {
    CollectorError::File { path: path.to_owned(), reason: error.to_string() }
}

fn read(path: &Path) -> Result<String, CollectorError> {
    read_pem(path).map_err(|error| unreadable(path, error))
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, CollectorError> {
    read_certificates(path).map_err(|error| unreadable(path, error))
}

/// The OTLP exporter, with errors that name the collector and the cause.
#[derive(Debug)]
pub(super) struct Exporter {
    collector: Collector,
    resource: Resource,
    /// `None` after a failure. tonic would keep a connection to a host that has vanished for a quarter of an hour.
    connection: Mutex<Option<SpanExporter>>,
    /// Scheme, host and port of the collector.
    origin: String,
    network_error: NetworkError,
}

impl trace::SpanExporter for Exporter {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let failure = |cause: &dyn Display| OTelSdkError::InternalFailure(format!("{}: {cause}", self.origin));
        let kept = self.connection.lock().take();
        let connection = match kept {
            Some(connection) => connection,
            None => self.collector.connect(&self.resource, &self.network_error).map_err(|it| failure(&it))?,
        };
        // The exporter's own timeout does not cover connecting.
        let timeout = self.collector.timeout;
        let exported = tokio::time::timeout(timeout, connection.export(batch)).await;
        if let Err(error) = exported.unwrap_or(Err(OTelSdkError::Timeout(timeout))) {
            return Err(failure(&self.network_error.lock().take().unwrap_or_else(|| message(error))));
        }
        *self.connection.lock() = Some(connection);
        Ok(())
    }
}

/// Returns the text of an error, without the SDK's preamble.
pub(super) fn message(error: OTelSdkError) -> String {
    match error {
        OTelSdkError::InternalFailure(message) => message,
        other => other.to_string(),
    }
}

/// Keeps the cause of a failed request. opentelemetry-otlp 0.33 reports every one as "network error".
#[derive(Debug)]
struct RecordingClient {
    client: reqwest::Client,
    error: NetworkError,
}

#[async_trait]
impl HttpClient for RecordingClient {
    async fn send_bytes(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        let result = self.client.send_bytes(request).await;
        *self.error.lock() = result.as_ref().err().map(|error| root_cause(&**error));
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolve(variables: &[(&str, &str)]) -> Collector {
        let find = |name: &str| {
            let name = name.strip_prefix("OTEL_EXPORTER_OTLP_")?;
            variables.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned())
        };
        Collector::resolve(None, find, &mut Vec::new()).unwrap()
    }

    #[test]
    fn resolves_url_and_protocol() {
        const HTTP: (&str, &str) = ("PROTOCOL", "http/protobuf");
        for (variables, url, protocol) in [
            (&[("ENDPOINT", "https://host")][..], "https://host", Protocol::Grpc),
            (&[("ENDPOINT", "host:4317")], "https://host:4317", Protocol::Grpc),
            (&[("ENDPOINT", "host:4317"), ("INSECURE", "true")], "http://host:4317", Protocol::Grpc),
            (&[("ENDPOINT", "http://host:4318")], "http://host:4318/v1/traces", Protocol::Http),
            (&[("ENDPOINT", "https://host/otlp/")], "https://host/otlp/v1/traces", Protocol::Http),
            (&[("ENDPOINT", "https://host"), HTTP], "https://host/v1/traces", Protocol::Http),
            (&[("ENDPOINT", "https://host/v1/traces"), HTTP], "https://host/v1/traces", Protocol::Http),
            (&[("TRACES_ENDPOINT", "https://host/spans"), HTTP], "https://host/spans", Protocol::Http),
            (&[("ENDPOINT", "https://host"), HTTP, ("TRACES_PROTOCOL", "grpc")], "https://host", Protocol::Grpc),
        ] {
            let collector = resolve(variables);
            assert_eq!((&*collector.url, collector.protocol), (url, protocol), "{variables:?}");
        }
    }

    #[test]
    fn errors_do_not_quote_the_url() {
        for url in ["https://ann:hunter2@host", "ftp://hunter2", "http://hunter2 x"] {
            let error = resolve(&[("ENDPOINT", url)]).exporter(Resource::builder_empty().build()).unwrap_err();
            assert!(matches!(error, CollectorError::Url), "{url}: {error}");
        }
    }
}
