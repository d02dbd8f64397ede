//! `tidings probe` against real nodes, and against faulty stubs that share no code with the tracker.

mod checker;
mod exporter;
mod faults;
mod http_responder;
mod rounds;
mod swarms;
mod trackers;
mod udp_responder;

use std::process::{Command, Output};

use serde_json::Value;
use tidings_testkit::binary::binary;

/// Exit code and output of a probe process.
struct ProbeOutput {
    code: Option<i32>,
    out: String,
    err: String,
}

impl ProbeOutput {
    /// Parses the output of `--json`.
    fn json(&self) -> Value {
        serde_json::from_str(&self.out).unwrap_or_else(|error| panic!("{error}: {} {}", self.out, self.err))
    }

    /// Asserts that both the JSON and stderr report `reason` for `phase`.
    fn assert_failed(&self, phase: &str, reason: &str) {
        let json = self.json();
        assert_eq!(self.code, Some(1), "{json:#}");
        let target = &json["targets"][0];
        let phases = target["phases"].as_array().unwrap();
        let found = phases.iter().find(|it| it["phase"] == phase).unwrap_or_else(|| panic!("no {phase}: {json:#}"));
        assert_eq!((&found["ok"], &found["reason"]), (&false.into(), &reason.into()), "{json:#}");
        let message =
            format!("{phase} at {}: {}", target["target"].as_str().unwrap(), found["error"].as_str().unwrap());
        assert!(self.err.starts_with("error: ") && self.err.contains(&message), "{}", self.err);
    }

    fn assert_success(&self) {
        assert_eq!((self.code, self.err.as_str()), (Some(0), ""), "{}", self.out);
    }
}

/// Builds the command with an empty environment.
fn command(args: &str) -> Command {
    let mut command = Command::new(binary());
    command.arg("probe").args(args.split_whitespace()).env_clear();
    // Time limits, and the retransmission that `--slow` triggers, apply only in tests that set them.
    for limit in ["--timeout", "--slow", "--replication"] {
        if !args.split_whitespace().any(|word| word == limit) && !args.is_empty() {
            command.args([limit, "60s"]);
        }
    }
    command
}

fn probe(args: &str) -> ProbeOutput {
    finished(command(args).output().unwrap())
}

fn finished(output: Output) -> ProbeOutput {
    let text = |bytes| String::from_utf8(bytes).unwrap();
    ProbeOutput { code: output.status.code(), out: text(output.stdout), err: text(output.stderr) }
}
