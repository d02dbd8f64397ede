//! `tidings private torrent`: the torrents that a private tracker serves, given as info hashes or files (BEP 3, BEP 52).

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, ensure};
use clap::Subcommand;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA256, digest};
use tidings_api::{MAX_PRIVATE_BATCH, TorrentInfo, TorrentPage, TorrentSpec};
use tidings_protocol::InfoHash;
use tidings_tools::failure::Failure;
use tidings_tools::output::{columns, counted};
use torrust_bencode::{BDecodeOpt, BRefAccess, BencodeRef};

use super::{Common, FactorArgs, factors, read_lines};

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Requires private.enabled and the API token (admin.token_file). Changes reach all nodes within a second.

Examples:
  tidings private torrent add release.torrent
  tidings private torrent add release.torrent --download-factor 0    make it freeleech
  tidings private torrent remove release.torrent")]
pub(crate) struct Args {
    #[command(flatten)]
    common: Common,
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Register torrents, or change their factors
    Add {
        /// Torrent files or info hashes. Give a hybrid torrent as a file, so that both of its hashes are registered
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
    /// removed torrent is refused, unless its record has "reinstate": true.
    Import {
        /// The file, or - for standard input
        file: PathBuf,
    },
}

/// Resolves an info hash or the path of a torrent file.
pub(super) fn resolve(torrent: &str) -> Result<TorrentSpec, Failure> {
    if torrent.parse::<InfoHash>().is_ok() {
        return Ok(TorrentSpec { info_hash: torrent.into(), ..TorrentSpec::default() });
    }
    let Metainfo { info_hash, hybrid_info_hash, is_private } = Metainfo::read(Path::new(torrent))
        .with_context(|| format!("{torrent} is neither 40 hexadecimal digits nor a torrent file"))
        .map_err(Failure::Settings)?;
    if !is_private {
        let _ = writeln!(
            io::stderr(),
            "warning: {torrent} lacks the private flag, so clients also share it by DHT and PEX"
        );
    }
    Ok(TorrentSpec { info_hash, hybrid_info_hash, ..TorrentSpec::default() })
}

impl Args {
    pub(crate) fn run(self) -> Result<(), Failure> {
        let Self { common, action } = self;
        let mut saved = Vec::<TorrentInfo>::new();
        let summary = |verb: &str, rows: usize| format!("{verb} {}.\n", counted(rows, "info hash", "info hashes"));
        match action {
            Action::Add { torrents, id: Some(_), .. } if torrents.len() > 1 => {
                Err(Failure::Settings(anyhow!("--id applies to a single torrent")))
            }
            Action::Add { torrents, id, factors: FactorArgs { upload_factor, download_factor } } => {
                let spec = |torrent: &String| {
                    Ok(TorrentSpec { id, upload_factor, download_factor, reinstate: true, ..resolve(torrent)? })
                };
                common.post_all(
                    "torrents",
                    &torrents.iter().map(spec).collect::<Result<Vec<_>, Failure>>()?,
                    &mut saved,
                )?;
                common.show(&saved, |saved| table(saved))
            }
            Action::List => {
                let torrents =
                    common.get_all("torrents", MAX_PRIVATE_BATCH, |page: TorrentPage| (page.torrents, page.next))?;
                common.show(&torrents, |torrents| table(torrents))
            }
            Action::Remove { torrent } => {
                saved = common.delete(&format!("torrents/{}", resolve(&torrent)?.info_hash))?;
                common.show(&saved, |removed| summary("Removed", removed.len()))
            }
            Action::Import { file } => {
                let key = |it: &TorrentSpec| Some(format!("info hash {}", it.info_hash.to_ascii_lowercase()));
                common.post_all("torrents", &read_lines(&file, key)?, &mut saved)?;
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

/// A torrent with a million pieces takes 20 MB.
const MAX_FILE_BYTES: u64 = 64 << 20;
/// The nesting limit of libtorrent. The file tree of a v2 torrent nests once per directory.
const MAX_DEPTH: usize = 100;

/// What a tracker needs to know about a torrent file. Hashes are in hexadecimal.
#[derive(Debug)]
pub(super) struct Metainfo {
    /// The v1 info hash if there is one, otherwise the v2 hash truncated to 20 bytes.
    pub info_hash: String,
    /// The truncated v2 hash of a hybrid torrent, under which v2 clients announce a second swarm.
    pub hybrid_info_hash: Option<String>,
    /// Whether the torrent has the `private` flag (BEP 27).
    pub is_private: bool,
}

impl Metainfo {
    /// Fails if the file is unreadable, larger than 64 MiB, or not a torrent.
    pub(super) fn read(path: &Path) -> anyhow::Result<Self> {
        ensure!(fs::metadata(path)?.len() <= MAX_FILE_BYTES, "torrent file exceeds {MAX_FILE_BYTES} bytes");
        Self::parse(&fs::read(path)?).context("invalid torrent")
    }

    fn parse(bytes: &[u8]) -> anyhow::Result<Self> {
        // Like clients, this accepts keys that are not sorted, and data after the torrent.
        let torrent = BencodeRef::decode(bytes, BDecodeOpt::new(MAX_DEPTH, false, false))?;
        let info = get(&torrent, "info").filter(|info| info.dict().is_some()).context("missing info dictionary")?;
        let hash = |algorithm| hex::encode(&digest(algorithm, info.buffer()).as_ref()[..20]);
        let is_v1 = get(info, "pieces").is_some();
        let is_v2 = get(info, "file tree").is_some();
        Ok(Self {
            info_hash: hash(if is_v1 { &SHA1_FOR_LEGACY_USE_ONLY } else { &SHA256 }),
            hybrid_info_hash: (is_v1 && is_v2).then(|| hash(&SHA256)),
            is_private: get(info, "private").and_then(BRefAccess::int) == Some(1),
        })
    }
}

fn get<'a, 'b>(dictionary: &'a BencodeRef<'b>, key: &str) -> Option<&'a BencodeRef<'b>> {
    dictionary.dict()?.lookup(key.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(content: &str) -> anyhow::Result<Metainfo> {
        Metainfo::parse(content.as_bytes())
    }

    #[test]
    fn accepts_the_defects_that_clients_tolerate() {
        let info = "d6:lengthi1e4:name1:a12:piece lengthi1e6:pieces20:aaaaaaaaaaaaaaaaaaaae";
        for ending in ["e", "1:a0:e", "e\r\n"] {
            let torrent = parse(&format!("d4:info{info}{ending}")).unwrap();
            // Computed with sha1sum.
            assert_eq!(torrent.info_hash, "6c75d6c2b65879af45f5faa2f1fac2fa0a570384");
            assert!(torrent.hybrid_info_hash.is_none() && !torrent.is_private);
        }
    }

    #[test]
    fn rejects_other_files() {
        for invalid in ["", "<html>", "d4:infoi1ee", "d4:infod"] {
            assert!(parse(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn hybrid_has_both_hashes_of_the_info_as_written() {
        // Computed with sha1sum and sha256sum.
        let torrent = parse("d4:infod6:pieces0:9:file treedeee").unwrap();
        assert_eq!(torrent.info_hash, "0ce995af0a4772da65c24c5a26aa2773a8f84cb8");
        assert_eq!(torrent.hybrid_info_hash.as_deref(), Some("1e629e47d335f70f5c5bc9889915e7707e724568"));
    }

    #[test]
    fn reads_the_private_flag() {
        assert!(parse("d4:infod7:privatei1eee").unwrap().is_private);
    }
}
