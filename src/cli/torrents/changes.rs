//! Sends the details and the download counts of torrents to a node.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, anyhow, bail};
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
            done => Failure::Unfinished(anyhow!("{failure}; the {done} lowest info hashes were saved")),
        })?;
    }
    Ok(())
}

/// Reads lines of an info hash and a count. The first may be a title, and `#` starts a comment.
pub(super) fn read_counts(path: &Path) -> anyhow::Result<Vec<(InfoHash, u32)>> {
    let text = tidings_common::text::read(path).with_context(|| format!("cannot read {}", path.display()))?;
    parse_counts(&String::from_utf8_lossy(&text)).map_err(|error| anyhow!("{}: {error}", path.display()))
}

fn parse_counts(text: &str) -> anyhow::Result<Vec<(InfoHash, u32)>> {
    let mut counts = BTreeMap::new();
    for (number, line) in (1..).zip(text.lines()) {
        let cells = line.split('#').next().unwrap_or_default().split([',', ';', ':', ' ', '\t', '"']);
        let cells: Vec<&str> = cells.filter(|cell| !cell.is_empty()).collect();
        let row = match cells[..] {
            [] => continue,
            [hash, count] => Torrent::parse(hash).zip(count.parse::<u32>().ok()),
            _ => None,
        };
        match row {
            Some((Torrent { info_hash, .. }, count)) if *counts.entry(info_hash).or_insert(count) != count => {
                bail!("line {number} gives {info_hash} a second count")
            }
            None if number > 1 || line.contains(|it: char| it.is_ascii_digit()) => {
                bail!("line {number} is not an info hash and a count")
            }
            _ => {}
        }
    }
    if counts.is_empty() {
        bail!("the file has no counts");
    }
    Ok(counts.into_iter().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_exactly_a_hash_and_a_count() {
        let [a, b] = ["0a", "0b"].map(|digits| digits.repeat(20));
        let counts = parse_counts(&format!("hash,downloads\r\n\"{a}\";7\r\n\r\n{b}\t0 # none yet\r\n")).unwrap();
        assert_eq!(counts, [(InfoHash([10; 20]), 7), (InfoHash([11; 20]), 0)]);
        for text in [format!("{a},\"1,200\""), format!("{a} -1"), format!("{a} 1\n{a} 2"), a, String::new()] {
            assert!(parse_counts(&text).is_err(), "{text}");
        }
    }
}
