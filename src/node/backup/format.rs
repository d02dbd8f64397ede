//! The backup file: one zstd frame with a checksum, which holds a signature, a header and the parts in MessagePack.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::path::{Component, Path, PathBuf};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use tidings_admin::{BackupPart, Contents};
use tidings_common::format::{self, NEWEST};
use tidings_common::identity::{ClusterId, Label};
use tidings_pki::AuthorityVersion;

use super::{BackupError, io_error};

/// The first line, without the format version.
const SIGNATURE: &str = "tidings backup ";
/// Maximum size of the first line.
const MAX_SIGNATURE_BYTES: u64 = 64;
/// Maximum size of the header or a part.
const MAX_RECORD_BYTES: u32 = 128 << 20;

/// The identity of the node. It is empty if the backup was taken from another host.
#[derive(Default, Deserialize, Serialize)]
pub(super) struct Header {
    pub node: Option<String>,
    /// The text of the settings file.
    pub settings: Option<String>,
    pub files: Vec<SavedFile>,
}

#[derive(Deserialize, Serialize)]
pub(super) struct SavedFile {
    pub root: Root,
    /// Relative to the root.
    pub path: PathBuf,
    pub contents: ByteBuf,
}

/// A directory that the settings name.
#[derive(Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
pub(super) enum Root {
    Data,
    Authority,
    Keys,
}

/// What a backup contains.
#[derive(Clone, Debug, Default)]
pub struct Summary {
    pub authority: Option<AuthorityVersion>,
    pub has_settings: bool,
    /// `None` in public mode.
    pub accounts: Option<u64>,
    pub(super) cluster: ClusterId,
    /// The writers of each table, with the stamps of their last changes.
    pub(super) tables: BTreeMap<String, BTreeMap<u64, u64>>,
    /// The IDs of the ledgers that its accounts belong to.
    pub(super) ledgers: BTreeSet<u64>,
}

impl Summary {
    fn new(header: &Header) -> Self {
        let authority = AuthorityVersion::of(|name| {
            let file = header.files.iter().find(|file| file.root == Root::Authority && file.path == Path::new(name))?;
            Some(file.contents.to_vec())
        });
        Self { authority, has_settings: header.settings.is_some(), ..Self::default() }
    }

    fn add(&mut self, part: &BackupPart) {
        self.cluster = part.label.id;
        match &part.contents {
            Contents::Table(table) => {
                // A backup has all changes that its first part covers, but not those written while it was read.
                self.tables.entry(table.table().to_owned()).or_insert_with(|| table.writers().collect());
            }
            Contents::Accounts(page) => {
                *self.accounts.get_or_insert_default() += page.accounts.len() as u64;
                self.ledgers.extend(&page.ledgers);
            }
        }
    }
}

/// Encodes a backup. One that is dropped unfinished lacks the end of its frame, so that no reader accepts it.
pub(super) struct Writer<W: Write> {
    output: zstd::Encoder<'static, W>,
    pub summary: Summary,
}

impl<W: Write> Writer<W> {
    pub(super) fn new(output: W, header: &Header) -> io::Result<Self> {
        let mut output = zstd::Encoder::new(output, zstd::DEFAULT_COMPRESSION_LEVEL)?;
        output.include_checksum(true)?;
        writeln!(output, "{SIGNATURE}{NEWEST}")?;
        write_record(&mut output, header)?;
        Ok(Self { output, summary: Summary::new(header) })
    }

    pub(super) fn add(&mut self, part: &BackupPart) -> io::Result<()> {
        write_record(&mut self.output, part)?;
        self.summary.add(part);
        Ok(())
    }

    pub(super) fn finish(self) -> io::Result<Summary> {
        self.output.finish()?.flush()?;
        Ok(self.summary)
    }
}

fn write_record(output: &mut impl Write, record: &impl Serialize) -> io::Result<()> {
    let bytes = rmp_serde::to_vec_named(record).map_err(io::Error::other)?;
    let len = u32::try_from(bytes.len()).ok().filter(|len| *len <= MAX_RECORD_BYTES);
    output.write_all(&len.ok_or(io::ErrorKind::FileTooLarge)?.to_be_bytes())?;
    output.write_all(&bytes)
}

