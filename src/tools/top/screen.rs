//! The interactive screen and its key bindings.

use ratatui::Frame;
use ratatui::crossterm::event::KeyCode;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Modifier, Style};
use ratatui::text::Line;
use ratatui::widgets::{Paragraph, Row, Table, TableState};

use super::table::{HEADER, cells, conditions, fit_columns, handoffs, millis, or_dash, regions, unreachable};
use super::view::{NodeView, Order, View};

const MAX_CONDITION_LINES: usize = 6;
const MAX_HANDOFF_LINES: usize = 4;
const BOLD: Style = Style::new().add_modifier(Modifier::BOLD);
const DIM: Style = Style::new().add_modifier(Modifier::DIM);

#[derive(Debug, Default)]
pub struct Screen {
    pub view: View,
    pub order: Order,
    pub filter: String,
    /// Whether key presses edit the filter.
    typing: bool,
    /// A node id rather than a row index, so that the selection survives reordering.
    selected: Option<String>,
    details: bool,
}

impl Screen {
    pub fn new(order: Order, filter: String) -> Self {
        Self { order, filter, ..Self::default() }
    }

    /// Handles a key press. Returns `false` to quit.
    pub(super) fn press(&mut self, key: KeyCode) -> bool {
        if self.typing {
            self.type_key(key);
            return true;
        }
        match key {
            KeyCode::Char('q') => return false,
            KeyCode::Char('/' | 'f') => self.typing = true,
            KeyCode::Up | KeyCode::Char('k') => self.select(-1),
            KeyCode::Down | KeyCode::Char('j') => self.select(1),
            KeyCode::Enter => {
                self.select(0);
                self.details = !self.details && self.selected.is_some();
            }
            KeyCode::Esc if self.details => self.details = false,
            KeyCode::Esc => self.filter.clear(),
            KeyCode::Char(letter) => self.order = Order::from_key(letter).unwrap_or(self.order),
            _ => {}
        }
        true
    }

    fn type_key(&mut self, key: KeyCode) {
        match key {
            KeyCode::Char(letter) => self.filter.push(letter),
            KeyCode::Backspace => _ = self.filter.pop(),
            KeyCode::Esc => {
                self.filter.clear();
                self.typing = false;
            }
            KeyCode::Enter => self.typing = false,
            _ => {}
        }
    }

    fn select(&mut self, by: isize) {
        let rows = self.order.rows(&self.view, &self.filter);
        let at = self.position(&rows).map_or(0, |at| at.saturating_add_signed(by).min(rows.len().saturating_sub(1)));
        self.selected = rows.get(at).map(|node| node.id.clone());
    }

    fn position(&self, rows: &[&NodeView]) -> Option<usize> {
        let selected = self.selected.as_ref()?;
        rows.iter().position(|node| node.id == *selected)
    }

    pub(super) fn draw(&self, frame: &mut Frame<'_>) {
        let regions = regions(&self.view);
        let warnings = conditions(&self.view).take(MAX_CONDITION_LINES).chain(unreachable(&self.view));
        let lines_below: Vec<String> = warnings.chain(handoffs(&self.view).take(MAX_HANDOFF_LINES)).collect();
        let heights = [regions.len() as u16 + 1, 0, lines_below.len() as u16, 2];
        let [top, main, below, keys] = Layout::vertical([
            Constraint::Length(heights[0]),
            Constraint::Min(3),
            Constraint::Length(heights[2]),
            Constraint::Length(heights[3]),
        ])
        .areas::<4>(frame.area());
        frame.render_widget(Paragraph::new(lines(regions)), top);
        let selected = self.view.nodes.iter().find(|node| Some(&node.id) == self.selected.as_ref());
        match selected.filter(|_| self.details) {
            Some(node) => frame.render_widget(Paragraph::new(lines(details(&self.view, node))), main),
            None => self.draw_table(frame, main),
        }
        frame.render_widget(Paragraph::new(lines(lines_below)), below);
        frame.render_widget(Paragraph::new(self.keys()).style(DIM), keys);
    }

