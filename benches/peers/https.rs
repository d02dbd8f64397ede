//! HTTPS as libtorrent uses it, with a full handshake for each announce; and UDP on a thread that handshakes saturate.

use std::io::{Read, Write};
use std::net::{SocketAddrV4, TcpStream};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rustls::client::Resumption;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, ClientConnection, HandshakeKind, RootCertStore, StreamOwned};
use serde::Serialize;
use serde_json::Value;
use tidings_testkit::comparison::median;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::args::Args;
use crate::http_client::{self, PEERS_WANTED, Population};
use crate::http_load::HttpLoad;
use crate::install::Tools;
use crate::report::thousands;
use crate::servers::Server;

const HANDSHAKES_IN_FLIGHT: usize = 500;
/// UDP announces per second beside the handshakes.
const UDP_RATE: u32 = 30_000;
/// Concurrent HTTPS clients while the cost of an announce is measured.
const CLIENTS: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum Certificate {
    P256,
    Rsa2048,
}

impl Certificate {
    const ALL: [Self; 2] = [Self::P256, Self::Rsa2048];

    fn name(self) -> &'static str {
        match self {
            Self::P256 => "ECDSA P-256",
            Self::Rsa2048 => "RSA-2048",
        }
    }

    /// Writes a self-signed `cert.pem` and `key.pem`, and returns a client that trusts it and never resumes a session.
    fn create(self, tools: &Tools) -> Result<Arc<ClientConfig>> {
        let key = match self {
            Self::P256 => "ec -pkeyopt ec_paramgen_curve:P-256",
            Self::Rsa2048 => "rsa:2048",
        };
        let arguments = format!(
            "req -x509 -newkey {key} -nodes -subj /CN=localhost -addext subjectAltName=DNS:localhost \
             -addext basicConstraints=CA:FALSE -keyout key.pem -out cert.pem"
        );
        let mut openssl = Command::new("openssl");
        openssl.args(arguments.split(' ')).current_dir(&tools.work).stderr(Stdio::null());
        ensure!(openssl.status().context("cannot run openssl")?.success(), "openssl {arguments} failed");

        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(tools.work.join("cert.pem"))?)?;
        let mut config = ClientConfig::builder_with_provider(tidings_common::tls::client_provider())
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth();
        config.resumption = Resumption::disabled();
        Ok(Arc::new(config))
    }
}

/// One certificate in one round.
#[derive(Debug, Serialize)]
pub struct Sample {
    certificate: Certificate,
    pub announces_per_cpu_second: f64,
    /// Share of the UDP announces that were answered beside the handshakes.
    udp_answered: f64,
    udp_median_millis: f64,
    /// Handshakes per second that the server answered meanwhile.
    handshakes_per_second: f64,
}

/// The results of all rounds.
#[derive(Debug, Default, Serialize)]
#[serde(transparent)]
pub struct Samples(Vec<Sample>);

