//! UDP load by `aquatic_udp_load_test` with its default configuration, except for the server address.
//!
//! Its two million peers announce in turn, so a tracker knows all of them once it has answered as many announces. The
//! window opens then, so that fast and slow trackers hold the same swarms. It opens and closes with a report of the load
//! tester, so that replies and CPU time are those of the same turns.

use std::io::{BufRead, BufReader};
use std::process::{ChildStdout, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use rustix::process::Signal;

use crate::install::Tools;
use crate::report::Sample;
use crate::servers::{self, Server};
use tidings_testkit::pinned::{LOAD_CORE, Pinned};

/// `announce_peers_wanted` of the default mix.
pub const PEERS_WANTED: usize = 30;

/// The load tester reports every 5 s, or later if it gets no CPU time, and first needs a few seconds to make its peers.
const REPORT_LIMIT: Duration = Duration::from_secs(60);
/// A tracker that has not answered every peer by then is measured partly filled, and the sample says so.
const FILL_LIMIT: Duration = Duration::from_secs(120);

/// A server and its own load, which runs only in its turns: the speed of a machine changes within seconds.
#[derive(Debug)]
pub struct UdpLoad {
    pub server: Server,
    load: Pinned,
    reports: Reports,
    window: Interval,
    /// How long its turns have taken.
    seconds: f64,
    /// User and system time of the server in its turns.
    cpu_seconds: f64,
    /// Mean peers in the last replies before the window.
    pub peers_per_reply: f64,
    filled: bool,
}

impl UdpLoad {
    /// Fills `server`, and opens the window. The load waits for its first turn.
    pub fn fill(tools: &Tools, server: Server) -> Result<Self> {
        let program = tools.peer("aquatic_udp_load_test")?;
        let mut config = servers::default_config(&program)?;
        let peers = config
            .get("requests")
            .and_then(|requests| requests.get("number_of_peers")?.as_integer())
            .context("the load tester's configuration has no number of peers")? as f64;
        config.insert("server_address".to_owned(), server.address.to_string().into());
        let path = tools.work.join("aquatic_udp_load_test.toml");
        servers::write_config(&path, &config)?;

        let args = [String::from("-c"), path.display().to_string()];
        let mut load = Pinned::spawn(LOAD_CORE, "udp-load", &tools.work, &program, args, Stdio::piped())?;
        let stdout = load.stdout().context("the load tester has no output")?;
        let mut reports = Reports { lines: read_lines(stdout), last: Instant::now() };

        // A responder that remembers nothing is only warmed up, until the first report.
        let wanted = if server.subject.is_bare() { 1.0 } else { peers };
        let start = Instant::now();
        let (mut known, mut last) = (0.0, Interval::default());
        while known < wanted && start.elapsed() < FILL_LIMIT {
            last = reports.next()?;
            known += last.announces;
        }
        load.signal(Signal::STOP)?;
        let filled = known >= wanted;
        let (window, peers_per_reply) = (Interval::default(), last.peers / last.announces);
        Ok(Self { server, load, reports, window, seconds: 0.0, cpu_seconds: 0.0, peers_per_reply, filled })
    }

    /// Loads the server for this long.
    pub fn take_turn(&mut self, length: Duration) -> Result<()> {
        self.run(|_| {
            std::thread::sleep(length);
            Ok(())
        })
    }

    /// Ends the window with the next report, so that all replies are counted.
    pub fn finish(mut self) -> Result<Sample> {
        self.run(|this| {
            let resumed = Instant::now();
            while this.reports.last < resumed {
                let report = this.reports.next()?;
                this.window.add(&report);
            }
            Ok(())
        })?;
        let window = &self.window;
        Ok(Sample {
            seconds: self.seconds,
            replies: window.connects + window.announces + window.scrapes,
            errors: window.errors,
            cpu_seconds: self.cpu_seconds,
            peers_per_reply: window.peers / window.announces,
            body_bytes: None,
            resident_bytes: self.server.process.resident_bytes()?,
            filled: self.filled,
        })
    }

    /// Lets the load run while `wait` does.
    fn run(&mut self, wait: impl FnOnce(&mut Self) -> Result<()>) -> Result<()> {
        let (began, cpu) = (Instant::now(), self.server.process.cpu_seconds()?);
        self.load.signal(Signal::CONT)?;
        wait(self)?;
        self.load.signal(Signal::STOP)?;
        self.seconds += began.elapsed().as_secs_f64();
        self.cpu_seconds += self.server.process.cpu_seconds()? - cpu;
        Ok(())
    }
}

/// What the load tester counted between two of its reports.
#[derive(Debug, Default)]
struct Interval {
    seconds: f64,
    connects: f64,
    announces: f64,
    scrapes: f64,
    errors: f64,
    peers: f64,
}

impl Interval {
    fn add(&mut self, other: &Self) {
        self.seconds += other.seconds;
        self.connects += other.connects;
        self.announces += other.announces;
        self.scrapes += other.scrapes;
        self.errors += other.errors;
        self.peers += other.peers;
    }
}

#[derive(Debug)]
struct Reports {
    lines: Receiver<(Instant, String)>,
    /// When the last report came.
    last: Instant,
}

impl Reports {
    /// Waits for the next report. Its rates become counts by the time between the reports.
    fn next(&mut self) -> Result<Interval> {
        let deadline = Instant::now() + REPORT_LIMIT;
        let mut rates = Interval::default();
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            let Ok((at, line)) = self.lines.recv_timeout(left) else {
                bail!("the load tester has not reported for {REPORT_LIMIT:?} or has ended")
            };
            let Some((key, value)) = line.trim_start_matches([' ', '-']).split_once(':') else { continue };
            let Ok(value) = value.trim().trim_end_matches("/second").parse::<f64>() else { continue };
            match key {
                "Connect responses" => rates.connects = value,
                "Announce responses" => rates.announces = value,
                "Scrape responses" => rates.scrapes = value,
                "Error responses" => rates.errors = value,
                // The last line of every report; its value is NaN while nothing is answered.
                "Peers per announce response" => {
                    let seconds = at.duration_since(self.last).as_secs_f64();
                    self.last = at;
                    let announces = rates.announces * seconds;
                    return Ok(Interval {
                        seconds,
                        connects: rates.connects * seconds,
                        announces,
                        scrapes: rates.scrapes * seconds,
                        errors: rates.errors * seconds,
                        peers: if value.is_finite() { value * announces } else { 0.0 },
                    });
                }
                _ => {}
            }
        }
    }
}

/// The output of a child, line by line, so that waiting for a line can have a limit. The thread ends with the child's output.
fn read_lines(stdout: ChildStdout) -> Receiver<(Instant, String)> {
    let (sender, receiver) = mpsc::sync_channel(1024);
    std::thread::spawn(move || {
        for line in BufReader::new(stdout).lines().map_while(Result::ok) {
            if sender.send((Instant::now(), line)).is_err() {
                break;
            }
        }
    });
    receiver
}
