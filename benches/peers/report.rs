//! Samples, their medians, and the table of results.

use std::fmt::Write as _;

use serde::Serialize;
use tidings_testkit::comparison::median;

use crate::args::Args;
use crate::http_client::PEERS_WANTED;
use crate::https::{self, Certificate};
use crate::machine::Machine;
use crate::memory::{self, Memory};
use crate::paced;
use crate::subject::Subject;

/// One server in one round.
#[derive(Debug, Clone, Serialize)]
pub struct Sample {
    /// Duration of the measurement window.
    pub seconds: f64,
    /// Successful replies in the window.
    pub replies: f64,
    /// Error replies and connection errors.
    pub errors: f64,
    /// User and system time of the server in the window.
    pub cpu_seconds: f64,
    /// Mean peers per announce reply.
    pub peers_per_reply: f64,
    /// Mean body size; HTTP only.
    pub body_bytes: Option<f64>,
    /// Resident memory of the server at the end of the window.
    pub resident_bytes: u64,
    /// Whether all peers were stored before the window opened.
    pub filled: bool,
}

impl Sample {
    /// Replies per wall-clock second.
    pub fn per_second(&self) -> f64 {
        self.replies / self.seconds
    }

    /// Replies per second of server CPU time.
    pub fn per_cpu_second(&self) -> f64 {
        self.replies / self.cpu_seconds
    }
}

/// The samples of one server, one for each round.
#[derive(Debug, Serialize)]
pub struct Row {
    pub subject: Subject,
    /// In the order of the rounds.
    pub samples: Vec<Sample>,
}

impl Row {
    /// The median of a figure over the rounds.
    pub fn median(&self, figure: impl Fn(&Sample) -> f64) -> f64 {
        median(self.samples.iter().map(figure).collect())
    }
}

/// Results for one transport, one row per server.
#[derive(Debug, Default, Serialize)]
#[serde(transparent)]
pub struct Rows(pub Vec<Row>);

impl Rows {
    /// Adds a sample to the server's row.
    pub fn push(&mut self, subject: Subject, sample: Sample) {
        match self.0.iter_mut().find(|row| row.subject == subject) {
            Some(row) => row.samples.push(sample),
            None => self.0.push(Row { subject, samples: vec![sample] }),
        }
    }

    fn get(&self, subject: Subject) -> Option<&Row> {
        self.0.iter().find(|row| row.subject == subject)
    }

    /// Median of the per-round ratios of `subject` to `base`.
    fn ratio(&self, subject: Subject, base: Subject, figure: impl Fn(&Sample) -> f64) -> Option<f64> {
        let pairs = self.get(subject)?.samples.iter().zip(&self.get(base)?.samples);
        Some(median(pairs.map(|(one, other)| figure(one) / figure(other)).collect()))
    }
}

/// The results of one run.
#[derive(Debug, Serialize)]
pub struct Report {
    pub rounds: usize,
    /// Length of a window in seconds.
    pub seconds: u64,
    pub machine: Machine,
    pub paced: paced::Samples,
    pub udp: Rows,
    pub http: Rows,
    pub connections: Rows,
    pub https: https::Samples,
    pub memory: Vec<Memory>,
}

impl Report {
    pub fn new(args: &Args) -> Self {
        Self {
            rounds: args.rounds,
            seconds: args.seconds,
            machine: Machine::detect(),
            paced: paced::Samples::default(),
            udp: Rows::default(),
            http: Rows::default(),
            connections: Rows::default(),
            https: https::Samples::default(),
            memory: Vec::new(),
        }
    }

    /// Renders the README table, per CPU second. The peers per reply follow in parentheses, as they affect throughput.
    pub fn summary(&self) -> String {
        let mut text =
            "| | Tidings | aquatic 0.9.0 | opentracker | bare responder |\n|---|---:|---:|---:|---:|\n".to_owned();
        let mut add_row = |label: String, cell: &dyn Fn(Subject) -> Option<String>| {
            let subjects = [Subject::Tidings, Subject::Aquatic, Subject::Opentracker, Subject::Bare];
            let cells = subjects.map(|subject| cell(subject).unwrap_or_else(|| "–".to_owned()));
            text += &format!("| {label} | {} |\n", cells.join(" | "));
        };
        let speed = |per_cpu_second: f64, peers: f64| format!("{} ({peers:.0})", thousands(per_cpu_second as u32));
        let row_speed = |row: &Row| speed(row.median(Sample::per_cpu_second), row.median(|it| it.peers_per_reply));
        for rate in paced::RATES {
            add_row(format!("UDP clients, at {} per second", thousands(rate)), &|subject| {
                let clients = self.paced.median(subject, rate, |sample| sample.clients_per_cpu_second)?;
                Some(speed(clients, self.paced.median(subject, rate, |sample| sample.peers_per_reply)?))
            });
        }
        add_row("UDP replies, saturated".into(), &|subject| self.udp.get(subject).map(row_speed));
        add_row("HTTP announces, a connection each".into(), &|subject| self.connections.get(subject).map(row_speed));
        add_row("HTTPS announces, a full handshake each".into(), &|subject| {
            let announces = self.https.median(Certificate::P256, |sample| sample.announces_per_cpu_second)?;
            (subject == Subject::Tidings).then(|| speed(announces, PEERS_WANTED as f64))
        });
        let label = format!("Memory for {} swarms and {} peers", thousands(memory::SWARMS), thousands(memory::PEERS));
        add_row(label, &|subject| {
            self.memory.iter().find(|row| row.subject == subject).map(|row| megabytes(row.growth() as f64))
        });
        text
    }

