//! Snapshot file format.
//!
//! ```text
//! file    = header · base frame… · empty frame · log frame…      all numbers little-endian
//! header  = magic (8 bytes) · version (u16) · encrypted (u8) · created (u64) · random ID (u64)
//! frame   = length (u32) · wall (u64) · CRC-32 of payload · CRC-32 of the file header and these fields · payload
//! payload = batch | nonce (24 bytes) · encrypted batch · tag (16 bytes)      for batches, see `record_codec`
//! ```
//!
//! Times are Unix milliseconds, and the ages in a batch are relative to `wall`. The second checksum tells a corrupt
//! length from a frame that a crash cut short. A tag binds its frame to the file, the offset and `wall`.
//!
//! Nonces are random. A counter would repeat when a torn frame is overwritten after a crash.

use std::io::{self, BufReader, Read, Seek, SeekFrom, Write};

use chacha20poly1305::aead::{Aead, Payload};
use chacha20poly1305::{Error, KeyInit, XChaCha20Poly1305};
use tidings_common::format::VERSION;

const MAGIC: [u8; 8] = *b"TIDSNAP\n";
const HEADER_LEN: u64 = 27;
const FRAME_HEAD_LEN: u64 = 20;
/// Maximum payload size, which bounds allocations.
const MAX_PAYLOAD: u32 = 1 << 20;

const NONCE_LEN: usize = 24;

/// Error while reading a snapshot file.
#[derive(Debug, thiserror::Error)]
pub(super) enum SnapshotError {
    #[error("read failed: {0}")]
    Io(#[source] io::Error),
    #[error("not a snapshot file")]
    NotASnapshot,
    #[error("format version {0} is not that of the data directory, which is {VERSION}")]
    Version(u16),
    #[error("file is encrypted, but node.snapshot_key_file is not set")]
    NoKey,
    #[error("decryption failed: wrong node.snapshot_key_file or modified file")]
    Decryption,
    #[error("file is truncated")]
    Truncated,
    #[error("checksum mismatch")]
    Checksum,
    /// The checksum matches, but the content is not valid.
    #[error("malformed frame")]
    Malformed,
}

impl From<io::Error> for SnapshotError {
    fn from(error: io::Error) -> Self {
        if error.kind() == io::ErrorKind::UnexpectedEof { Self::Truncated } else { Self::Io(error) }
    }
}

/// The end of the frames written or read so far, with everything needed to append to them.
#[derive(Clone, Debug)]
pub(super) struct AppendPosition {
    /// Creation of the file, as Unix time in milliseconds.
    pub created: u64,
    pub offset: u64,
    id: u64,
    key: Option<SnapshotKey>,
}

impl AppendPosition {
    /// Writes the header of a new file.
    pub(super) fn create(file: &mut impl Write, created: u64, id: u64, key: Option<&SnapshotKey>) -> io::Result<Self> {
        let position = Self { created, offset: HEADER_LEN, id, key: key.cloned() };
        file.write_all(&position.header())?;
        Ok(position)
    }

    pub(super) fn is_encrypted(&self) -> bool {
        self.key.is_some()
    }

    /// Writes a frame, unless `batch` is empty. After an error, nothing more may be appended.
    pub(super) fn append(&mut self, file: &mut impl Write, wall: u64, batch: &[u8]) -> io::Result<()> {
        if batch.is_empty() { Ok(()) } else { self.write(file, wall, batch) }
    }

    /// Marks the base as complete.
    pub(super) fn end_base(&mut self, file: &mut impl Write, wall: u64) -> io::Result<()> {
        self.write(file, wall, &[])
    }

    fn write(&mut self, file: &mut impl Write, wall: u64, batch: &[u8]) -> io::Result<()> {
        let sealed = self.key.as_ref().map(|key| key.seal(batch, &self.associated_data(wall)));
        let sealed = sealed.transpose().map_err(|_| io::Error::other("encryption failed"))?;
        let payload = sealed.as_deref().unwrap_or(batch);
        let head = FrameHead { length: payload.len() as u32, wall, checksum: crc32fast::hash(payload) };
        let frame = [&head.bytes()[..], &self.checksum(head).to_le_bytes(), payload].concat();
        file.write_all(&frame)?;
        self.offset += frame.len() as u64;
        Ok(())
    }

    fn header(&self) -> Vec<u8> {
        let encrypted = [u8::from(self.is_encrypted())];
        [&MAGIC[..], &VERSION.to_le_bytes(), &encrypted, &self.created.to_le_bytes(), &self.id.to_le_bytes()].concat()
    }

    fn checksum(&self, head: FrameHead) -> u32 {
        crc32fast::hash(&[self.header(), head.bytes()].concat())
    }

