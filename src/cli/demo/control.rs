//! The socket of a demo, for requests from a second terminal.

use std::io;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{sleep, timeout};

use super::place::socket;
use super::request::{Answer, Request};
use super::stage::Stage;

/// The most connections at a time; others wait.
const CONNECTIONS: usize = 8;
/// The longest request, in bytes.
const REQUEST: u64 = 1024;
/// How long a request may take to arrive, and its answer to be read.
const TRANSFER: Duration = Duration::from_secs(5);
const PAUSE_AFTER_ERROR: Duration = Duration::from_millis(100);

/// Opens the socket in the directory of a demo, which only its user can enter.
///
/// # Errors
/// Those of the system.
pub(super) fn listen(dir: &Path) -> io::Result<UnixListener> {
    UnixListener::bind(socket(dir))
}

/// Answers requests for as long as the demo runs; their outcomes also go to `events`.
pub(super) async fn serve(listener: UnixListener, stage: Rc<Stage>, events: mpsc::Sender<String>) {
    let room = Arc::new(Semaphore::new(CONNECTIONS));
    loop {
        let Ok(permit) = room.clone().acquire_owned().await else { return };
        let Ok((stream, _)) = listener.accept().await else {
            sleep(PAUSE_AFTER_ERROR).await;
            continue;
        };
        let (stage, events) = (stage.clone(), events.clone());
        tokio::task::spawn_local(async move {
            // A broken connection concerns its client alone.
            let _ = connection(stream, &stage, &events).await;
            drop(permit);
        });
    }
}

async fn connection(stream: UnixStream, stage: &Stage, events: &mpsc::Sender<String>) -> io::Result<()> {
    let (read, mut write) = stream.into_split();
    let mut line = String::new();
    timeout(TRANSFER, BufReader::new(read.take(REQUEST)).read_line(&mut line)).await??;
    let answer = match serde_json::from_str::<Request>(&line) {
        Ok(request) => stage.answer(&request).await,
        Err(error) => Answer::Refused(format!("this demo does not know that ({error}): it may be of another version")),
    };
    if let Answer::Done(outcome) = &answer {
        let _ = events.send(outcome.to_string()).await;
    }
    let mut text = serde_json::to_string(&answer)?;
    text.push('\n');
    timeout(TRANSFER, write.write_all(text.as_bytes())).await?
}
