//! The ways in which people name a torrent: info hashes, magnet links (BEP 9) and torrent files (BEP 3, BEP 52).

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::str::FromStr;

use data_encoding::BASE32;
use percent_encoding::percent_decode_str;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA256, digest};

use crate::InfoHash;

/// A torrent with a million pieces takes 20 MB.
const MAX_FILE_BYTES: u64 = 128 << 20;
/// The nesting limit of libtorrent. The file tree of a v2 torrent nests once per directory.
const MAX_DEPTH: usize = 100;
/// BitComet's padding files predate the attribute of BEP 47, and only their names mark them.
const PADDING_PREFIX: &[u8] = b"_____padding_file_";

/// What a tracker needs to know about a torrent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Torrent {
    /// The v1 info hash if there is one, otherwise the v2 hash truncated to 20 bytes.
    pub info_hash: InfoHash,
    /// The truncated v2 hash of a hybrid torrent, under which v2 clients announce a second swarm.
    pub hybrid_info_hash: Option<InfoHash>,
    /// Whether the torrent has the `private` flag (BEP 27). Only a torrent file tells.
    pub is_private: Option<bool>,
    /// The name of its file or folder, as the torrent file or the link gives it. It may have any characters.
    pub name: Option<String>,
    /// The size of its content in bytes, without padding files and symbolic links (BEP 47).
    pub size: Option<u64>,
    /// Whether it names a web server that has its content (BEP 17, BEP 19), so that it needs no seeder.
    pub has_web_seed: bool,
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
    #[error("{} is incomplete or malformed, nests more than {MAX_DEPTH} levels, or is not a torrent file", .0.display())]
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
    /// Returns `None` also for a link to several torrents.
    pub fn parse(text: &str) -> Option<Self> {
        let Some(query) = magnet_query(text) else { return Self::new(parse_hash(text), None) };
        let [v1, v2] = topics(query)?;
        let mut torrent =
            Self::new(v1.first().copied(), v2.first().copied()).filter(|_| v1.len() < 2 && v2.len() < 2)?;
        for (key, value) in url::form_urlencoded::parse(query.as_bytes()) {
            match key.trim_start_matches("amp;") {
                "dn" if !value.is_empty() => torrent.name = Some(value.into()),
                "ws" if !value.is_empty() => torrent.has_web_seed = true,
                "xl" => torrent.size = value.parse().ok(),
                _ => {}
            }
        }
        Some(torrent)
    }

    /// Like [`Self::parse`], but appends the hashes of any number of torrents. Returns whether there were any.
    pub fn parse_all(text: &str, hashes: &mut Vec<InfoHash>) -> bool {
        let before = hashes.len();
        match magnet_query(text) {
            Some(query) => hashes.extend(topics(query).into_iter().flatten().flatten()),
            None => hashes.extend(parse_hash(text)),
        }
        hashes.len() > before
    }

    /// Reads a torrent file.
    ///
    /// # Errors
    /// If the file is unreadable, larger than 128 MiB, or not a torrent.
    pub fn read(path: &Path) -> Result<Self, TorrentError> {
        let failed = |error| TorrentError::Read(path.into(), error);
        let file = File::open(path).map_err(failed)?;
        // A pipe has no size.
        let size = file.metadata().map_err(failed)?.len();
        let mut bytes = Vec::with_capacity(if size > MAX_FILE_BYTES { 0 } else { size as usize });
        if size > MAX_FILE_BYTES
            || file.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes).map_err(failed)? as u64 > MAX_FILE_BYTES
        {
            return Err(TorrentError::TooLarge(path.into()));
        }
        Self::decode(&bytes).ok_or_else(|| TorrentError::Invalid(path.into()))
    }

    /// Decodes the content of a torrent file. The hashes are those of the `info` dictionary as it is written.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let [info, url_list, http_seeds] = lookup(bytes, [b"info", b"url-list", b"httpseeds"])?;
        let info = info?;
        let [pieces, tree, private, name, utf8_name, files] =
            lookup(info, [b"pieces", b"file tree", b"private", b"name", b"name.utf-8", b"files"])?;
        let hash = |algorithm| truncate(digest(algorithm, info).as_ref());
        let v1 = pieces.and_then(|_| hash(&SHA1_FOR_LEGACY_USE_ONLY));
        let v2 = tree.and_then(|_| hash(&SHA256));
        let is_private = Some(private == Some(b"i1e"));
        let name = utf8_name.or(name).and_then(split_string).map(|(name, _)| String::from_utf8_lossy(name).into());
        let size = tree.and_then(tree_size).or_else(|| files.and_then(list_size)).or_else(|| file_size(info, b""));
        let has_web_seed = [url_list, http_seeds].into_iter().flatten().flat_map(strings).any(|url| !url.is_empty());
        Some(Self { is_private, name, size, has_web_seed, ..Self::new(v1, v2)? })
    }

    /// Whether it was read from its torrent file.
    pub const fn is_from_file(&self) -> bool {
        self.is_private.is_some()
    }

    /// Whether more is known than one hash.
    pub const fn has_details(&self) -> bool {
        self.name.is_some() || self.size.is_some() || self.hybrid_info_hash.is_some() || self.has_web_seed
    }

    /// Returns the one or two hashes under which clients announce the torrent.
    pub fn info_hashes(&self) -> impl Iterator<Item = InfoHash> + use<> {
        [self.info_hash].into_iter().chain(self.hybrid_info_hash)
    }

    fn new(v1: Option<InfoHash>, v2: Option<InfoHash>) -> Option<Self> {
        Some(Self {
            info_hash: v1.or(v2)?,
            hybrid_info_hash: v1.and(v2),
            is_private: None,
            name: None,
            size: None,
            has_web_seed: false,
        })
    }
}