impl Samples {
    pub fn measure(args: &Args, tools: &Tools) -> Result<Self> {
        let load = HttpLoad::new(tools, Population::Leechers)?;
        let targets = http_client::announces(Population::Leechers);
        let length = Duration::from_secs(args.seconds);
        let mut samples = Vec::new();
        for round in 1..=args.rounds {
            for certificate in Certificate::ALL {
                eprintln!("HTTPS round {round}/{}: {}", args.rounds, certificate.name());
                let client = certificate.create(tools)?;
                let server = Server::start_with_tls(tools)?;
                load.fill(&server)?;
                let announces_per_cpu_second = announce_for(&server, &client, &targets, length)?;
                let (udp, handshakes) = udp_beside_handshakes(tools, server.address, &client, length)?;
                let figure = |path| udp.pointer(path).and_then(Value::as_f64).context("the report is incomplete");
                samples.push(Sample {
                    certificate,
                    announces_per_cpu_second,
                    udp_answered: figure("/load/responses")? / (figure("/load/sent")? + figure("/load/unsent")?),
                    udp_median_millis: figure("/load/announce/p50_us")? / 1e3,
                    handshakes_per_second: f64::from(handshakes) / length.as_secs_f64(),
                });
            }
        }
        Ok(Self(samples))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the median of a figure over the rounds, if there are any.
    pub fn median(&self, certificate: Certificate, figure: fn(&Sample) -> f64) -> Option<f64> {
        let values: Vec<f64> = self.0.iter().filter(|sample| sample.certificate == certificate).map(figure).collect();
        (!values.is_empty()).then(|| median(values))
    }

    /// Renders the results as Markdown.
    pub fn table(&self) -> String {
        let mut text =
            "| Certificate | HTTPS announces per CPU second | UDP answered | UDP median | Handshakes/s beside \
                        UDP |\n|---|---:|---:|---:|---:|\n"
                .to_owned();
        for certificate in Certificate::ALL {
            let median = |figure| self.median(certificate, figure).unwrap_or(f64::NAN);
            text += &format!(
                "| {} | {} | {:.2} % | {:.1} ms | {} |\n",
                certificate.name(),
                thousands(median(|sample| sample.announces_per_cpu_second) as u32),
                100.0 * median(|sample| sample.udp_answered),
                median(|sample| sample.udp_median_millis),
                thousands(median(|sample| sample.handshakes_per_second) as u32),
            );
        }
        text
    }
}

/// Announces over new connections for `length`, and returns the announces per CPU second of the server.
fn announce_for(server: &Server, config: &Arc<ClientConfig>, targets: &[String], length: Duration) -> Result<f64> {
    let end = Instant::now() + length;
    let client = &|targets: &[String]| -> Result<u32> {
        let mut announces = 0;
        for target in targets.iter().cycle().take_while(|_| Instant::now() < end) {
            announce(server.address, config, target)?;
            announces += 1;
        }
        Ok(announces)
    };
    let before = server.process.scheduled_seconds()?;
    let announces: Result<u32> = std::thread::scope(|scope| {
        let parts = targets.chunks(targets.len().div_ceil(CLIENTS));
        let threads: Vec<_> = parts.map(|part| scope.spawn(move || client(part))).collect();
        threads.into_iter().map(|thread| thread.join().expect("client thread panicked")).sum()
    });
    Ok(f64::from(announces?) / (server.process.scheduled_seconds()? - before))
}

fn announce(address: SocketAddrV4, config: &Arc<ClientConfig>, target: &str) -> Result<()> {
    let socket = TcpStream::connect(address)?;
    socket.set_nodelay(true)?;
    socket.set_read_timeout(Some(Duration::from_secs(10)))?;
    let mut stream = StreamOwned::new(ClientConnection::new(config.clone(), "localhost".try_into()?)?, socket);
    stream.write_all(format!("GET {target} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").as_bytes())?;
    let mut reply = Vec::new();
    stream.read_to_end(&mut reply)?;
    ensure!(stream.conn.handshake_kind() == Some(HandshakeKind::Full), "{:?}", stream.conn.handshake_kind());
    ensure!(http_client::peers_in(&reply) == Some(PEERS_WANTED), "unexpected reply {}", reply.escape_ascii());
    Ok(())
}

/// Runs `tidings load` while handshakes are in flight. Returns its report, and how many handshakes were answered.
fn udp_beside_handshakes(
    tools: &Tools,
    address: SocketAddrV4,
    config: &Arc<ClientConfig>,
    length: Duration,
) -> Result<(Value, u32)> {
    // Repeating one ClientHello costs the server as much as real handshakes, and this process almost nothing.
    let mut hello = Vec::new();
    ClientConnection::new(config.clone(), "localhost".try_into()?)?.write_tls(&mut hello)?;
    let end = Instant::now() + length;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let flood = std::thread::spawn(move || {
        let clients = (0..HANDSHAKES_IN_FLIGHT).map(|_| repeat_hello(address, &hello, end));
        runtime.block_on(futures_util::future::join_all(clients)).into_iter().sum()
    });
    let options = format!("--mode open --rate {UDP_RATE} --scrapes 0 --duration {}s --json", length.as_secs());
    let mut load = Command::new(&tools.tidings);
    let output = load.args(["load", "--target", &format!("udp://{address}")]).args(options.split(' ')).output()?;
    let report =
        serde_json::from_slice(&output.stdout).context(String::from_utf8_lossy(&output.stderr).into_owned())?;
    Ok((report, flood.join().expect("flood thread panicked")))
}

/// Sends `hello` on one connection after the other until `end`, and returns the number of replies.
async fn repeat_hello(address: SocketAddrV4, hello: &[u8], end: Instant) -> u32 {
    let exchange = async || {
        let mut stream = tokio::net::TcpStream::connect(address).await?;
        stream.write_all(hello).await?;
        stream.read_u8().await
    };
    let mut replies = 0;
    while Instant::now() < end {
        let result = tokio::time::timeout_at(end.into(), exchange()).await;
        replies += u32::from(matches!(result, Ok(Ok(_))));
    }
    replies
}
