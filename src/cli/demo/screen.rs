//! The terminal of a demo: events, a live table below them, and keys that start actions.

use std::io::{self, Stdout, Write};

use ratatui::backend::CrosstermBackend;
use ratatui::crossterm::event::KeyCode;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Modifier, Style};
use ratatui::text::Line;
use ratatui::widgets::{Paragraph, Row, Table, Widget, Wrap};
use ratatui::{Frame, Terminal, TerminalOptions, Viewport};
use tokio::sync::mpsc;

use super::outcome::{HEAD, Status, rows};
use super::request::Request;
use crate::terminal::RawTerminal;

/// Lines below the table: the clients, what is cut off, the keys.
const BELOW: u16 = 3;
/// Rows for nodes that may join.
const JOINS: u16 = 2;
/// The keys that choose the first, second and so on from a list.
const CHOICES: &str = "123456789abcdefghijklmnopqrstuvwxyz";
const HELP: &str = "k kill  p pause, resume  r restart  c cut  h heal  j join  s status  ? help  q quit";

/// The terminal, which is restored on drop.
pub(super) struct Screen {
    terminal: Terminal<CrosstermBackend<Stdout>>,
    _raw: RawTerminal,
}

impl Screen {
    /// Takes the terminal, with room for `nodes` and a few that join, and returns the keys that are pressed.
    ///
    /// # Errors
    /// The terminal cannot do this.
    pub(super) fn open(nodes: usize) -> io::Result<(Self, mpsc::Receiver<KeyCode>)> {
        let height = nodes as u16 + 1 + JOINS + BELOW;
        let (raw, keys) = RawTerminal::open(false)?;
        let options = TerminalOptions { viewport: Viewport::Inline(height) };
        let terminal = Terminal::with_options(CrosstermBackend::new(io::stdout()), options)?;
        Ok((Self { terminal, _raw: raw }, keys))
    }

    /// Prints lines above the table.
    ///
    /// # Errors
    /// The terminal is gone.
    pub(super) fn print(&mut self, text: &str) -> io::Result<()> {
        let width = usize::from(self.terminal.size()?.width.max(1));
        let height: usize = text.lines().map(|line| line.chars().count().div_ceil(width).max(1)).sum();
        // A word that does not fit goes to the next line as a whole, which may take one more line.
        let paragraph = Paragraph::new(text).wrap(Wrap { trim: false });
        let more = text.lines().filter(|line| line.chars().count() > width).count();
        self.terminal.insert_before((height + more) as u16, |buffer| paragraph.render(buffer.area, buffer))
    }

    /// Draws the table.
    ///
    /// # Errors
    /// The terminal is gone.
    pub(super) fn draw(&mut self, status: &Status, below: &str) -> io::Result<()> {
        self.terminal.draw(|frame| draw(frame, status, below)).map(|_| ())
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        // What follows is printed below the table.
        let area = self.terminal.get_frame().area();
        let _ = self.terminal.set_cursor_position((0, area.bottom().saturating_sub(1)));
        let _ = write!(io::stdout(), "\r\n");
    }
}

fn draw(frame: &mut Frame<'_>, status: &Status, below: &str) {
    let [table_area, clients, cut, keys] =
        Layout::vertical([Constraint::Min(1), Constraint::Length(1), Constraint::Length(1), Constraint::Length(1)])
            .areas::<4>(frame.area());
    draw_table(frame, table_area, status);
    let seconds = status.clients.seconds;
    frame.render_widget(Line::from(format!("Clients in {seconds:.0} s: {}", status.clients)), clients);
    let lists = [("cut off", &status.cut), ("stopped", &status.stopped), ("paused", &status.paused)];
    let lists = lists.iter().filter(|(_, which)| !which.is_empty());
    let text: Vec<_> = lists.map(|(what, which)| format!("{what}: {}", which.join(", "))).collect();
    frame.render_widget(Line::styled(text.join("  "), Style::new().add_modifier(Modifier::BOLD)), cut);
    frame.render_widget(Line::styled(below, Style::new().add_modifier(Modifier::DIM)), keys);
}

fn draw_table(frame: &mut Frame<'_>, area: Rect, status: &Status) {
    let style =
        |up: bool| if up { Style::new() } else { Style::new().add_modifier(Modifier::BOLD | Modifier::REVERSED) };
    let cells = rows(&status.cluster);
    let rows = cells.into_iter().zip(&status.cluster.nodes).map(|(row, node)| Row::new(row).style(style(node.is_up())));
    let widths = [8, 6, 16, 11, 8, 6].map(Constraint::Length);
    let head = Row::new(HEAD).style(Style::new().add_modifier(Modifier::BOLD));
    frame.render_widget(Table::new(rows, widths).header(head), area);
}

/// Turns keys into requests.
#[derive(Debug, Default)]
pub(super) struct Keys {
    /// The letter of the action, and the nodes or regions to choose from.
    choosing: Option<(char, Vec<String>)>,
}

/// The effect of a key.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Pressed {
    Nothing,
    Do(Request),
    Help,
}

