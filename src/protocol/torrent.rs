//! The ways in which people name a torrent: info hashes, magnet links (BEP 9) and torrent files (BEP 3, BEP 52).

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use data_encoding::BASE32;
use percent_encoding::percent_decode_str;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA256, digest};
use torrust_bencode::{BDecodeOpt, BRefAccess, BencodeRef};

use crate::InfoHash;

/// A torrent with a million pieces takes 20 MB.
const MAX_FILE_BYTES: u64 = 128 << 20;
/// The nesting limit of libtorrent. The file tree of a v2 torrent nests once per directory.
const MAX_DEPTH: usize = 100;

/// What a tracker needs to know about a torrent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Torrent {
    /// The v1 info hash if there is one, otherwise the v2 hash truncated to 20 bytes.
    pub info_hash: InfoHash,
    /// The truncated v2 hash of a hybrid torrent, under which v2 clients announce a second swarm.
    pub hybrid_info_hash: Option<InfoHash>,
    /// Whether the torrent has the `private` flag (BEP 27). Only a torrent file tells.
    pub is_private: Option<bool>,
    /// The name of its file or folder, as the torrent file gives it. It may have any characters.
    pub name: Option<String>,
}

/// Why something does not name a torrent.
#[derive(Debug, thiserror::Error)]
pub enum TorrentError {
    /// The text has no known form.
    #[error("{0:?} is not an info hash, a magnet link or a torrent file")]
    Unknown(String),
    /// The file cannot be read.
    #[error("cannot read {}: {}", .0.display(), .1)]
    Read(PathBuf, io::Error),
    /// The file exceeds 128 MiB.
    #[error("{} is larger than 128 MiB; give its magnet link instead", .0.display())]
    TooLarge(PathBuf),
    /// The file is not a whole torrent.
    #[error("{} is incomplete or malformed, or is not a torrent file", .0.display())]
    Invalid(PathBuf),
}

impl Torrent {
    /// Takes a command's argument for [text](Self::parse), or else for the path of a [file](Self::read).
    ///
    /// # Errors
    /// If it is neither.
    pub fn resolve(argument: &str) -> Result<Self, TorrentError> {
        match Self::parse(argument.trim()) {
            Some(torrent) => Ok(torrent),
            None if Path::new(argument).exists() => Self::read(Path::new(argument)),
            None => Err(TorrentError::Unknown(argument.into())),
        }
    }

    /// Parses a magnet link, a v1 hash in hexadecimal or base32, or a v2 hash that is whole, truncated or a multihash.
    pub fn parse(text: &str) -> Option<Self> {
        let Some(query) = text.strip_prefix("magnet:?") else { return Self::new(parse_hash(text), None) };
        let mut v1 = None;
        let mut v2 = None;
        for (key, value) in query.split('&').filter_map(|pair| pair.split_once('=')) {
            let topic = percent_decode_str(value).decode_utf8_lossy().to_ascii_lowercase();
            match topic.rsplit_once(':').filter(|_| key.starts_with("xt")) {
                Some(("urn:btih", hash)) => v1 = Some(parse_hash(hash)?),
                Some(("urn:btmh", hash)) => v2 = Some(parse_hash(hash)?),
                _ => {}
            }
        }
        Self::new(v1, v2)
    }

    /// Reads a torrent file.
    ///
    /// # Errors
    /// If the file is unreadable, larger than 128 MiB, or not a torrent.
    pub fn read(path: &Path) -> Result<Self, TorrentError> {
        let mut bytes = Vec::new();
        let read = File::open(path).and_then(|file| file.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes));
        if read.map_err(|error| TorrentError::Read(path.into(), error))? as u64 > MAX_FILE_BYTES {
            return Err(TorrentError::TooLarge(path.into()));
        }
        Self::decode(&bytes).ok_or_else(|| TorrentError::Invalid(path.into()))
    }

    /// Decodes the content of a torrent file. The hashes are those of the `info` dictionary as it is written.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        // Like clients, this accepts keys that are not sorted or are repeated, and data after the torrent. The decoder
        // rejects a repeated key, so it gets one entry of the outer dictionary at a time.
        let mut rest = bytes.strip_prefix(b"d")?;
        let mut info = None;
        while !rest.starts_with(b"e") {
            let key = next_value(&mut rest)?;
            let value = next_value(&mut rest)?;
            info = info.or((key.bytes() == Some(b"info")).then_some(value));
        }
        let info = info?;
        let fields = info.dict()?;
        let hash = |algorithm| truncate(digest(algorithm, info.buffer()).as_ref());
        let v1 = fields.lookup(b"pieces").and_then(|_| hash(&SHA1_FOR_LEGACY_USE_ONLY));
        let v2 = fields.lookup(b"file tree").and_then(|_| hash(&SHA256));
        let is_private = Some(fields.lookup(b"private").and_then(BRefAccess::int) == Some(1));
        let name = fields.lookup(b"name").and_then(BRefAccess::bytes).map(|name| String::from_utf8_lossy(name).into());
        Some(Self { is_private, name, ..Self::new(v1, v2)? })
    }

    /// Returns the one or two hashes under which clients announce the torrent.
    pub fn info_hashes(&self) -> impl Iterator<Item = InfoHash> + use<> {
        [self.info_hash].into_iter().chain(self.hybrid_info_hash)
    }

    fn new(v1: Option<InfoHash>, v2: Option<InfoHash>) -> Option<Self> {
        Some(Self { info_hash: v1.or(v2)?, hybrid_info_hash: v1.and(v2), is_private: None, name: None })
    }
}

