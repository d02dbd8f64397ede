//! What a second terminal runs: it asks the demo of this user.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use anyhow::{Context, anyhow};

use super::place::{dir, socket};
use super::request::{Answer, Request};
use crate::failure::Failure;
use crate::output::print;

/// Enough for an action and for the one that it waits for.
const DEADLINE: Duration = Duration::from_secs(180);
/// The longest answer that is read, in bytes.
const ANSWER: u64 = 1 << 20;

/// Asks, and prints the answer.
///
/// # Errors
/// [`Failure::Settings`] if no demo runs or it refuses, [`Failure::Run`] if it does not answer.
pub(super) fn ask(request: &Request, json: bool) -> Result<(), Failure> {
    let path = socket(&dir());
    let stream = UnixStream::connect(&path).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused => {
            Failure::Settings(anyhow!("no demo of yours runs: start one with `tidings demo` in another terminal"))
        }
        _ => Failure::Run(anyhow::Error::new(error).context(format!("cannot connect to {}", path.display()))),
    })?;
    let answer = exchange(stream, request).context("the demo did not answer: it may have ended")?;
    match answer {
        Answer::Refused(why) => Err(Failure::Settings(anyhow!(why))),
        Answer::Done(outcome) => show(&outcome, json),
        Answer::Status(status) => show(&status, json),
        Answer::Bye => {
            print(if json { "{}\n" } else { "The demo ends.\n" })?;
            Ok(())
        }
    }
}

fn exchange(mut stream: UnixStream, request: &Request) -> anyhow::Result<Answer> {
    stream.set_read_timeout(Some(DEADLINE))?;
    stream.set_write_timeout(Some(DEADLINE))?;
    writeln!(stream, "{}", serde_json::to_string(request)?)?;
    let mut line = String::new();
    BufReader::new(stream.take(ANSWER)).read_line(&mut line)?;
    Ok(serde_json::from_str(&line)?)
}

fn show<T: serde::Serialize + std::fmt::Display>(answer: &T, json: bool) -> Result<(), Failure> {
    let text =
        if json { serde_json::to_string_pretty(answer).context("cannot write JSON")? } else { answer.to_string() };
    print(&format!("{text}\n"))?;
    Ok(())
}
