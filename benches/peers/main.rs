//! `cargo bench --bench peers`: compares Tidings with aquatic, opentracker and a bare responder on pinned cores.
//!
//! Each round restarts all servers on core 0 and fills them. They then take one-second turns under load from core 1,
//! because machine speed varies within seconds. `docs/results/performance.md` explains the results.

#![expect(clippy::disallowed_methods, reason = "benchmarks measure real time")]

mod args;
mod bare_http;
mod bare_udp;
mod chart;
mod connections;
mod docs;
mod http_client;
mod http_load;
mod https;
mod install;
mod machine;
mod memory;
mod paced;
mod paced_client;
mod report;
mod servers;
mod subject;
mod udp_load;

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Parser;
use rustix::thread::{CpuSet, sched_setaffinity};
use tidings_testkit::pinned::LOAD_CORE;

use crate::args::{Args, Bare, Part};
use crate::http_client::Population;
use crate::http_load::HttpLoad;
use crate::install::Tools;
use crate::report::{Report, Rows, Sample};
use crate::servers::{BareReply, Server, Transport};
use crate::udp_load::UdpLoad;

/// Duration of one server's turn under load.
const TURN_DURATION: Duration = Duration::from_secs(1);

fn main() -> ExitCode {
    let args = Args::parse();
    let outcome = match args.bare {
        Some(Bare::BareUdp { listen, peers }) => bare_udp::run(listen, peers),
        Some(Bare::BareHttp { listen, body }) => bare_http::run(listen, body),
        None => bench(&args),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("peers: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn bench(args: &Args) -> Result<()> {
    let cores = std::thread::available_parallelism()?.get();
    ensure!(
        cores >= 2,
        "this bench needs two cores, one for the server and one for the load; this machine has {cores}"
    );

    let tools = Tools::prepare(args)?;
    let mut report = Report::new(args);
    // Some workloads are sent by this process. Its threads inherit the affinity.
    let mut load_core = CpuSet::new();
    load_core.set(LOAD_CORE);
    sched_setaffinity(None, &load_core).context("cannot pin the load")?;
    if args.includes(Part::Paced) {
        report.paced = paced::Samples::measure(args, &tools)?;
    }
    if args.includes(Part::Udp) {
        report.udp = udp_rounds(args, &tools)?;
    }
    if args.includes(Part::Http) {
        report.http = http_rounds(args, &tools)?;
    }
    if args.includes(Part::Connections) {
        report.connections = connections::rounds(args, &tools)?;
    }
    if args.includes(Part::Https) {
        report.https = https::Samples::measure(args, &tools)?;
    }
    if args.includes(Part::Memory) {
        report.memory = memory::measure(args, &tools)?;
    }

    println!("\n{}\n{}", report.markdown(), report.connections_table());
    for (_, table) in report.other_tables() {
        println!("{table}");
    }
    if let Some(path) = &args.json {
        let json = serde_json::to_string_pretty(&report)?;
        std::fs::write(path, json).with_context(|| format!("cannot write {}", path.display()))?;
    }
    if args.write_docs {
        docs::write(&report)?;
    }
    Ok(())
}

fn udp_rounds(args: &Args, tools: &Tools) -> Result<Rows> {
    let mut rows = Rows::default();
    for round in 1..=args.rounds {
        let mut loads = Vec::new();
        for subject in args.subjects() {
            // The bare responder must never do more work than a tracker.
            let min = loads.iter().map(|load: &UdpLoad| load.peers_per_reply).reduce(f64::min);
            let min = min.map_or(udp_load::PEERS_WANTED, |min| min.round() as usize);
            let peers = args.bare_peers.unwrap_or(min);
            let server = Server::start(tools, subject, Transport::Udp, BareReply::Peers(peers))?;
            let log = server.log();
            let load = UdpLoad::fill(tools, server);
            loads.push(load.with_context(|| format!("UDP, {subject}, round {round} (log: {})", log.display()))?);
        }
        for _ in 0..args.seconds {
            loads.iter_mut().try_for_each(|load| load.take_turn(TURN_DURATION))?;
        }
        for load in loads {
            let subject = load.server.subject;
            let sample = load.finish().with_context(|| format!("UDP, {subject}, round {round}"))?;
            progress("UDP", round, args, subject, &sample);
            rows.push(subject, sample);
        }
    }
    Ok(rows)
}

fn http_rounds(args: &Args, tools: &Tools) -> Result<Rows> {
    let mut rows = Rows::default();
    let load = HttpLoad::new(tools, Population::Mixed)?;
    for round in 1..=args.rounds {
        let mut loads: Vec<(Server, Sample)> = Vec::new();
        for subject in args.subjects().filter(|subject| !subject.is_wildcard()) {
            let min = loads.iter().filter_map(|(_, sample)| sample.body_bytes).reduce(f64::min);
            let body = min.map_or(http_load::DEFAULT_BODY, |min| min.round() as usize);
            let server = Server::start(tools, subject, Transport::Http, BareReply::Bytes(body))?;
            let sample = load.fill(&server);
            let sample =
                sample.with_context(|| format!("HTTP, {subject}, round {round} (log: {})", server.log().display()))?;
            loads.push((server, sample));
        }
        for _ in 0..args.seconds {
            loads.iter_mut().try_for_each(|(server, sample)| load.take_turn(server, sample))?;
        }
        for (server, sample) in loads {
            progress("HTTP", round, args, server.subject, &sample);
            rows.push(server.subject, sample);
        }
    }
    Ok(rows)
}

fn progress(transport: &str, round: usize, args: &Args, subject: subject::Subject, sample: &Sample) {
    eprintln!(
        "{transport} round {round}/{} {subject:<17} {:>9.0} replies/s {:>9.0} per server CPU second ({:.0} % busy)",
        args.rounds,
        sample.per_second(),
        sample.per_cpu_second(),
        100.0 * sample.cpu_seconds / sample.seconds,
    );
}
