//! Client for the BIRD control socket. Commands are single lines; reply lines start with a four-digit code.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::time::timeout;

const REPLY_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_REPLY_BYTES: usize = 1 << 20;

/// A BGP session, as BIRD reports it.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Session {
    /// The name of its protocol in `bird.conf`.
    pub name: String,
    /// Whether it is in the state `Established` (RFC 4271).
    pub is_up: bool,
    /// The number of routes that BIRD announces over it, by address family, such as `ipv4`.
    pub exported: BTreeMap<String, u64>,
}

/// A control connection. Unusable after an error.
pub(crate) struct Bird(BufReader<UnixStream>);

#[derive(Debug, thiserror::Error)]
pub(crate) enum BirdError {
    #[error("BIRD control socket error: {0}")]
    Io(#[from] io::Error),
    #[error("BIRD did not reply within {REPLY_TIMEOUT:?}")]
    Timeout,
    #[error("malformed reply from BIRD")]
    Malformed,
    #[error("BIRD rejected {command:?}: {reply}")]
    Rejected { command: String, reply: String },
}

impl Bird {
    pub(crate) async fn connect(path: &Path) -> Result<Self, BirdError> {
        let mut bird = Self(BufReader::new(UnixStream::connect(path).await?));
        // Consume the greeting.
        bird.reply().await?;
        Ok(bird)
    }

    /// Enables or disables a protocol. Idempotent.
    pub(crate) async fn set_protocol(&mut self, name: &str, enabled: bool) -> Result<(), BirdError> {
        let command = format!("{} {name}", if enabled { "enable" } else { "disable" });
        let (code, reply) = self.request(&command).await?;
        // 0010 already enabled, 0011 enabled, 0008 already disabled, 0009 disabled.
        let done = if enabled { ["0010", "0011"] } else { ["0008", "0009"] };
        if done.contains(&&*code) { Ok(()) } else { Err(BirdError::Rejected { command, reply }) }
    }

    /// Lists the BGP sessions.
    pub(crate) async fn sessions(&mut self) -> Result<Vec<Session>, BirdError> {
        let command = "show protocols all";
        let (code, reply) = self.request(command).await?;
        // These are the codes of runtime errors and syntax errors.
        if code.starts_with(['8', '9']) {
            return Err(BirdError::Rejected { command: command.into(), reply });
        }
        Ok(parse_sessions(&reply))
    }

    async fn request(&mut self, command: &str) -> Result<(String, String), BirdError> {
        self.0.write_all(format!("{command}\n").as_bytes()).await?;
        self.reply().await
    }

    /// Reads a reply and returns its first code and its text.
    async fn reply(&mut self) -> Result<(String, String), BirdError> {
        timeout(REPLY_TIMEOUT, self.read_reply()).await.map_err(|_| BirdError::Timeout)?
    }

    async fn read_reply(&mut self) -> Result<(String, String), BirdError> {
        let mut first = None;
        let mut text = String::new();
        let mut read = 0;
        loop {
            let mut line = String::new();
            read += self.0.read_line(&mut line).await?;
            if line.is_empty() || read > MAX_REPLY_BYTES {
                return Err(BirdError::Malformed);
            }
            let is_log_message = line.starts_with('+');
            if is_log_message {
                continue;
            }
            if let Some(continued) = line.strip_prefix(' ') {
                text.push_str(continued);
                continue;
            }
            let (Some(code), Some(rest)) = (line.get(..4), line.get(4..)) else { return Err(BirdError::Malformed) };
            if !code.bytes().all(|byte| byte.is_ascii_digit()) {
                return Err(BirdError::Malformed);
            }
            text.push_str(rest.get(1..).unwrap_or_default());
            let code = first.get_or_insert_with(|| code.to_owned());
            if rest.starts_with(' ') {
                return Ok((code.clone(), text.trim_end().to_owned()));
            }
        }
    }
}

/// Reads the output of `show protocols all`, where each protocol has one line, followed by indented details.
fn parse_sessions(text: &str) -> Vec<Session> {
    let mut sessions = Vec::new();
    let mut is_bgp = false;
    let mut family = "";
    for line in text.lines() {
        let words: Vec<&str> = line.split_whitespace().collect();
        if !line.starts_with(' ') {
            is_bgp = words.get(1) == Some(&"BGP");
            if is_bgp {
                let is_up = words.contains(&"Established");
                sessions.push(Session { name: words[0].to_owned(), is_up, exported: BTreeMap::new() });
            }
        } else if let ["Channel", name] = words[..] {
            family = name;
        } else if is_bgp
            && words.first() == Some(&"Routes:")
            && let Some(count) = words.windows(2).find(|pair| pair[1].starts_with("exported"))
            && let Some(session) = sessions.last_mut()
        {
            session.exported.insert(family.to_owned(), count[0].parse().unwrap_or(0));
        }
    }
    sessions
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;
    use tokio::net::UnixListener;

    use super::*;

    /// Runs one command against a stub that sends replies recorded from BIRD 2.0.12.
    async fn run_against_stub(replies: &'static [&'static str], name: &str, enabled: bool) -> Result<(), BirdError> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("bird.ctl");
        let listener = UnixListener::bind(&path).unwrap();
        let server = tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.write_all(b"0001 BIRD 2.0.12 ready.\n").await.unwrap();
            for reply in replies {
                let mut command = [0; 100];
                let length = stream.read(&mut command).await.unwrap();
                assert!(command[..length].ends_with(b"\n"));
                stream.write_all(reply.as_bytes()).await.unwrap();
            }
        });
        let mut bird = Bird::connect(&path).await.unwrap();
        let done = bird.set_protocol(name, enabled).await;
        server.await.unwrap();
        done
    }

    #[test]
    fn finds_the_sessions_among_other_protocols() {
        let text = "Name       Proto      Table      State  Since         Info\n\
            upstream   BGP        ---        up     10:00:01.000  Established   \n  BGP state:          Established\n  \
            Channel ipv4\n    Routes:         0 imported, 3 filtered, 1 exported, 0 preferred\n\n\
            kernel1    Kernel     master4    up     10:00:00.000  \n    Routes:         0 imported, 7 exported\n\n\
            upstream6  BGP        ---        start  10:00:00.000  Active        Socket: Connection refused\n";
        let up = Session { name: "upstream".into(), is_up: true, exported: [("ipv4".into(), 1)].into() };
        let down = Session { name: "upstream6".into(), is_up: false, exported: BTreeMap::new() };
        assert_eq!(parse_sessions(text), [up, down]);
    }

    #[tokio::test]
    async fn parses_bird_replies() {
        for (reply, enabled) in [
            (&["0011-vip_up: enabled\n0000 \n"][..], true),
            (&["0010-vip_up: already enabled\n0000 \n"], true),
            (&["+ 2026 <INFO> log\n0009-vip_up: disabled\n more\n0000 \n"], false),
            (&["0008-vip_up: already disabled\n0000 \n"], false),
        ] {
            run_against_stub(reply, "vip_up", enabled).await.unwrap();
        }
        let unknown = run_against_stub(&["9001 syntax error, unexpected CF_SYM_UNDEFINED\n"], "nosuch", true).await;
        let text = unknown.unwrap_err().to_string();
        assert!(text.contains("\"enable nosuch\"") && text.contains("syntax error"), "{text}");
        assert!(matches!(run_against_stub(&["hello\n"], "x", true).await, Err(BirdError::Malformed)));
    }
}
