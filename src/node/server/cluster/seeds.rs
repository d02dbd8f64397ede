//! Members that a node remembers as additional seeds.
//!
//! `cluster.seeds` may be empty, list only nodes that are gone, or have names that cannot be resolved. A node that
//! restarts with its disk finds its cluster regardless.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tidings_cluster::Membership;
use tidings_common::files;
use tidings_config::Settings;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

const MAX_SEEDS: usize = 16;
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the file with one address per line, or `None` without a data directory.
pub(super) fn file(settings: &Settings) -> Option<PathBuf> {
    Some(settings.node.data_dir.path()?.join("seeds"))
}

/// The file is only a hint, so a missing or damaged one counts as empty.
pub(super) fn read(settings: &Settings) -> Vec<SocketAddr> {
    let text = file(settings).and_then(|file| fs::read_to_string(file).ok()).unwrap_or_default();
    text.lines().filter_map(|line| line.parse().ok()).take(MAX_SEEDS).collect()
}

/// Rewrites `file` whenever a new member appears. Members that are down stay until new ones displace them.
pub(super) async fn remember(file: PathBuf, settings: Arc<Settings>, membership: Arc<Membership>) {
    let mut known = read(&settings);
    loop {
        let mut live = membership.member_addrs();
        live.truncate(MAX_SEEDS);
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
