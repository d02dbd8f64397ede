//! Reads the info hashes of a torrent file (BEP 3 and BEP 52).

use std::fs;
use std::path::Path;

use anyhow::{Context, ensure};
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA256, digest};
use torrust_bencode::{BDecodeOpt, BRefAccess, BencodeRef};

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