    fn draw_table(&self, frame: &mut Frame<'_>, area: Rect) {
        let nodes = self.order.rows(&self.view, &self.filter);
        let rows: Vec<_> = nodes.iter().map(|node| cells(&self.view, node)).collect();
        let columns = fit_columns(&rows, area.width.into());
        let row = |(node, cells): (&&NodeView, &[String; 12])| {
            let style = if node.is_up() { Style::new() } else { BOLD };
            Row::new(columns.iter().map(|(column, _)| cells[*column].clone())).style(style)
        };
        let widths = columns.iter().map(|(_, width)| Constraint::Length(*width as u16));
        let table = Table::new(nodes.iter().zip(&rows).map(row), widths)
            .header(Row::new(columns.iter().map(|(column, _)| HEADER[*column])).style(BOLD))
            .row_highlight_style(Style::new().add_modifier(Modifier::REVERSED));
        let mut state = TableState::default().with_selected(self.position(&nodes));
        frame.render_stateful_widget(table, area, &mut state);
    }

    fn keys(&self) -> String {
        if self.typing {
            return format!("filter: {}_  (Enter to apply, Esc to clear)", self.filter);
        }
        let filter = if self.filter.is_empty() { String::new() } else { format!("  only {:?}", self.filter) };
        format!(
            "sort: n node s state a announces l p99 e errors p peers h held (now {})\n\
             / filter  ↑↓ Enter details  q quit{filter}",
            self.order.key()
        )
    }
}

fn lines(texts: Vec<String>) -> Vec<Line<'static>> {
    texts.into_iter().map(Line::from).collect()
}

fn details(view: &View, node: &NodeView) -> Vec<String> {
    let [agree, observers] = node.seen_by;
    let number = |value: Option<u64>| or_dash(value.map(|value| value.to_string()));
    let rate = |value: Option<f64>| or_dash(value.map(|value| format!("{value:.1}/s")));
    let mut lines = vec![
        match observers {
            0 => format!("{} in {}: {}", node.id, node.region, node.state),
            _ => format!("{} in {}: {} (observers: {agree} of {observers})", node.id, node.region, node.state),
        },
        format!("admin       {}", or_dash(node.admin.clone())),
        format!("version     {}", or_dash(node.version.clone())),
        format!("uptime      {}", or_dash(node.uptime_seconds.map(|seconds| format!("{seconds} s")))),
        format!("memory      {}", or_dash(node.memory_bytes.map(|bytes| indicatif::HumanBytes(bytes).to_string()))),
        format!("announces   {}", rate(node.announces_per_second)),
        format!("p50, p99    {}, {}", or_dash(node.p50_millis.map(millis)), or_dash(node.p99_millis.map(millis))),
        format!("errors      {}", rate(node.errors_per_second)),
        format!("stale       {}", rate(node.stale_per_second)),
        format!("replies     {} unreplicated", number(node.unreplicated_replies)),
        format!("swarms      {}", number(node.swarms)),
        format!("peers       {}", number(node.peers)),
        format!(
            "partitions  {} owned, {} held, {} assigned; {} under-replicated in the region",
            number(node.owned),
            number(node.held),
            number(node.assigned),
            number(node.under_replicated)
        ),
    ];
    let arriving = view.handoffs.iter().filter(|handoff| handoff.to == node.id);
    lines.extend(
        arriving.map(|it| {
            format!("            partition {} from {} for {:.1} s", it.partition, it.from, it.elapsed_seconds)
        }),
    );
    lines
}

#[cfg(test)]
mod tests {
    use ratatui::Terminal;
    use ratatui::backend::TestBackend;
    use tidings_api::{Condition, Handoff, Severity};

    use super::*;
    use crate::top::view::UnreachableNode;

    fn screen() -> Screen {
        let node = |id: &str, region: &str, announces: f64, p99: f64| NodeView {
            id: id.into(),
            region: region.into(),
            state: "up".into(),
            seen_by: [2, 2],
            admin: Some(format!("{id}:7070")),
            announces_per_second: Some(announces),
            p50_millis: Some(0.31),
            p99_millis: Some(p99),
            errors_per_second: Some(0.0),
            swarms: Some(1500),
            peers: Some(6000),
            owned: Some(128),
            held: Some(255),
            assigned: Some(256),
            under_replicated: Some(1),
            ..NodeView::default()
        };
        let silent = NodeView {
            id: "us-1".into(),
            region: "us".into(),
            state: "down".into(),
            seen_by: [1, 2],
            ..NodeView::default()
        };
        let handoff = Handoff { partition: 7, from: "eu-1".into(), to: "eu-2".into(), elapsed_seconds: 1.25 };
        let view = View {
            nodes: vec![node("eu-1", "eu", 100.0, 12.0), node("eu-2", "eu", 250.0, 3.0), silent],
            handoffs: vec![handoff],
            unreachable: vec![UnreachableNode {
                admin: "127.0.2.1:7070".into(),
                reason: "timed out after 1s".into(),
                is_usage_error: false,
            }],
            conditions: vec![Condition {
                name: "store_full".into(),
                severity: Severity::Error,
                subject: "eu-2".into(),
                cause: "it has reached limits.max_peers".into(),
                runbook: String::new(),
                reported_by: "eu-2".into(),
                unready: false,
                caused_by: None,
            }],
        };
        Screen { view, ..Screen::default() }
    }

