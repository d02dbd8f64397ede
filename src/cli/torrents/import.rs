//! `tidings torrents --import-downloads`: takes over the download counts of a former tracker.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{anyhow, bail};
use tidings_api::{MAX_TORRENTS, TorrentState, TorrentsQuery};
use tidings_protocol::InfoHash;
use tidings_tools::failure::Failure;
use tidings_tools::output::{Reader, counted, print, warn};
use tidings_tracker::access::grammar::{CountGrammar, ListError, read_list};

use super::read_pages;
use crate::admin::AdminArgs;

/// Maximum number of skipped hashes that the warning names.
const MAX_NAMED: usize = 5;

/// Returns the counts of a file that the node will accept, in the order of their hashes. It prints those that are lower
/// than the node's, and changes nothing.
pub(super) fn prepare(node: &AdminArgs, path: &Path) -> Result<Vec<(InfoHash, u32)>, Failure> {
    let mut unmatched = read_counts(path).map_err(Failure::Settings)?;
    let mut counts = Vec::new();
    let mut lowered = String::new();
    read_pages(node, TorrentsQuery::default(), usize::MAX, |page| {
        // A denied torrent takes a count only if it has one.
        for torrent in page.torrents.iter().filter(|it| it.state != TorrentState::Denied || it.total_downloads > 0) {
            let hashes = [&torrent.info_hash].into_iter().chain(&torrent.hybrid_info_hash);
            let hashes: Vec<InfoHash> = hashes.filter_map(|hash| hash.parse().ok()).collect();
            // A former tracker has a count for each hash of a hybrid torrent, and many clients are in both.
            let Some(count) = hashes.iter().filter_map(|hash| unmatched.remove(hash)).max() else { continue };
            if count < torrent.total_downloads {
                lowered += &format!("Lowering {} from {} to {count}.\n", torrent.info_hash, torrent.total_downloads);
            }
            counts.push((hashes[0], count));
        }
        Ok(if unmatched.is_empty() { Reader::Gone } else { Reader::Open })
    })?;
    if counts.is_empty() {
        return Err(Failure::Settings(anyhow!(
            "no torrent of {} is listed; list them first, with `tidings acl import allowed-torrents`",
            path.display()
        )));
    }
    if !unmatched.is_empty() {
        let named: Vec<_> = unmatched.keys().take(MAX_NAMED).map(ToString::to_string).collect();
        let more = if unmatched.len() > MAX_NAMED { ", …" } else { "" };
        let skipped = counted(unmatched.len(), "torrent that is", "torrents that are");
        warn(format!("skipped {skipped} not listed: {}{more}", named.join(", ")));
    }
    print(&lowered)?;
    counts.sort_unstable();
    Ok(counts)
}

fn read_counts(path: &Path) -> anyhow::Result<BTreeMap<InfoHash, u32>> {
    let list = read_list::<CountGrammar>(path, "the file", MAX_TORRENTS)?;
    if !list.ambiguous.is_empty() {
        bail!(ListError::Lines(list.ambiguous));
    }
    if list.entries.is_empty() {
        bail!("{} has no counts", path.display());
    }
    if let Some([(hash, first), (_, second)]) = list.entries.array_windows().find(|[a, b]| a.0 == b.0) {
        bail!("{} gives {hash} two counts, {first} and {second}", path.display());
    }
    for warning in list.warnings {
        warn(warning);
    }
    Ok(list.entries.into_iter().collect())
}
