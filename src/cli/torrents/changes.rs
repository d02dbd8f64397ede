//! Sends the details and the download counts of torrents to a node.

use anyhow::anyhow;
use indicatif::ProgressIterator;
use tidings_api::{MAX_NAME_BYTES, TorrentChange, TorrentChanges, TorrentsResponse};
use tidings_protocol::{InfoHash, Torrent};
use tidings_tools::failure::Failure;

use super::TIMEOUT;
use crate::admin::{AdminArgs, Note};

/// So many fit into a request, even if JSON has to escape all characters of their names.
const BATCH_LEN: usize = 1000;

/// Stores what the files or links of `torrents` say.
pub(crate) fn describe(node: &AdminArgs, torrents: &[Torrent], note: &Note) -> Result<(), Failure> {
    let change = |torrent: &Torrent| TorrentChange {
        info_hash: torrent.info_hash.to_string(),
        hybrid_info_hash: torrent.hybrid_info_hash.map(|hash| hash.to_string()),
        name: torrent.name.as_ref().map(|name| name[..name.floor_char_boundary(MAX_NAME_BYTES)].to_owned()),
        size: torrent.size,
        from_file: torrent.is_from_file(),
        has_web_seed: torrent.has_web_seed,
        downloads: None,
        date: None,
    };
    let mut described: Vec<_> = torrents.iter().filter(|torrent| torrent.has_details()).collect();
    // For each batch, the node copies the parts of its table that change. In any other order, that would be all of them.
    described.sort_by_key(|torrent| torrent.info_hash);
    send(node, &described.into_iter().map(change).collect::<Vec<_>>(), note)
}

pub(super) fn set_counts(
    node: &AdminArgs,
    counts: &[(InfoHash, u32)],
    day: Option<&str>,
    note: &Note,
) -> Result<(), Failure> {
    let change = |(hash, count): &(InfoHash, u32)| TorrentChange {
        info_hash: hash.to_string(),
        downloads: Some(*count),
        date: day.map(str::to_owned),
        ..TorrentChange::default()
    };
    send(node, &counts.iter().map(change).collect::<Vec<_>>(), note)
}

fn send(node: &AdminArgs, changes: &[TorrentChange], note: &Note) -> Result<(), Failure> {
    // The progress bar is drawn only on a terminal.
    for (number, batch) in changes.chunks(BATCH_LEN).progress().enumerate() {
        let request = TorrentChanges { torrents: batch.to_vec(), author: note.by.clone(), reason: note.reason.clone() };
        let sent = node.call(async |client| {
            client.clone().with_timeout(TIMEOUT).post::<TorrentsResponse>("/api/v1/torrents", &request).await
        });
        sent.map_err(|failure| match number * BATCH_LEN {
            0 => failure,
            done => Failure::Unfinished(anyhow!(
                "saved the first {done} of {} torrents; run the command again for the rest: {failure}",
                changes.len()
            )),
        })?;
    }
    Ok(())
}
