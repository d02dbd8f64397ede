//! UDP load from `aquatic_udp_load_test`, with its default configuration except for the server address.
//!
//! Its two million peers announce round-robin. The measurement window opens after that many announces, so fast and slow
//! trackers hold the same swarms. The window is aligned with the load tester's reports, so that reply counts and CPU
//! time cover the same turns.

use std::io::{BufRead, BufReader};
use std::process::{ChildStdout, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use rustix::process::Signal;
use tidings_testkit::pinned::{LOAD_CORE, Pinned};

use crate::install::Tools;
use crate::report::Sample;
use crate::servers::{self, Server};

/// `announce_peers_wanted` of the default mix.
pub const PEERS_WANTED: usize = 30;

/// The load tester reports every 5 s unless starved of CPU, after a few seconds of setup.
const REPORT_TIMEOUT: Duration = Duration::from_secs(60);
/// A tracker that takes longer to fill is measured partly filled, which the sample records.
const FILL_TIMEOUT: Duration = Duration::from_secs(120);

/// A server and its dedicated load tester, which is suspended between turns.
#[derive(Debug)]
pub struct UdpLoad {
    pub server: Server,
    load: Pinned,
    reports: Reports,
    window: Interval,
    /// Total duration of all turns.
    seconds: f64,
    /// User and system time of the server in its turns.
    cpu_seconds: f64,
    /// Mean peers per reply just before the window opened.
    pub peers_per_reply: f64,
    filled: bool,
}

impl UdpLoad {
    /// Fills `server`, opens the window and suspends the load tester.
    pub fn fill(tools: &Tools, server: Server) -> Result<Self> {
        let program = tools.aquatic("aquatic_udp_load_test")?;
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

        // The stateless bare responder only needs a warm-up, until the first report.
        let wanted = if server.subject.is_bare() { 1.0 } else { peers };
        let start = Instant::now();
        let (mut known, mut last) = (0.0, Interval::default());
        while known < wanted && start.elapsed() < FILL_TIMEOUT {
            last = reports.next()?;
            known += last.announces;
        }
        load.signal(Signal::STOP)?;
        let filled = known >= wanted;
        let (window, peers_per_reply) = (Interval::default(), last.peers / last.announces);
        Ok(Self { server, load, reports, window, seconds: 0.0, cpu_seconds: 0.0, peers_per_reply, filled })
    }

    /// Runs the load for `length`.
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

    /// Resumes the load tester for the duration of `wait`.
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

/// Counts between two reports of the load tester.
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
    /// Arrival time of the last report.
    last: Instant,
}

impl Reports {
    /// Waits for the next report and converts its rates into counts.
    fn next(&mut self) -> Result<Interval> {
        let deadline = Instant::now() + REPORT_TIMEOUT;
        let mut rates = Interval::default();
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            let Ok((at, line)) = self.lines.recv_timeout(left) else {
                bail!("the load tester exited or sent no report within {REPORT_TIMEOUT:?}")
            };
            let Some((key, value)) = line.trim_start_matches([' ', '-']).split_once(':') else { continue };
            let Ok(value) = value.trim().trim_end_matches("/second").parse::<f64>() else { continue };
            match key {
                "Connect responses" => rates.connects = value,
                "Announce responses" => rates.announces = value,
                "Scrape responses" => rates.scrapes = value,
                "Error responses" => rates.errors = value,
                // The last line of every report. The value is NaN if there were no responses.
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

/// Forwards timestamped output lines to a channel until EOF, so that reads can time out.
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
