//! HTTP load from `wrk`: distinct announces over 64 concurrent connections.

use std::io::Read;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use tidings_testkit::pinned::{LOAD_CORE, Pinned};

use crate::http_client::{self, ANNOUNCES, Client, Population};
use crate::install::Tools;
use crate::report::Sample;
use crate::servers::Server;
use crate::subject::Subject;

/// Body size of the bare responder if no tracker is measured. Equivalent to a reply with about 20 peers.
pub const DEFAULT_BODY: usize = 180;

const CONNECTIONS: usize = 64;
/// Replies sampled to estimate the mean size.
const PROBES: usize = 2_000;

const FILL_CONNECTIONS: usize = 8;
/// A tracker that takes longer to fill is measured partly filled.
const FILL_TIMEOUT: Duration = Duration::from_secs(120);

/// wrk calls `init` before it starts timing, so each request costs only a table lookup.
const SCRIPT: &str = r#"
local requests = {}
local next_request = 0

function init(arguments)
    for target in io.lines("announces.txt") do
        requests[#requests + 1] = "GET " .. target .. " HTTP/1.1\r\nHost: tracker\r\nHEADERS\r\n"
    end
end

function request()
    next_request = next_request % #requests + 1
    return requests[next_request]
end

function done(summary, latency, requests)
    local errors = summary.errors
    io.write(string.format('{"microseconds":%d,"requests":%d,"errors":%d}\n', summary.duration, summary.requests,
        errors.connect + errors.read + errors.write + errors.status + errors.timeout))
end
"#;

/// The workload shared by all HTTP runs.
#[derive(Debug)]
pub struct HttpLoad {
    work: PathBuf,
    announces: Vec<String>,
}

/// The line that the script prints.
#[derive(Debug, Deserialize)]
struct Summary {
    microseconds: f64,
    requests: f64,
    errors: f64,
}

impl HttpLoad {
    /// Writes the script, its announces and the list of their info hashes.
    pub fn new(tools: &Tools, population: Population) -> Result<Self> {
        let (announces, keep_alive) = (http_client::announces(population), population == Population::Mixed);
        std::fs::write(tools.work.join("announces.txt"), announces.join("\n") + "\n")?;
        let headers = if keep_alive { "" } else { r"Connection: close\r\n" };
        std::fs::write(tools.work.join("announces.lua"), SCRIPT.replace("HEADERS", headers))?;
        let lines = http_client::info_hashes(population).into_iter().map(|hash| hex::encode(hash) + "\n");
        std::fs::write(tools.work.join("whitelist.txt"), lines.collect::<String>())?;
        Ok(Self { work: tools.work.clone(), announces })
    }

    /// Sends one announce. opentracker closes the connection after each.
    fn get(&self, server: &Server, client: &mut Option<Client>, target: &str) -> Result<Vec<u8>> {
        let mut connection = client.take().map_or_else(|| Client::connect(server.address), Ok)?;
        let body = connection.get(target)?;
        *client = (server.subject != Subject::Opentracker).then_some(connection);
        Ok(body)
    }

    /// Announces every peer once and measures the reply size. Returns a sample with zero duration.
    pub fn fill(&self, server: &Server) -> Result<Sample> {
        // The bare responder is stateless.
        let filled = server.subject.is_bare() || self.announce_all(server)?;
        let (body_bytes, peers_per_reply) = self.probe(server)?;
        Ok(Sample {
            seconds: 0.0,
            replies: 0.0,
            errors: 0.0,
            cpu_seconds: 0.0,
            peers_per_reply,
            body_bytes: Some(body_bytes),
            resident_bytes: 0,
            filled,
        })
    }

    /// Loads `server` for one second and adds the result to `sample`.
    pub fn take_turn(&self, server: &Server, sample: &mut Sample) -> Result<()> {
        let args = [
            "--threads=1".to_owned(),
            format!("--connections={CONNECTIONS}"),
            "--duration=1s".to_owned(),
            "--script=announces.lua".to_owned(),
            format!("http://{}/announce", server.address),
        ];
        let cpu = server.process.cpu_seconds()?;
        let mut wrk = Pinned::spawn(LOAD_CORE, "wrk", &self.work, "wrk".as_ref(), args, Stdio::piped())?;
        let stdout = wrk.stdout().context("wrk has no output")?;
        // The output fits into the pipe buffer, so reading after exit cannot deadlock.
        wrk.finish(Duration::from_secs(30))?;
        sample.cpu_seconds += server.process.cpu_seconds()? - cpu;
        let mut text = String::new();
        std::io::BufReader::new(stdout).read_to_string(&mut text)?;
        let line = text.lines().find(|line| line.starts_with('{')).context("wrk printed no summary")?;
        let summary: Summary = serde_json::from_str(line)?;
        sample.seconds += summary.microseconds / 1e6;
        sample.replies += summary.requests;
        sample.errors += summary.errors;
        sample.resident_bytes = server.process.resident_bytes()?;
        Ok(())
    }

    /// Sends each announce once. Returns false on timeout.
    fn announce_all(&self, server: &Server) -> Result<bool> {
        let deadline = Instant::now() + FILL_TIMEOUT;
        let fill_part = &|targets: &[String]| -> Result<bool> {
            let mut client = None;
            for target in targets {
                if Instant::now() > deadline {
                    return Ok(false);
                }
                self.get(server, &mut client, target)?;
            }
            Ok(true)
        };
        std::thread::scope(|scope| {
            let parts = self.announces.chunks(ANNOUNCES.div_ceil(FILL_CONNECTIONS));
            let threads: Vec<_> = parts.map(|part| scope.spawn(move || fill_part(part))).collect();
            let ended = threads.into_iter().map(|thread| thread.join().expect("fill thread panicked"));
            ended.collect::<Result<Vec<_>>>().map(|filled| filled.into_iter().all(|filled| filled))
        })
        .context("filling the tracker failed")
    }

    /// Returns the mean body size and the mean peers per reply.
    fn probe(&self, server: &Server) -> Result<(f64, f64)> {
        let mut client = None;
        let (mut bytes, mut peers) = (0, 0);
        for target in self.announces.iter().step_by(ANNOUNCES / PROBES) {
            let body = self.get(server, &mut client, target)?;
            ensure!(
                !body.windows(14).any(|window| window == b"failure reason"),
                "the tracker rejected an announce: {}",
                String::from_utf8_lossy(&body)
            );
            bytes += body.len();
            peers += http_client::peers_in(&body).unwrap_or(0);
        }
        Ok((bytes as f64 / PROBES as f64, peers as f64 / PROBES as f64))
    }
}
