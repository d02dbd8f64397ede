//! Raw-mode terminal for the interactive demo.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::Duration;

use ratatui::crossterm::cursor::Show;
use ratatui::crossterm::event::{self, Event, KeyCode, KeyEventKind, KeyModifiers};
use ratatui::crossterm::execute;
use ratatui::crossterm::terminal::{disable_raw_mode, enable_raw_mode};
use tokio::sync::mpsc;

/// Interval at which the input thread checks the stop flag.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Further key presses are dropped.
const MAX_PENDING_KEYS: usize = 16;

/// A terminal in raw mode, restored on drop and on panic.
pub(super) struct RawTerminal {
    stop: Arc<AtomicBool>,
}

impl RawTerminal {
    /// Enables raw mode, and returns a channel of key presses. Ctrl-C and Ctrl-D
    /// are reported as `q`.
    pub(super) fn open() -> io::Result<(Self, mpsc::Receiver<KeyCode>)> {
        enable_raw_mode()?;
        let this = Self { stop: Arc::default() };
        let hook = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            restore();
            hook(panic);
        }));
        let (sender, keys) = mpsc::channel(MAX_PENDING_KEYS);
        let stop = this.stop.clone();
        thread::Builder::new().name("keys".into()).spawn(move || read(&sender, &stop))?;
        Ok((this, keys))
    }
}

impl Drop for RawTerminal {
    fn drop(&mut self) {
        self.stop.store(true, Relaxed);
        restore();
    }
}

fn restore() {
    // If the terminal is gone, there is nothing to restore.
    let _ = disable_raw_mode();
    let _ = execute!(io::stdout(), Show);
    let _ = io::stdout().flush();
}

/// Reads keys until the terminal is gone or `stop` is set.
fn read(keys: &mpsc::Sender<KeyCode>, stop: &AtomicBool) {
    while !stop.load(Relaxed) {
        let event = event::poll(POLL_INTERVAL).and_then(|ready| if ready { event::read().map(Some) } else { Ok(None) });
        match event {
            Ok(Some(Event::Key(key))) if key.kind == KeyEventKind::Press => {
                let control = key.modifiers.contains(KeyModifiers::CONTROL);
                let interrupt = control && matches!(key.code, KeyCode::Char('c' | 'd'));
                let _ = keys.try_send(if interrupt { KeyCode::Char('q') } else { key.code });
            }
            Ok(_) => {}
            Err(_) => return,
        }
    }
}