/// Returns the encoded values of `keys` in the dictionary at the start of `bytes`. Like clients, it accepts keys that are
/// not sorted or are repeated, and data after the dictionary.
fn lookup<'a, const N: usize>(bytes: &'a [u8], keys: [&[u8]; N]) -> Option<[Option<&'a [u8]>; N]> {
    let mut values = [None; N];
    let mut rest = bytes.strip_prefix(b"d")?;
    while !rest.starts_with(b"e") {
        let (key, value) = split_string(rest)?;
        rest = skip_value(value)?;
        if let Some(at) = keys.iter().position(|wanted| *wanted == key) {
            values[at].get_or_insert(&value[..value.len() - rest.len()]);
        }
    }
    Some(values)
}

fn integer(value: &[u8]) -> Option<u64> {
    Some(split_number(value.strip_prefix(b"i")?, b'e')?.0)
}

/// Returns the strings of a list, or the one string that stands in its place.
fn strings(value: &[u8]) -> impl Iterator<Item = &[u8]> {
    let first = split_string(value.strip_prefix(b"l").unwrap_or(value));
    std::iter::successors(first, |(_, rest)| split_string(rest)).map(|(string, _)| string)
}

/// Returns what the file with these properties adds to the content, which is nothing for padding or a link (BEP 47).
fn file_size(properties: &[u8], name: &[u8]) -> Option<u64> {
    let [length, attributes] = lookup(properties, [b"length", b"attr"])?;
    let attributes = attributes.and_then(split_string).unwrap_or_default().0;
    if attributes.contains(&b'p') || attributes.contains(&b'l') || name.starts_with(PADDING_PREFIX) {
        return Some(0);
    }
    integer(length?)
}

/// Adds up the `files` of a v1 torrent (BEP 3).
fn list_size(files: &[u8]) -> Option<u64> {
    let mut size = 0u64;
    let mut rest = files.strip_prefix(b"l")?;
    while !rest.starts_with(b"e") {
        let [path] = lookup(rest, [b"path"])?;
        let name = path.and_then(|path| strings(path).last()).unwrap_or_default();
        size = size.checked_add(file_size(rest, name)?)?;
        rest = skip_value(rest)?;
    }
    Some(size)
}

/// Adds up the `file tree` of a v2 torrent, in which a file has its properties under the empty key (BEP 52).
fn tree_size(tree: &[u8]) -> Option<u64> {
    let mut size = 0u64;
    let mut rest = tree.strip_prefix(b"d")?;
    let mut file_name: &[u8] = b"";
    while !rest.is_empty() {
        if let Some(after) = rest.strip_prefix(b"e") {
            rest = after;
            continue;
        }
        let (name, value) = split_string(rest)?;
        if name.is_empty() {
            size = size.checked_add(file_size(value, file_name)?)?;
            rest = skip_value(value)?;
        } else {
            file_name = name;
            rest = value.strip_prefix(b"d")?;
        }
    }
    Some(size)
}

