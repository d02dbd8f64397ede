//! Gossip convergence and rebalancing with up to 99 nodes, in one process on virtual time. Prints Markdown tables that
//! are machine-independent except for CPU time.
//!
//! ```console
//! $ cargo bench --bench scale               # all sizes; five minutes
//! $ cargo bench --bench scale -- gossip 30  # one table, 30 nodes
//! ```

#![expect(clippy::disallowed_methods, reason = "benchmarks measure real time")]

mod gossip;
mod rebalancing;

/// Total nodes across three regions, and partitions.
const SIZES: [(usize, u16); 4] = [(12, 256), (30, 1024), (60, 1024), (99, 1024)];

fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let chosen: Vec<usize> = arguments.iter().filter_map(|argument| argument.parse().ok()).collect();
    let wanted = |table: &str| {
        let named = |name: &str| arguments.iter().any(|argument| argument == name);
        named(table) || !named("gossip") && !named("rebalancing")
    };
    let sizes = || SIZES.into_iter().filter(|(nodes, _)| chosen.is_empty() || chosen.contains(nodes));
    if wanted("gossip") {
        println!("{}", gossip::TABLE_HEADER);
        for (nodes, partitions) in sizes() {
            println!("{}", gossip::row(nodes, partitions));
        }
    }
    if wanted("rebalancing") {
        println!("{}", rebalancing::TABLE_HEADER);
        for (nodes, partitions) in sizes() {
            println!("{}", rebalancing::rows(nodes, partitions));
        }
    }
}