    /// Renders the results with one connection per announce; empty if there are none.
    pub fn connections_table(&self) -> String {
        let rows = self.connections.0.iter().map(|row| {
            let ratio = self.connections.ratio(row.subject, Subject::Opentracker, Sample::per_cpu_second);
            let speed = thousands(row.median(Sample::per_cpu_second) as u32);
            format!("| {} | {speed} | {:.2} | {} |\n", row.subject, ratio.unwrap_or(f64::NAN), peers(row))
        });
        let head = "| Server | Announces per CPU second | of opentracker | Peers per reply |\n|---|---:|---:|---:|\n";
        if self.connections.0.is_empty() {
            String::new()
        } else {
            rows.fold(head.to_owned(), |text, row| text + &row) + &problems(&self.connections)
        }
    }

    /// Renders the results of the paced and HTTPS workloads, if there are any, each with the name of its section.
    pub fn other_tables(&self) -> Vec<(&'static str, String)> {
        let paced = (!self.paced.is_empty()).then(|| ("paced", self.paced.table()));
        let https = (!self.https.is_empty()).then(|| ("https", self.https.table()));
        paced.into_iter().chain(https).collect()
    }

    /// Renders the other result tables as Markdown.
    pub fn markdown(&self) -> String {
        let mut text = format!("{}\nMedians of {} rounds, windows of {} s.\n", self.machine, self.rounds, self.seconds);
        for (title, rows) in [("UDP", &self.udp), ("HTTP", &self.http)] {
            if !rows.0.is_empty() {
                write!(text, "\n### {title}\n\n{}", table(rows)).expect("writing into a string cannot fail");
            }
        }
        if !self.memory.is_empty() {
            text += &format!(
                "\n### Memory, {} swarms and {} peers\n\n",
                thousands(memory::SWARMS),
                thousands(memory::PEERS)
            );
            text += "| Server | empty | full | above empty |\n| --- | ---: | ---: | ---: |\n";
            for row in &self.memory {
                let (empty, full, growth) = (
                    megabytes(row.empty_bytes as f64),
                    megabytes(row.full_bytes as f64),
                    megabytes(row.growth() as f64),
                );
                text += &format!("| {} | {empty} | {full} | {growth} |\n", row.subject);
            }
        }
        text
    }
}

fn table(rows: &Rows) -> String {
    let mut text =
        "| Server | Replies/s | of aquatic | of bare | Replies per server CPU second | of aquatic | of bare \
                    | Peers per reply | Resident |\n\
                    | --- | ---: | ---: | ---: | ---: | ---: | ---: | ---: | ---: |\n"
            .to_owned();
    for row in &rows.0 {
        let ratios = |figure: fn(&Sample) -> f64| {
            [Subject::Aquatic, Subject::Bare].map(|base| match rows.ratio(row.subject, base, figure) {
                Some(ratio) => format!("{ratio:.2}"),
                None => "–".to_owned(),
            })
        };
        let [of_aquatic, of_bare] = ratios(Sample::per_second);
        let [cpu_of_aquatic, cpu_of_bare] = ratios(Sample::per_cpu_second);
        text += &format!(
            "| {} | {} | {of_aquatic} | {of_bare} | {} | {cpu_of_aquatic} | {cpu_of_bare} | {} | {} |\n",
            row.subject,
            thousands(row.median(Sample::per_second) as u32),
            thousands(row.median(Sample::per_cpu_second) as u32),
            peers(row),
            megabytes(row.median(|sample| sample.resident_bytes as f64)),
        );
    }
    if let Some(ratio) = rows.ratio(Subject::Tidings, Subject::Reference, Sample::per_cpu_second) {
        text += &format!("\nReplies per server CPU second of {}: {ratio:.3} of the reference.\n", Subject::Tidings);
    }
    text + &problems(rows)
}

fn problems(rows: &Rows) -> String {
    let mut text = String::new();
    for row in &rows.0 {
        let errors: f64 = row.samples.iter().map(|sample| sample.errors).sum();
        if errors >= 1.0 && row.subject == Subject::Opentracker {
            text += &format!(
                "\nwrk counted {errors:.0} errors for opentracker, which closes each connection without `Connection: close`.\n"
            );
        } else if errors >= 1.0 {
            text += &format!("\n{} returned {errors:.0} errors.\n", row.subject);
        }
        let unfilled = row.samples.iter().filter(|sample| !sample.filled).count();
        if unfilled > 0 {
            text += &format!("\n{} was only partly filled in {unfilled} rounds.\n", row.subject);
        }
    }
    text
}

fn peers(row: &Row) -> String {
    match row.median(|sample| sample.peers_per_reply) {
        mean if mean > 0.0 => format!("{mean:.1}"),
        _ => "–".to_owned(),
    }
}

fn megabytes(bytes: f64) -> String {
    format!("{:.1} MB", bytes / 1e6)
}

/// `1234567` as `1,234,567`.
pub fn thousands(number: u32) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}
