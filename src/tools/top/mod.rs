//! `tidings top`: a live view of the cluster's nodes and their load.
//!
//! `source` merges node reports into a `view`, which `table` prints once and `screen` displays interactively.

mod screen;
mod source;
pub mod table;
mod view;

use std::io;
use std::time::Duration;

use anyhow::Context;
use ratatui::Terminal;
use ratatui::backend::CrosstermBackend;
use tokio::sync::mpsc;
use tokio::time::sleep;

pub use self::screen::Screen;
pub use self::source::Source;
pub use self::view::{NodeView, Order, View};
use crate::failure::Failure;
use crate::terminal::RawTerminal;

/// Shows `screen` on the terminal and refreshes it from `source` every `interval`, until the user quits.
pub async fn show_live(mut screen: Screen, mut source: Source, interval: Duration) -> Result<(), Failure> {
    let (views, mut seen) = mpsc::channel::<View>(1);
    tokio::spawn(async move {
        loop {
            sleep(interval).await;
            if views.send(source.view().await).await.is_err() {
                return;
            }
        }
    });
    let (_raw, mut keys) = RawTerminal::open(true).context("cannot use the terminal: try --once")?;
    let mut terminal =
        Terminal::new(CrosstermBackend::new(io::stdout())).context("cannot use the terminal: try --once")?;
    loop {
        terminal.draw(|frame| screen.draw(frame)).context("cannot write to the terminal")?;
        tokio::select! {
            Some(view) = seen.recv() => screen.view = view,
            key = keys.recv() => {
                let Some(key) = key else { return Ok(()) };
                if !screen.press(key) {
                    return Ok(());
                }
            }
        }
    }
}
