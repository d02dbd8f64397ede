#!/usr/bin/env bash
# opentelemetry-otlp 0.33.1 ignores OTEL_EXPORTER_OTLP_CERTIFICATE.
#
# Behaviour: the OTLP exporter specification names this variable for the CA that signs a collector's certificate. The crate
# reads the variables for the endpoint, headers, timeout and compression, but not this one, and gives no warning. A
# collector with a private CA is therefore unreachable unless the program passes the CA itself, as Tidings does.
#
# Output seen, with the variable set in both cases:
#   variable only: UnknownIssuer
#   passed in code: exported
set -euo pipefail
dir=$(mktemp -d)
trap 'kill "${server:-}" 2>/dev/null; rm -rf "$dir"' EXIT
cd "$dir"
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key.pem -out cert.pem -subj /CN=collector \
    -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE 2>/dev/null
python3 -m pip install --quiet --disable-pip-version-check --target python grpcio==1.86.1 2>/dev/null
PYTHONPATH=python python3 - 2>/dev/null <<'END' &
from concurrent.futures import ThreadPoolExecutor
import grpc

export = {"Export": grpc.unary_unary_rpc_method_handler(lambda request, context: b"")}
handler = grpc.method_handlers_generic_handler("opentelemetry.proto.collector.trace.v1.TraceService", export)
server = grpc.server(ThreadPoolExecutor(1), [handler])
identity = open("key.pem", "rb").read(), open("cert.pem", "rb").read()
server.add_secure_port("127.0.0.1:19317", grpc.ssl_server_credentials([identity]))
server.start()
server.wait_for_termination()
END
server=$!

mkdir src
cat >Cargo.toml <<'END'
[package]
name = "example"
edition = "2024"

[dependencies]
opentelemetry-otlp = { version = "=0.33.1", default-features = false, features = ["grpc-tonic", "tls-ring", "trace"] }
opentelemetry_sdk = { version = "0.33", default-features = false, features = ["trace"] }
tokio = { version = "1", features = ["macros", "rt"] }

[profile.dev]
debug = false
END
cat >src/main.rs <<'END'
use opentelemetry_otlp::WithTonicConfig;
use opentelemetry_otlp::tonic_types::transport::{Certificate, ClientTlsConfig};
use opentelemetry_sdk::trace::SpanExporter;

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let builder = || opentelemetry_otlp::SpanExporter::builder().with_tonic();
    let tls = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(std::fs::read("cert.pem").unwrap()));
    for (name, builder) in [("variable only", builder()), ("passed in code", builder().with_tls_config(tls))] {
        match builder.build().unwrap().export(Vec::new()).await {
            Ok(()) => println!("{name}: exported"),
            Err(error) if error.to_string().contains("UnknownIssuer") => println!("{name}: UnknownIssuer"),
            Err(error) => println!("{name}: {error}"),
        }
    }
}
END
cargo build --quiet
output=$(OTEL_EXPORTER_OTLP_ENDPOINT=https://127.0.0.1:19317 OTEL_EXPORTER_OTLP_CERTIFICATE=$dir/cert.pem cargo run --quiet)
echo "$output"
[[ $output == $'variable only: UnknownIssuer\npassed in code: exported' ]]
