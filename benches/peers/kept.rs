//! HTTP clients that announce once at the sizing guide's rate, and either leave their connection open or ask to close it.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tidings_testkit::http::Connection;
use tidings_testkit::udp_client::{Announce, leecher};

use crate::paced_client::info_hash;
use crate::servers::{Server, Setup, Sources, Transport};
use crate::subject::Subject;
use crate::tools::Tools;
use crate::workload::{Metric, Sample};

/// New clients per second.
pub const RATE: u32 = 200;
/// As long as Transmission leaves a connection open.
pub const KEPT_SECONDS: u32 = 60;
pub const CLOSED_SECONDS: u32 = 10;
const SWARMS: u32 = 200;

/// Measures `subject` for so many `seconds`, with requests that have the given `headers`.
pub fn measure(tools: &Tools, subject: Subject, seconds: u32, headers: &str) -> Result<Sample> {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit })?;
    tools.write_whitelist((0..SWARMS).map(info_hash))?;
    let mut server =
        Server::start(tools, subject, Setup { transport: Transport::Http, sources: Sources::Distinct, bare_peers: 0 })?;
    let memory_before = server.resident_bytes()?;
    let cpu_before = server.cpu_seconds()?;

    let began = Instant::now();
    let clients = RATE * seconds;
    let mut connections = Vec::new();
    for number in 0..clients {
        std::thread::sleep((Duration::from_secs(1) * number / RATE).saturating_sub(began.elapsed()));
        let source = Ipv4Addr::from(0x7f01_0001 + (number << 8));
        let announce = Announce { info_hash: info_hash(number % SWARMS), num_want: 30, ..leecher(6881) };
        let mut connection = Connection::from_address(source, server.address().into());
        let reply =
            connection.exchange(format!("GET {} HTTP/1.1\r\nHost: tracker\r\n{headers}\r\n", announce.target()));
        ensure!(reply.is_served(), "unexpected reply {}", reply.text());
        if headers.is_empty() {
            connections.push(connection);
        }
    }
    Ok(Sample::from([
        (Metric::CpuPerAnnounce, 1e6 * (server.cpu_seconds()? - cpu_before) / f64::from(clients)),
        (Metric::Growth, server.resident_bytes()?.saturating_sub(memory_before) as f64 / 1e6),
    ]))
}
