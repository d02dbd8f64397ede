//! Client for the BIRD control socket. Commands are single lines; reply lines start with a four-digit code.

use std::io;
use std::path::Path;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::time::timeout;

const REPLY_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_REPLY_BYTES: usize = 64 << 10;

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
        self.0.write_all(format!("{command}\n").as_bytes()).await?;
        let (code, reply) = self.reply().await?;
        // 0010 already enabled, 0011 enabled, 0008 already disabled, 0009 disabled.
        let done = if enabled { ["0010", "0011"] } else { ["0008", "0009"] };
        if done.contains(&&*code) { Ok(()) } else { Err(BirdError::Rejected { command, reply }) }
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
            // Skip asynchronous log messages and continuation lines.
            if line.starts_with(['+', ' ']) {
                continue;
            }
            let (Some(code), Some(rest)) = (line.get(..4), line.get(4..)) else { return Err(BirdError::Malformed) };
            if !code.bytes().all(|byte| byte.is_ascii_digit()) {
                return Err(BirdError::Malformed);
            }
            text.push_str(rest.get(1..).unwrap_or_default().trim_end());
            let code = first.get_or_insert_with(|| code.to_owned());
            if rest.starts_with(' ') {
                return Ok((code.clone(), text));
            }
        }
    }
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