    fn render(screen: &Screen) -> String {
        let mut terminal = Terminal::new(TestBackend::new(130, 24)).unwrap();
        terminal.draw(|frame| screen.draw(frame)).unwrap();
        terminal.backend().to_string()
    }

    /// Returns the node ids in display order.
    fn order(screen: &Screen) -> Vec<String> {
        let text = render(screen);
        let first = |line: &str| line.trim_start_matches('"').split(' ').next().map(str::to_owned);
        let nodes = text.lines().filter_map(first).filter(|word| word.contains('-') && word.len() == 4);
        nodes.collect()
    }

    #[test]
    fn shows_nodes_regions_and_handoffs() {
        let text = render(&screen());
        for part in [
            "eu: 2/2 up, 350 announces/s, 0.0 errors/s, under-replicated partitions: 1",
            "us: 0/1 up",
            "NODE  REGION  STATE",
            "eu-2  eu      up        250          0.3 ms  3.0 ms",
            "255/256",
            "us-1  us      down 1/2  -",
            "partition 7 from eu-1 to eu-2 for 1.2 s",
            "cannot query 127.0.2.1:7070",
            "error: store_full (eu-2): it has reached limits.max_peers",
            "q quit",
        ] {
            assert!(text.contains(part), "{part} is not in\n{text}");
        }
    }

    #[test]
    fn keys_sort_filter_and_show_details() {
        let mut screen = screen();
        assert_eq!(order(&screen), ["eu-1", "eu-2", "us-1"]);
        assert!(screen.press(KeyCode::Char('a')));
        assert_eq!(order(&screen), ["eu-2", "eu-1", "us-1"], "by announces");
        screen.press(KeyCode::Char('s'));
        assert_eq!(order(&screen), ["us-1", "eu-1", "eu-2"], "down nodes first");

        for key in "/us".chars() {
            screen.press(KeyCode::Char(key));
        }
        assert!(render(&screen).contains("filter: us_"));
        screen.press(KeyCode::Enter);
        assert_eq!(order(&screen), ["us-1"]);
        screen.press(KeyCode::Esc);
        assert_eq!(order(&screen).len(), 3);

        screen.press(KeyCode::Char('n'));
        for key in [KeyCode::Down, KeyCode::Down, KeyCode::Enter] {
            screen.press(key);
        }
        let text = render(&screen);
        assert!(text.contains("eu-2 in eu: up (observers: 2 of 2)"), "{text}");
        assert!(text.contains("128 owned, 255 held, 256 assigned"), "{text}");
        assert!(text.contains("partition 7 from eu-1 for 1.2 s"), "{text}");
        screen.press(KeyCode::Esc);
        assert_eq!(order(&screen).len(), 3);
        assert!(!screen.press(KeyCode::Char('q')));
    }

    #[test]
    fn fits_80_columns_without_truncating() {
        let mut screen = screen();
        (screen.view.nodes[0].id, screen.view.nodes[0].peers) = ("tracker-eu-1".into(), Some(30_000_000));
        let mut terminal = Terminal::new(TestBackend::new(80, 24)).unwrap();
        terminal.draw(|frame| screen.draw(frame)).unwrap();
        let text = terminal.backend().to_string();
        for part in ["tracker-eu-1", "30000000", "255/256", "12 ms", "h held (now", "q quit"] {
            assert!(text.contains(part), "{part} is not in\n{text}");
        }
    }

    #[test]
    fn draws_in_tiny_terminals() {
        for (width, height) in [(1, 1), (20, 3), (39, 10)] {
            let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
            terminal.draw(|frame| screen().draw(frame)).unwrap();
        }
    }
}