impl Keys {
    /// What the last line says.
    pub(super) fn line(&self) -> String {
        let Some((letter, options)) = &self.choosing else { return HELP.into() };
        let what = match letter {
            'k' => "kill",
            'p' => "pause or resume",
            'r' => "restart",
            'c' => "cut off",
            _ => "join",
        };
        let options = CHOICES.chars().zip(options).map(|(choice, option)| format!("{choice} {option}"));
        format!("{what}: {}  Esc nothing", options.collect::<Vec<_>>().join("  "))
    }

    /// Handles a key, given the current state of the demo.
    pub(super) fn press(&mut self, key: KeyCode, status: &Status, regions: &[&str]) -> Pressed {
        let KeyCode::Char(letter) = key else {
            self.choosing = None;
            return Pressed::Nothing;
        };
        if let Some((what, options)) = self.choosing.take() {
            let chosen = CHOICES.chars().zip(options).find(|(choice, _)| *choice == letter);
            return chosen.map_or(Pressed::Nothing, |(_, option)| Pressed::Do(request(what, option, status)));
        }
        let nodes = || status.cluster.nodes.iter().map(|node| node.id.clone()).collect();
        match letter {
            'q' => Pressed::Do(Request::Quit),
            'h' => Pressed::Do(Request::Heal),
            's' => Pressed::Do(Request::Status),
            '?' => Pressed::Help,
            'k' | 'p' | 'r' => {
                self.choosing = Some((letter, nodes()));
                Pressed::Nothing
            }
            'c' | 'j' => {
                self.choosing = Some((letter, regions.iter().map(|region| (*region).to_owned()).collect()));
                Pressed::Nothing
            }
            _ => Pressed::Nothing,
        }
    }
}

fn request(letter: char, which: String, status: &Status) -> Request {
    match letter {
        'k' => Request::Kill { node: which },
        'p' if status.paused.contains(&which) => Request::Resume { node: which },
        'p' => Request::Pause { node: which },
        'r' => Request::Restart { node: which },
        'c' => Request::Cut { region: which },
        _ => Request::Join { region: which },
    }
}

#[cfg(test)]
mod tests {
    use ratatui::backend::TestBackend;

    use super::*;
    use crate::demo::outcome::Seen;
    use crate::top::{NodeView, View};

    fn status() -> Status {
        let node = |id: &str, state: &str, seen_by| NodeView {
            id: id.into(),
            region: "eu".into(),
            state: state.into(),
            seen_by,
            announces_per_second: Some(49.6),
            peers: Some(6000),
            held: Some(256),
            ..NodeView::default()
        };
        let nodes = vec![node("eu-1", "up", [5, 5]), node("eu-2", "down", [4, 5])];
        Status {
            pid: 1,
            announce_urls: Vec::new(),
            ops_urls: Vec::new(),
            cut: vec!["us".into()],
            stopped: vec!["eu-2".into()],
            paused: vec!["ap-1".into()],
            clients: Seen { seconds: 12.0, answers: 3600, errors: 0, resent: 2, slowest_seconds: 0.0312 },
            cluster: View { nodes, ..View::default() },
        }
    }

    #[test]
    fn the_table_shows_nodes_clients_and_keys() {
        let mut terminal = Terminal::new(TestBackend::new(80, 7)).unwrap();
        terminal.draw(|frame| draw(frame, &status(), HELP)).unwrap();
        let buffer = terminal.backend().to_string();
        for part in [
            "NODE     REGION STATE            ANNOUNCES/S PEERS    HELD",
            "eu-1     eu     up               50          6000     256",
            "eu-2     eu     down 4/5",
            "Clients in 12 s: 3600 answers, 0 errors, 2 sent again, slowest reply 31 ms",
            "cut off: us  stopped: eu-2  paused: ap-1",
            "k kill  p pause",
        ] {
            assert!(buffer.contains(part), "{part} is not in\n{buffer}");
        }
    }

    #[test]
    fn letters_choose_what_to_do_and_with_which() {
        let (mut keys, status, regions) = (Keys::default(), status(), ["eu", "us"]);
        let press = |keys: &mut Keys, letter| keys.press(KeyCode::Char(letter), &status, &regions);
        assert_eq!(press(&mut keys, 'k'), Pressed::Nothing);
        assert_eq!(keys.line(), "kill: 1 eu-1  2 eu-2  Esc nothing");
        assert_eq!(press(&mut keys, '2'), Pressed::Do(Request::Kill { node: "eu-2".into() }));
        assert_eq!((press(&mut keys, 'c'), press(&mut keys, '9')), (Pressed::Nothing, Pressed::Nothing));
        assert_eq!(keys.line(), HELP, "a wrong choice is none");
        assert_eq!(
            (press(&mut keys, 'j'), press(&mut keys, '2')),
            (Pressed::Nothing, Pressed::Do(Request::Join { region: "us".into() }))
        );
        press(&mut keys, 'p');
        keys.press(KeyCode::Esc, &status, &regions);
        assert_eq!(press(&mut keys, 'q'), Pressed::Do(Request::Quit));
    }
}
