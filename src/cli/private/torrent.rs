//! `tidings private torrent`: the torrents that a private tracker serves, given as info hashes or files (BEP 3, BEP 52).

use std::path::PathBuf;

use anyhow::anyhow;
use clap::Subcommand;
use tidings_api::{MAX_PRIVATE_BATCH, TorrentInfo, TorrentPage, TorrentSpec};
use tidings_protocol::Torrent;
use tidings_tools::failure::Failure;
use tidings_tools::output::{columns, counted};

use super::{Common, FactorArgs, factors, read_lines};
use crate::admin::Note;

#[derive(Debug, Subcommand)]
#[command(after_help = "\
Requires private.enabled and the API token (admin.token_file). If a member that is up does not confirm a change, the
exit code is 3.

Examples:
  tidings private torrent add release.torrent
  tidings private torrent add release.torrent --download-factor 0    make it freeleech
  tidings private torrent remove release.torrent")]
pub(super) enum Action {
    /// Register torrents, or change their factors
    Add {
        /// Private torrent files (BEP 27) or info hashes. Give a hybrid torrent as a file, so that both of its hashes are
        /// registered
        #[arg(required = true, value_name = "TORRENT")]
        torrents: Vec<String>,
        /// The site's ID for a single torrent [default: derived from the info hash]
        #[arg(long)]
        id: Option<u64>,
        #[command(flatten)]
        factors: FactorArgs,
    },
    /// List the registered info hashes
    List,
    /// Unregister a torrent. The totals of its users are kept
    Remove {
        /// Torrent file or info hash
        torrent: String,
    },
    /// Register torrents from a file with one JSON object per line
    ///
    /// Each object has the field info_hash, and optionally hybrid_info_hash, id, upload_factor and download_factor. A
    /// removed torrent is refused, unless its record has "reinstate": true. Torrents are saved and shown in the order of
    /// their info hashes.
    Import {
        /// The file, or - for standard input
        file: PathBuf,
    },
}

/// Resolves an info hash, a magnet link or the path of a torrent file that is to be registered.
fn resolve(torrent: &str) -> Result<Torrent, Failure> {
    let resolved @ Torrent { info_hash, hybrid_info_hash, is_private, .. } = Torrent::resolve(torrent)?;
    if is_private == Some(false) {
        return Err(Failure::Settings(anyhow!(
            "{torrent} lacks the private flag, so clients would share its peers with strangers by DHT and PEX. Make it \
             again as a private torrent or, if that is intended, give its info hash: {}",
            [Some(info_hash), hybrid_info_hash].iter().flatten().map(ToString::to_string).collect::<Vec<_>>().join(" ")
        )));
    }
    Ok(resolved)
}

impl Action {
    pub(super) fn run(self, common: Common) -> Result<(), Failure> {
        let mut saved = Vec::<TorrentInfo>::new();
        let summary = |verb: &str, rows: usize| format!("{verb} {}.\n", counted(rows, "info hash", "info hashes"));
        match self {
            Self::Add { torrents, id: Some(_), .. } if torrents.len() > 1 => {
                Err(Failure::Settings(anyhow!("--id applies to a single torrent")))
            }
            Self::Add { torrents, id, factors: FactorArgs { upload_factor, download_factor } } => {
                let torrents = torrents.iter().map(|torrent| resolve(torrent)).collect::<Result<Vec<_>, _>>()?;
                let spec = |torrent: &Torrent| TorrentSpec {
                    info_hash: torrent.info_hash.to_string(),
                    hybrid_info_hash: torrent.hybrid_info_hash.map(|hash| hash.to_string()),
                    id,
                    upload_factor,
                    download_factor,
                    reinstate: true,
                };
                common.post_all("torrents", &torrents.iter().map(spec).collect::<Vec<_>>(), &mut saved)?;
                let note = Note { by: "operator".into(), reason: "registered".into() };
                crate::torrents::describe(&common.node, &torrents, &note)?;
                common.show(&saved, |saved| table(saved))
            }
            Self::List => {
                let torrents =
                    common.get_all("torrents", MAX_PRIVATE_BATCH, |page: TorrentPage| (page.torrents, page.next))?;
                common.show(&torrents, |torrents| table(torrents))
            }
            Self::Remove { torrent } => {
                saved = common.delete(&format!("torrents/{}", Torrent::resolve(&torrent)?.info_hash))?;
                common.show(&saved, |removed| summary("Removed", removed.len()))
            }
            Self::Import { file } => {
                let key = |it: &TorrentSpec| Some(format!("info hash {}", it.info_hash.to_ascii_lowercase()));
                let mut torrents = read_lines(&file, tidings_api::MAX_TORRENTS, key)?;
                // Each batch then makes the node copy only a small part of its table.
                torrents.sort_by_cached_key(key);
                common.post_all("torrents", &torrents, &mut saved)?;
                common.show(&saved, |saved| summary("Imported", saved.len()))
            }
        }
    }
}

fn table(torrents: &[TorrentInfo]) -> String {
    if torrents.is_empty() {
        return "No torrents. Register one with `tidings private torrent add FILE`.\n".into();
    }
    let row =
        |it: &TorrentInfo| [it.info_hash.clone(), it.id.to_string(), factors(it.upload_factor, it.download_factor)];
    columns(&["INFO HASH", "ID", "UPLOAD / DOWNLOAD"], &torrents.iter().map(row).collect::<Vec<_>>())
}