    fn associated_data(&self, wall: u64) -> Vec<u8> {
        [&self.header()[..], &self.offset.to_le_bytes(), &wall.to_le_bytes()].concat()
    }
}

#[derive(Clone, Copy)]
struct FrameHead {
    length: u32,
    wall: u64,
    checksum: u32,
}

impl FrameHead {
    fn bytes(self) -> Vec<u8> {
        [&self.length.to_le_bytes()[..], &self.wall.to_le_bytes(), &self.checksum.to_le_bytes()].concat()
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct DataFrame {
    /// Reference time of the record ages, as Unix time in milliseconds.
    pub wall: u64,
    pub batch: Vec<u8>,
}

/// Reads the frames of a file.
#[derive(Debug)]
pub(super) struct FrameReader<R> {
    source: R,
    /// The end of the last intact frame.
    pub position: AppendPosition,
    in_log: bool,
}

impl<R: Read + Seek> FrameReader<R> {
    /// Reads the file header. `key` is ignored if the file is not encrypted.
    pub(super) fn open(mut source: R, key: Option<&SnapshotKey>) -> Result<Self, SnapshotError> {
        if array(&mut source)? != MAGIC {
            return Err(SnapshotError::NotASnapshot);
        }
        let version = u16::from_le_bytes(array(&mut source)?);
        if version != VERSION {
            return Err(SnapshotError::Version(version));
        }
        let key = match array(&mut source)? {
            [0] => None,
            [1] => Some(key.ok_or(SnapshotError::NoKey)?.clone()),
            _ => return Err(SnapshotError::NotASnapshot),
        };
        let created = u64::from_le_bytes(array(&mut source)?);
        let id = u64::from_le_bytes(array(&mut source)?);
        Ok(Self { source, position: AppendPosition { created, offset: HEADER_LEN, id, key }, in_log: false })
    }

    /// Returns the latest time in the file, without reading payloads or advancing the reader. If the clock was set back,
    /// that is not the time of the last frame.
    pub(super) fn latest_wall(&mut self) -> io::Result<u64> {
        let mut wall = self.position.created;
        while let Ok(head) = self.head() {
            wall = wall.max(head.wall);
            self.source.seek_relative(head.length.into())?;
        }
        self.source.seek(SeekFrom::Start(self.position.offset))?;
        Ok(wall)
    }

    /// Reads the next frame; `None` at the end of the log, which may be a partly written frame or zeros.
    ///
    /// # Errors
    /// Fails on an I/O error, a corrupt frame or an incomplete base. The reader must not be used afterwards.
    pub(super) fn read(&mut self) -> Result<Option<DataFrame>, SnapshotError> {
        loop {
            match self.frame() {
                Ok(frame) if frame.batch.is_empty() => self.in_log = true,
                Err(SnapshotError::Truncated) if self.in_log => return Ok(None),
                Err(SnapshotError::Checksum) if self.in_log && self.has_only_zeros_left()? => return Ok(None),
                frame => return frame.map(Some),
            }
        }
    }

    /// After a power failure, some file systems keep the length of unsynced appends but not their contents.
    fn has_only_zeros_left(&mut self) -> io::Result<bool> {
        let mut rest = BufReader::new(&mut self.source).bytes().peekable();
        let is_empty = rest.peek().is_none();
        Ok(!is_empty && rest.find(|byte| !matches!(byte, Ok(0))).transpose()?.is_none())
    }

    fn frame(&mut self) -> Result<DataFrame, SnapshotError> {
        let FrameHead { length, wall, checksum } = self.head()?;
        let mut batch = vec![0; length as usize];
        self.source.read_exact(&mut batch)?;
        if crc32fast::hash(&batch) != checksum {
            return Err(SnapshotError::Checksum);
        }
        if let Some(key) = &self.position.key {
            batch = key.open(&batch, &self.position.associated_data(wall)).map_err(|_| SnapshotError::Decryption)?;
        }
        self.position.offset += FRAME_HEAD_LEN + u64::from(length);
        Ok(DataFrame { wall, batch })
    }

    fn head(&mut self) -> Result<FrameHead, SnapshotError> {
        let bytes: [u8; FRAME_HEAD_LEN as usize] = array(&mut self.source)?;
        let rest = &mut &bytes[..];
        let head = FrameHead {
            length: u32::from_le_bytes(array(rest)?),
            wall: u64::from_le_bytes(array(rest)?),
            checksum: u32::from_le_bytes(array(rest)?),
        };
        if u32::from_le_bytes(array(rest)?) != self.position.checksum(head) {
            return Err(SnapshotError::Checksum);
        }
        if head.length > MAX_PAYLOAD { Err(SnapshotError::Malformed) } else { Ok(head) }
    }
}

fn array<const N: usize>(source: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    source.read_exact(&mut bytes)?;
    Ok(bytes)
}

/// A 256-bit snapshot encryption key. Redacted in `Debug` output.
#[derive(Clone)]
pub struct SnapshotKey(pub [u8; 32]);

impl std::fmt::Debug for SnapshotKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SnapshotKey")
    }
}

impl SnapshotKey {
    /// Returns the nonce, the ciphertext and a tag that also covers `aad`.
    pub(super) fn seal(&self, msg: &[u8], aad: &[u8]) -> Result<Vec<u8>, Error> {
        let nonce: [u8; NONCE_LEN] = rand::random();
        let sealed = self.cipher().encrypt(&nonce.into(), Payload { msg, aad })?;
        Ok([&nonce[..], &sealed].concat())
    }

    /// Reverses [`SnapshotKey::seal`].
    pub(super) fn open(&self, sealed: &[u8], aad: &[u8]) -> Result<Vec<u8>, Error> {
        let (nonce, msg) = sealed.split_first_chunk::<NONCE_LEN>().ok_or(Error)?;
        self.cipher().decrypt(&(*nonce).into(), Payload { msg, aad })
    }

    fn cipher(&self) -> XChaCha20Poly1305 {
        XChaCha20Poly1305::new(&self.0.into())
    }
}