/// Decodes the value at the start of `bytes`, and advances past it.
fn next_value<'a>(bytes: &mut &'a [u8]) -> Option<BencodeRef<'a>> {
    let value = BencodeRef::decode(bytes, BDecodeOpt::new(MAX_DEPTH, false, false)).ok()?;
    *bytes = &bytes[value.buffer().len()..];
    Some(value)
}

fn parse_hash(text: &str) -> Option<InfoHash> {
    match text.len() {
        32 => truncate(&BASE32.decode(text.to_ascii_uppercase().as_bytes()).ok()?),
        64 => truncate(&hex::decode(text).ok()?),
        // The multihash prefix of SHA-256.
        68 => parse_hash(text.strip_prefix("1220")?),
        _ => text.parse().ok(),
    }
}

fn truncate(hash: &[u8]) -> Option<InfoHash> {
    hash.first_chunk().copied().map(InfoHash)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hashes(torrent: Option<Torrent>) -> Vec<String> {
        torrent.unwrap().info_hashes().map(|hash| hash.to_string()).collect()
    }

    #[test]
    fn finds_the_hashes_in_what_users_paste() {
        let hex = "5eed".repeat(10);
        let v2 = format!("{hex}{}", "ab".repeat(12));
        for text in [
            hex.to_uppercase(),
            v2.clone(),
            "L3WV53K65VPO2XXNL3WV53K65VPO2XXN".into(),
            format!("magnet:?xt=urn%3Abtih%3A{hex}&dn=urn:btih:name"),
            "magnet:?xt=urn:btih:l3wv53k65vpo2xxnl3wv53k65vpo2xxn&dn=name".into(),
            format!("magnet:?dn=name&xt=urn:btmh:1220{v2}"),
        ] {
            assert_eq!(hashes(Torrent::parse(&text)), [&*hex], "{text}");
        }
        for text in ["", "magnet:?dn=name", &hex[1..], &"é".repeat(32)] {
            assert_eq!(Torrent::parse(text), None, "{text}");
        }
        let v1 = "01".repeat(20);
        assert_eq!(hashes(Torrent::parse(&format!("magnet:?xt=urn:btmh:1220{v2}&xt=urn:btih:{v1}"))), [v1, hex]);
    }

    #[test]
    fn hybrid_has_both_hashes_of_the_info_as_written() {
        // Computed with sha1sum and sha256sum.
        let expected = ["0ce995af0a4772da65c24c5a26aa2773a8f84cb8", "1e629e47d335f70f5c5bc9889915e7707e724568"];
        // Clients tolerate these defects.
        for ending in ["e", "1:a0:e", "7:comment1:a7:comment1:be", "e\r\n"] {
            assert_eq!(
                hashes(Torrent::decode(format!("d4:infod6:pieces0:9:file treedee{ending}").as_bytes())),
                expected
            );
        }
    }

    #[test]
    fn rejects_other_files() {
        for invalid in ["", "<html>", "d4:infoi1ee", "d4:infod", "d4:infodee"] {
            assert_eq!(Torrent::decode(invalid.as_bytes()), None, "{invalid}");
        }
    }

    #[test]
    fn reads_the_private_flag() {
        assert_eq!(Torrent::decode(b"d4:infod6:pieces0:7:privatei1eee").unwrap().is_private, Some(true));
    }
}
