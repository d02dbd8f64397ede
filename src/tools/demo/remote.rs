//! Client side of the control socket.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use anyhow::{Context, anyhow};

use super::control::{Request, Response};
use super::workdir::{dir, socket};

/// Long enough for an action that is queued behind another one.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(180);
const MAX_RESPONSE_BYTES: u64 = 1 << 20;

/// Sends a request to the current user's demo.
pub fn send(request: &Request) -> anyhow::Result<Response> {
    let path = socket(&dir());
    let stream = UnixStream::connect(&path).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused => {
            anyhow!("no demo is running; start one with `tidings demo` in another terminal")
        }
        _ => anyhow::Error::new(error).context(format!("cannot connect to {}", path.display())),
    })?;
    exchange(stream, request).context("no response from the demo; it may have exited")
}

fn exchange(mut stream: UnixStream, request: &Request) -> anyhow::Result<Response> {
    stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
    stream.set_write_timeout(Some(REQUEST_TIMEOUT))?;
    writeln!(stream, "{}", serde_json::to_string(request)?)?;
    let mut line = String::new();
    BufReader::new(stream.take(MAX_RESPONSE_BYTES)).read_line(&mut line)?;
    Ok(serde_json::from_str(&line)?)
}
