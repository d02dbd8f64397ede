//! Members that a node remembers as additional seeds.
//!
//! `cluster.seeds` lists only the nodes that were up when this one joined, and is empty on the first node. Without
//! these, a restart could depend on the issuer.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tidings_api::MemberState;
use tidings_common::files;
use tidings_config::Settings;
use tidings_tracker::partition::SharedStatus;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

const MAX_SEEDS: usize = 16;
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the file with one address per line, or `None` unless the node's cluster uses join tokens.
pub(super) fn file(settings: &Settings) -> Option<PathBuf> {
    let uses_tokens = settings.cluster.issuer.is_some() || settings.cluster.join_listen.is_some();
    Some(settings.node.data_dir.as_ref().filter(|_| uses_tokens)?.join("seeds"))
}

/// The file is only a hint, so a missing or damaged one counts as empty.
fn read(settings: &Settings) -> Vec<SocketAddr> {
    let text = file(settings).and_then(|file| fs::read_to_string(file).ok()).unwrap_or_default();
    text.lines().filter_map(|line| line.parse().ok()).take(MAX_SEEDS).collect()
}

/// Adds the remembered members to `cluster.seeds`.
pub(crate) fn add_remembered_seeds(settings: &mut Settings) {
    for seed in read(settings).iter().map(SocketAddr::to_string) {
        if !settings.cluster.seeds.contains(&seed) {
            settings.cluster.seeds.push(seed);
        }
    }
}

/// Returns the gossip addresses of live members, starting with this node. All are assumed to use its port.
pub(super) fn live_members(settings: &Settings, status: &SharedStatus) -> Vec<SocketAddr> {
    let cluster = &settings.cluster;
    let listen_port = cluster.gossip_listen.map_or(0, |addr| addr.port());
    let port = if cluster.advertise_gossip_port == 0 { listen_port } else { cluster.advertise_gossip_port };
    let status = status.now.load();
    let (own, mut others): (Vec<_>, Vec<_>) = status.members.iter().partition(|member| member.id == settings.node.id);
    others.retain(|member| member.state == MemberState::Up);
    let addrs = own.into_iter().chain(others).filter_map(|member| member.address.parse::<SocketAddr>().ok());
    addrs.map(|addr| SocketAddr::new(addr.ip(), port)).take(MAX_SEEDS).collect()
}

/// Rewrites `file` whenever a new member appears. Members that are down stay until new ones displace them.
pub(super) async fn remember(file: PathBuf, settings: Arc<Settings>, status: Arc<SharedStatus>) {
    let mut known = read(&settings);
    loop {
        let live: Vec<_> = live_members(&settings, &status).into_iter().skip(1).collect();
        if live.iter().any(|addr| !known.contains(addr)) {
            known.retain(|addr| !live.contains(addr));
            known = live.into_iter().chain(known).take(MAX_SEEDS).collect();
            let file = file.clone();
            let text = known.iter().map(|addr| format!("{addr}\n")).collect::<String>();
            if let Ok(Err(error)) = spawn_blocking(move || files::replace(&file, text.as_bytes())).await {
                tracing::warn!(event = "seeds_write_failed", "cannot save the members' addresses: {error}");
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}