/// Returns what follows the value at the start of `bytes`. A decoder's tree would take 24 times the size of a file list.
fn skip_value(mut bytes: &[u8]) -> Option<&[u8]> {
    let mut depth = 0;
    loop {
        bytes = match bytes.split_first()? {
            (b'd' | b'l', rest) if depth < MAX_DEPTH => {
                depth += 1;
                rest
            }
            (b'e', rest) if depth > 0 => {
                depth -= 1;
                rest
            }
            (b'i', rest) => split_number::<i64>(rest, b'e')?.1,
            _ => split_string(bytes)?.1,
        };
        if depth == 0 {
            return Some(bytes);
        }
    }
}

fn split_string(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = split_number(bytes, b':')?;
    rest.split_at_checked(length)
}

fn split_number<T: FromStr>(bytes: &[u8], end: u8) -> Option<(T, &[u8])> {
    let (digits, rest) = bytes.split_at(bytes.iter().position(|byte| *byte == end)?);
    Some((str::from_utf8(digits).ok()?.parse().ok()?, &rest[1..]))
}

fn magnet_query(text: &str) -> Option<&str> {
    let (scheme, query) = text.split_at_checked("magnet:?".len())?;
    scheme.eq_ignore_ascii_case("magnet:?").then_some(query)
}

/// Returns the v1 and the v2 hashes of a magnet link, or `None` if one is malformed.
fn topics(query: &str) -> Option<[Vec<InfoHash>; 2]> {
    let mut hashes = [Vec::new(), Vec::new()];
    for (key, value) in query.split('&').filter_map(|pair| pair.trim_start_matches("amp;").split_once('=')) {
        if key.starts_with("xt") || key.starts_with("XT") {
            match percent_decode_str(value).decode_utf8_lossy().to_ascii_lowercase().rsplit_once(':') {
                Some(("urn:btih", hash)) => hashes[0].push(parse_hash(hash)?),
                Some(("urn:btmh", hash)) => hashes[1].push(parse_hash(hash)?),
                _ => {}
            }
        }
    }
    for version in &mut hashes {
        version.dedup();
    }
    Some(hashes)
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
    fn size_is_that_of_the_content() {
        for (info, size) in [
            ("6:lengthi7e6:pieces0:", Some(7)),
            ("5:filesld6:lengthi7eed4:attr1:p6:lengthi9eed6:lengthi1eee6:pieces0:", Some(8)),
            ("9:file treed1:ad0:d6:lengthi7eee1:bd1:cd0:d6:lengthi2eeeee", Some(9)),
            ("5:filesld6:lengthi18446744073709551615eee6:pieces0:", None),
            ("6:lengthi-1e6:pieces0:", None),
            ("5:filesld6:lengthi7eed6:lengthi9e4:pathl1:a20:_____padding_file_0_eee6:pieces0:", Some(7)),
            ("5:filesld6:lengthi7e4:pathl20:_____padding_file_0_1:aeee6:pieces0:", Some(7)),
            ("5:filesld6:lengthi7eed4:attr2:xl4:pathl1:beee6:pieces0:", Some(7)),
            ("9:file treed1:ad0:d6:lengthi7eee1:bd0:d4:attr1:leee", Some(7)),
        ] {
            assert_eq!(Torrent::decode(format!("d4:infod{info}ee").as_bytes()).and_then(|it| it.size), size, "{info}");
        }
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
    fn web_seed_is_any_url_that_is_not_empty() {
        for (keys, has_web_seed) in [
            ("8:url-list8:http://a", true),
            ("8:url-listl0:8:http://ae", true),
            ("9:httpseedsl8:http://ae", true),
            ("8:url-list0:", false),
            ("8:url-listle", false),
            ("", false),
        ] {
            let torrent = Torrent::decode(format!("d4:infod6:pieces0:e{keys}e").as_bytes()).unwrap();
            assert_eq!(torrent.has_web_seed, has_web_seed, "{keys}");
        }
        let link = format!("magnet:?xt=urn:btih:{}&ws=http%3A%2F%2Fa", "01".repeat(20));
        assert!(Torrent::parse(&link).unwrap().has_web_seed);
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
