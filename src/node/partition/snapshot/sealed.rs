//! Snapshot encryption.
//!
//! The file is split into blocks and encrypted with XChaCha20-Poly1305 in the STREAM construction (Hoang,
//! Reyhanitabar, Rogaway and Vizár), which detects modified, reordered and missing blocks.
//!
//! ```text
//! file  = magic (8 bytes) · nonce (19 bytes) · block…
//! block = up to 64 KiB · tag (16 bytes)
//! ```

use std::fs::File;
use std::io::{self, BufReader, Read, Write};
use std::path::Path;

use chacha20poly1305::aead::stream::{DecryptorBE32, EncryptorBE32};
use chacha20poly1305::{KeyInit, XChaCha20Poly1305};

const MAGIC: [u8; 8] = *b"TIDSEAL\n";
const NONCE_LEN: usize = 19;
const BLOCK_LEN: usize = 64 << 10;
const TAG_LEN: usize = 16;

/// A 256-bit snapshot encryption key. Redacted in `Debug` output.
#[derive(Clone)]
pub struct SnapshotKey(pub [u8; 32]);

impl std::fmt::Debug for SnapshotKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SnapshotKey")
    }
}

impl SnapshotKey {
    fn cipher(&self) -> XChaCha20Poly1305 {
        XChaCha20Poly1305::new(&self.0.into())
    }
}

/// A file writer with optional encryption.
pub(crate) enum Output {
    Plain(File),
    Sealed(Box<Sealed>),
}

pub(crate) struct Sealed {
    file: File,
    encryptor: EncryptorBE32<XChaCha20Poly1305>,
    block: Vec<u8>,
}

fn cipher_error(_: chacha20poly1305::Error) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "decryption failed: wrong node.snapshot_key_file or modified file")
}

impl Output {
    /// Wraps `file`, writing the encryption header if there is a key.
    pub(crate) fn new(mut file: File, key: Option<&SnapshotKey>) -> io::Result<Self> {
        let Some(key) = key else { return Ok(Self::Plain(file)) };
        let nonce: [u8; NONCE_LEN] = rand::random();
        file.write_all(&[&MAGIC[..], &nonce].concat())?;
        let encryptor = EncryptorBE32::from_aead(key.cipher(), &nonce.into());
        Ok(Self::Sealed(Box::new(Sealed { file, encryptor, block: Vec::with_capacity(BLOCK_LEN + TAG_LEN) })))
    }

    pub(crate) fn put(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        let sealed = match self {
            Self::Plain(file) => return file.write_all(bytes),
            Self::Sealed(sealed) => sealed,
        };
        while !bytes.is_empty() {
            // Buffer a full block until more data follows, because the last block is encrypted differently.
            if sealed.block.len() == BLOCK_LEN {
                sealed.encryptor.encrypt_next_in_place(b"", &mut sealed.block).map_err(cipher_error)?;
                sealed.file.write_all(&sealed.block)?;
                sealed.block.clear();
            }
            let (now, later) = bytes.split_at(bytes.len().min(BLOCK_LEN - sealed.block.len()));
            sealed.block.extend_from_slice(now);
            bytes = later;
        }
        Ok(())
    }

    /// Writes the last block and syncs the file.
    pub(crate) fn finish(self) -> io::Result<()> {
        match self {
            Self::Plain(file) => file.sync_all(),
            Self::Sealed(sealed) => {
                let Sealed { mut file, encryptor, mut block } = *sealed;
                encryptor.encrypt_last_in_place(b"", &mut block).map_err(cipher_error)?;
                file.write_all(&block)?;
                file.sync_all()
            }
        }
    }
}

/// Opens a plaintext or encrypted file.
///
/// # Errors
/// Fails on an I/O error, or if the file is encrypted and `key` is `None`.
pub(crate) fn open(path: &Path, key: Option<&SnapshotKey>) -> io::Result<Box<dyn Read>> {
    let mut file = BufReader::new(File::open(path)?);
    let mut start = Vec::new();
    file.by_ref().take(MAGIC.len() as u64).read_to_end(&mut start)?;
    if start != MAGIC {
        return Ok(Box::new(io::Cursor::new(start).chain(file)));
    }
    let no_key =
        || io::Error::new(io::ErrorKind::PermissionDenied, "file is encrypted, but node.snapshot_key_file is not set");
    let key = key.ok_or_else(no_key)?;
    let mut nonce = [0; NONCE_LEN];
    file.read_exact(&mut nonce)?;
    let next = read_block(&mut file)?;
    let decryptor = Some(DecryptorBE32::from_aead(key.cipher(), &nonce.into()));
    Ok(Box::new(DecryptingReader { source: file, decryptor, next, block: Vec::new(), read: 0 }))
}

fn read_block(source: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut block = Vec::with_capacity(BLOCK_LEN + TAG_LEN);
    source.take((BLOCK_LEN + TAG_LEN) as u64).read_to_end(&mut block)?;
    Ok(block)
}

struct DecryptingReader<R> {
    source: R,
    /// `None` after the last block.
    decryptor: Option<DecryptorBE32<XChaCha20Poly1305>>,
    /// The next block, still encrypted.
    next: Vec<u8>,
    block: Vec<u8>,
    /// Read offset in `block`.
    read: usize,
}

impl<R: Read> Read for DecryptingReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.read == self.block.len() {
            let Some(mut decryptor) = self.decryptor.take() else { return Ok(0) };
            let after = read_block(&mut self.source)?;
            self.block = std::mem::replace(&mut self.next, after);
            self.read = 0;
            if self.next.is_empty() {
                decryptor.decrypt_last_in_place(b"", &mut self.block).map_err(cipher_error)?;
            } else {
                decryptor.decrypt_next_in_place(b"", &mut self.block).map_err(cipher_error)?;
                self.decryptor = Some(decryptor);
            }
        }
        let read = (&self.block[self.read..]).read(buffer)?;
        self.read += read;
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn decryption_requires_key_and_intact_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let key = SnapshotKey([7; 32]);
        for length in [0, 1, BLOCK_LEN - 1, BLOCK_LEN, BLOCK_LEN + 1, 3 * BLOCK_LEN] {
            let plain: Vec<u8> = (0..length).map(|at| (at % 251) as u8).collect();
            let mut output = Output::new(File::create(&path).unwrap(), Some(&key)).unwrap();
            plain.chunks(1000).for_each(|part| output.put(part).unwrap());
            output.finish().unwrap();

            let read = |key| {
                let mut all = Vec::new();
                open(&path, key).and_then(|mut file| file.read_to_end(&mut all)).map(|_| all)
            };
            assert_eq!(read(Some(&key)).unwrap(), plain);
            assert!(read(None).unwrap_err().to_string().contains("node.snapshot_key_file"));
            assert!(read(Some(&SnapshotKey([8; 32]))).is_err());
            let sealed = fs::read(&path).unwrap();
            // Truncate by a whole block, then by one byte.
            for cut in [BLOCK_LEN + TAG_LEN, 1] {
                fs::write(&path, &sealed[..sealed.len().saturating_sub(cut).max(MAGIC.len() + NONCE_LEN)]).unwrap();
                assert!(read(Some(&key)).is_err(), "{cut} bytes less than {length}");
            }
        }
        fs::write(&path, "plain").unwrap();
        let mut text = String::new();
        open(&path, Some(&key)).unwrap().read_to_string(&mut text).unwrap();
        assert_eq!(text, "plain");
    }
}
