#!/usr/bin/env bash
# chitchat 0.13.0 never forgets a dead generation while nodes restart in turn, whatever `dead_node_grace_period` is.
#
# Behaviour: a digest lists dead nodes for half of the grace period, but not when they died. A node that has just started
# learns them from a digest and starts their grace period again. If some node restarts within every half period, all
# generations therefore stay in every digest, and gossip grows with each restart. If only one node restarts, the other
# remembers what it has deleted, and the number stays bounded.
#
# Output seen, for two nodes, a grace period of 60 s and a restart every 10 s for 10 minutes:
#   always the same node: 6 dead generations
#   both in turn: 59 dead generations
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
mkdir src
cat >Cargo.toml <<'END'
[package]
name = "example"
edition = "2024"

[dependencies]
chitchat = "=0.13.0"
tokio = { version = "1", features = ["macros", "rt", "test-util"] }

[profile.dev]
debug = false
END
cat >src/main.rs <<'END'
use std::net::SocketAddr;
use std::time::Duration;

use chitchat::transport::ChannelTransport;
use chitchat::{ChitchatConfig, ChitchatHandle, ChitchatId, FailureDetectorConfig, ProtocolVersion, spawn_chitchat};

async fn start(node: usize, generation: u64, network: &ChannelTransport) -> ChitchatHandle {
    let addr = |node: usize| SocketAddr::from(([192, 0, 2, node as u8], 7000));
    let grace = Duration::from_secs(60);
    let config = ChitchatConfig {
        chitchat_id: ChitchatId::new(format!("n{node}"), generation, addr(node)),
        cluster_id: "example".into(),
        gossip_interval: Duration::from_millis(500),
        listen_addr: addr(node),
        seed_nodes: vec![addr(1 - node).to_string()],
        failure_detector_config: FailureDetectorConfig {
            initial_interval: Duration::from_millis(500),
            dead_node_grace_period: grace,
            ..Default::default()
        },
        marked_for_deletion_grace_period: grace,
        catchup_callback: None,
        extra_liveness_predicate: None,
        protocol_version: ProtocolVersion::V1,
    };
    spawn_chitchat(config, Vec::new(), network).await.unwrap()
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn main() {
    for (name, restarting) in [("always the same node", 1), ("both in turn", 2)] {
        let network = ChannelTransport::with_mtu(65_507);
        let mut nodes = [Some(start(0, 0, &network).await), Some(start(1, 0, &network).await)];
        for generation in 1..=60 {
            let node = generation as usize % restarting;
            nodes[node].take().unwrap().shutdown().await.unwrap();
            nodes[node] = Some(start(node, generation, &network).await);
            tokio::time::sleep(Duration::from_secs(10)).await;
        }
        let dead = nodes[1].as_ref().unwrap().with_chitchat(|it| it.dead_nodes().count()).await;
        println!("{name}: {dead} dead generations");
    }
}
END
output=$(cargo run --quiet)
echo "$output"
[[ $output =~ node:\ [0-9]\ dead.*turn:\ (59|60)\ dead ]]
