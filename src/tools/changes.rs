//! Text for recent changes, shared by `status` and `lookup`.

use tidings_api::{MergedChange, RecentChange};

const MAX_LINES: usize = 5;
/// Further nodes are only counted.
const MAX_NAMED_NODES: usize = 4;

/// Lists the first few changes after a blank line and a heading; empty if there are none.
pub fn list(changes: &[MergedChange]) -> String {
    if changes.is_empty() {
        return String::new();
    }
    let mut out = String::from("\nChanged in the last hour:\n");
    for merged in changes.iter().take(MAX_LINES) {
        let RecentChange { name, description, age_seconds } = &merged.change;
        out += &format!("  {name}: {description}, on {}, {} ago\n", nodes(merged), age(*age_seconds));
    }
    if changes.len() > MAX_LINES {
        out += &format!("  and {} more, listed by /api/v1/nodes\n", changes.len() - MAX_LINES);
    }
    out
}

fn nodes(merged: &MergedChange) -> String {
    match merged.nodes.len() {
        2.. if merged.on_all_nodes => "all nodes".into(),
        ..=MAX_NAMED_NODES => merged.nodes.join(", "),
        count => format!("{count} nodes"),
    }
}

fn age(seconds: u64) -> String {
    if seconds < 60 { format!("{seconds} s") } else { format!("{} min", seconds / 60) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_is_short() {
        let change = RecentChange { name: "a.b".into(), description: "50 to 2".into(), age_seconds: 61 };
        let merged = MergedChange { change, nodes: vec!["eu-1".into(), "eu-2".into()], on_all_nodes: true };
        let many = vec![merged; 7];
        assert_eq!(list(&[]), "");
        assert_eq!(list(&many[..1]), "\nChanged in the last hour:\n  a.b: 50 to 2, on all nodes, 1 min ago\n");
        assert_eq!(list(&many).matches("a.b").count(), MAX_LINES);
        assert!(list(&many).contains("and 2 more"));
    }
}
