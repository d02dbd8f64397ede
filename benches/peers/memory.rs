//! Resident memory with a million swarms and two million peers, filled by `tidings load --fill`.

use std::process::Stdio;
use std::time::Duration;

use anyhow::Result;
use tidings_testkit::pinned::{LOAD_CORE, Pinned};

use crate::servers::{Server, Setup, Sources, Transport};
use crate::subject::Subject;
use crate::tools::Tools;
use crate::workload::{Metric, Sample};

const SWARMS: u32 = 1_000_000;
/// Number of distinct IPv4 peers.
pub const PEERS: u32 = 2_000_000;

const FILL_TIMEOUT: Duration = Duration::from_secs(180);
/// Wait for background work after startup and after the last announce.
const SETTLE_TIME: Duration = Duration::from_secs(2);

pub fn measure(tools: &Tools, subject: Subject) -> Result<Sample> {
    let setup = Setup { transport: Transport::Udp, sources: Sources::Few, bare_peers: 0 };
    let mut server = Server::start(tools, subject, setup)?;
    std::thread::sleep(SETTLE_TIME);
    let empty = server.resident_bytes()?;

    // --verify skips the load phase, and fails if the tracker has not stored the peers.
    let mut args: Vec<String> =
        ["load", "--mode", "closed", "--fill", "--verify", "--min-known", "99.9", "--json"].map(String::from).into();
    args.extend(["--target".into(), format!("udp://{}", server.address())]);
    args.extend(["--swarms".into(), SWARMS.to_string(), "--peers".into(), PEERS.to_string()]);
    let mut load = Pinned::spawn(LOAD_CORE, "fill", &tools.work, &tools.tidings, args, Stdio::null())?;
    let filled = load.finish(FILL_TIMEOUT);
    // A crash of the server explains a failed fill better than the load's error does.
    server.check_alive()?;
    filled?;

    std::thread::sleep(SETTLE_TIME);
    let growth = server.resident_bytes()?.saturating_sub(empty);
    Ok(Sample::from([(Metric::EmptyMemory, empty as f64 / 1e6), (Metric::MemoryGrowth, growth as f64 / 1e6)]))
}