fn read_record<T: DeserializeOwned>(input: &mut impl Read) -> Option<T> {
    let mut len = [0; 4];
    input.read_exact(&mut len).ok()?;
    let len = Some(u32::from_be_bytes(len)).filter(|len| *len <= MAX_RECORD_BYTES)?;
    let mut bytes = Vec::new();
    input.take(len.into()).read_to_end(&mut bytes).ok()?;
    tidings_cluster::rpc::decode(&bytes).ok()
}

/// Checks that `path` is missing, or is a regular file that is empty or begins like a backup that this release can read.
pub(super) fn check_replaceable(path: &Path) -> Result<(), BackupError> {
    let Ok(metadata) = fs::metadata(path) else { return Ok(()) };
    let not_a_backup = || BackupError::NotABackup(path.to_owned());
    if !metadata.is_file() {
        return Err(not_a_backup());
    }
    if metadata.len() > 0 {
        let input = fs::File::open(path).and_then(zstd::Decoder::new).map_err(|_| not_a_backup())?;
        format::check(path, read_version(&mut BufReader::new(input)).ok_or_else(not_a_backup)?)?;
    }
    Ok(())
}

/// Reads the first line, and returns the format version in it.
fn read_version(input: &mut impl BufRead) -> Option<u64> {
    let mut line = String::new();
    input.take(MAX_SIGNATURE_BYTES).read_line(&mut line).ok()?;
    line.strip_prefix(SIGNATURE)?.strip_suffix('\n')?.parse().ok()
}

/// Reads up to the first part.
fn read_header(input: impl Read, path: &Path) -> Result<(Header, impl Read), BackupError> {
    let malformed = || BackupError::Malformed(path.to_owned());
    let mut input = BufReader::new(zstd::Decoder::new(input).map_err(io_error("read", path))?);
    format::check(path, read_version(&mut input).ok_or_else(malformed)?)?;
    let header: Header = read_record(&mut input).ok_or_else(malformed)?;
    let stays_inside = |file: &SavedFile| file.path.components().all(|it| matches!(it, Component::Normal(_)));
    if !header.files.iter().all(stays_inside) {
        return Err(malformed());
    }
    Ok((header, input))
}

/// Reads whose backup it is, without verifying the checksum.
pub(super) fn read_start(input: impl Read, path: &Path) -> Result<(Header, Label), BackupError> {
    let (header, mut input) = read_header(input, path)?;
    let part: BackupPart = read_record(&mut input).ok_or_else(|| BackupError::Malformed(path.to_owned()))?;
    Ok((header, part.label))
}

/// Reads a backup up to its first accounts, which shows all kinds of data that it has. The checksum is not verified, and
/// damage after the first part only ends the reading.
pub(super) fn read_outline(input: impl Read, path: &Path) -> Result<Summary, BackupError> {
    let (header, parts) = read_parts(input, path)?;
    let mut summary = Summary::new(&header);
    for part in parts {
        summary.add(&part);
        if summary.accounts > Some(0) {
            break;
        }
    }
    if summary.tables.is_empty() { Err(BackupError::Malformed(path.to_owned())) } else { Ok(summary) }
}

/// Returns the header, and the parts up to the end or any damage. The checksum is not verified.
pub(super) fn read_parts(
    input: impl Read,
    path: &Path,
) -> Result<(Header, impl Iterator<Item = BackupPart>), BackupError> {
    let (header, mut input) = read_header(input, path)?;
    Ok((header, std::iter::from_fn(move || read_record(&mut input))))
}

/// Reads a whole backup, passing each part to `visit`. The checksum is verified only at the end.
pub(super) fn read(
    input: impl Read,
    path: &Path,
    mut visit: impl FnMut(&BackupPart) -> Result<(), BackupError>,
) -> Result<Summary, BackupError> {
    let malformed = || BackupError::Malformed(path.to_owned());
    let (header, mut input) = read_header(input, path)?;
    let mut summary = Summary::new(&header);
    loop {
        let part: BackupPart = read_record(&mut input).ok_or_else(malformed)?;
        summary.add(&part);
        visit(&part)?;
        if part.next.is_none() {
            break;
        }
    }
    match input.read(&mut [0]) {
        Ok(0) => Ok(summary),
        _ => Err(malformed()),
    }
}

/// Parses arbitrary contents of a backup. Not part of the API.
#[doc(hidden)]
pub fn fuzz(input: &[u8]) {
    let _ = read(input, Path::new(""), |_| Ok(()));
    let _ = read_record::<Header>(&mut &*input);
    let _ = read_record::<BackupPart>(&mut &*input);
}
