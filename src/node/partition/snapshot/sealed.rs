//! Encrypted snapshots: the file format of [`super::format`], cut into blocks that are encrypted and authenticated in
//! order (XChaCha20-Poly1305 in the STREAM construction of Hoang, Reyhanitabar, Rogaway and Vizár), so that no block
//! can be changed, moved or left out.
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
const NONCE: usize = 19;
const BLOCK: usize = 64 << 10;
const TAG: usize = 16;

/// The key of the snapshots of a node.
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

/// A file that is written, sealed if there is a key.
pub enum Output {
    Plain(File),
    Sealed(Box<Sealed>),
}

pub struct Sealed {
    file: File,
    encryptor: EncryptorBE32<XChaCha20Poly1305>,
    block: Vec<u8>,
}

fn refused(_: chacha20poly1305::Error) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "it was not encrypted with the key in node.snapshot_key, or was changed")
}

impl Output {
    /// # Errors
    /// Those of the system calls, as for the other methods.
    pub fn new(mut file: File, key: Option<&SnapshotKey>) -> io::Result<Self> {
        let Some(key) = key else { return Ok(Self::Plain(file)) };
        let nonce: [u8; NONCE] = rand::random();
        file.write_all(&[&MAGIC[..], &nonce].concat())?;
        let encryptor = EncryptorBE32::from_aead(key.cipher(), &nonce.into());
        Ok(Self::Sealed(Box::new(Sealed { file, encryptor, block: Vec::with_capacity(BLOCK + TAG) })))
    }

    pub fn put(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        let sealed = match self {
            Self::Plain(file) => return file.write_all(bytes),
            Self::Sealed(sealed) => sealed,
        };
        while !bytes.is_empty() {
            // A full block is kept until more follows, as the last block is sealed differently.
            if sealed.block.len() == BLOCK {
                sealed.encryptor.encrypt_next_in_place(b"", &mut sealed.block).map_err(refused)?;
                sealed.file.write_all(&sealed.block)?;
                sealed.block.clear();
            }
            let (now, later) = bytes.split_at(bytes.len().min(BLOCK - sealed.block.len()));
            sealed.block.extend_from_slice(now);
            bytes = later;
        }
        Ok(())
    }

    /// Ends the file, and waits until it is on the disk.
    pub fn finish(self) -> io::Result<()> {
        match self {
            Self::Plain(file) => file.sync_all(),
            Self::Sealed(sealed) => {
                let Sealed { mut file, encryptor, mut block } = *sealed;
                encryptor.encrypt_last_in_place(b"", &mut block).map_err(refused)?;
                file.write_all(&block)?;
                file.sync_all()
            }
        }
    }
}

/// Opens a file that may be sealed.
///
/// # Errors
/// Those of the system calls, and one if it is sealed and there is no key.
pub fn open(path: &Path, key: Option<&SnapshotKey>) -> io::Result<Box<dyn Read>> {
    let mut file = BufReader::new(File::open(path)?);
    let mut start = Vec::new();
    file.by_ref().take(MAGIC.len() as u64).read_to_end(&mut start)?;
    if start != MAGIC {
        return Ok(Box::new(io::Cursor::new(start).chain(file)));
    }
    let no_key =
        || io::Error::new(io::ErrorKind::PermissionDenied, "it is encrypted, and node.snapshot_key is not set");
    let key = key.ok_or_else(no_key)?;
    let mut nonce = [0; NONCE];
    file.read_exact(&mut nonce)?;
    let next = read_block(&mut file)?;
    let decryptor = Some(DecryptorBE32::from_aead(key.cipher(), &nonce.into()));
    Ok(Box::new(Opened { source: file, decryptor, next, block: Vec::new(), read: 0 }))
}

fn read_block(source: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut block = Vec::with_capacity(BLOCK + TAG);
    source.take((BLOCK + TAG) as u64).read_to_end(&mut block)?;
    Ok(block)
}

struct Opened<R> {
    source: R,
    /// `None` after the last block.
    decryptor: Option<DecryptorBE32<XChaCha20Poly1305>>,
    /// Still encrypted.
    next: Vec<u8>,
    block: Vec<u8>,
    /// How much of the block was read.
    read: usize,
}

impl<R: Read> Read for Opened<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.read == self.block.len() {
            let Some(mut decryptor) = self.decryptor.take() else { return Ok(0) };
            let after = read_block(&mut self.source)?;
            self.block = std::mem::replace(&mut self.next, after);
            self.read = 0;
            if self.next.is_empty() {
                decryptor.decrypt_last_in_place(b"", &mut self.block).map_err(refused)?;
            } else {
                decryptor.decrypt_next_in_place(b"", &mut self.block).map_err(refused)?;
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
    fn a_sealed_file_is_read_with_its_key_only() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let key = SnapshotKey([7; 32]);
        for length in [0, 1, BLOCK - 1, BLOCK, BLOCK + 1, 3 * BLOCK] {
            let plain: Vec<u8> = (0..length).map(|at| (at % 251) as u8).collect();
            let mut output = Output::new(File::create(&path).unwrap(), Some(&key)).unwrap();
            plain.chunks(1000).for_each(|part| output.put(part).unwrap());
            output.finish().unwrap();

            let read = |key| {
                let mut all = Vec::new();
                open(&path, key).and_then(|mut file| file.read_to_end(&mut all)).map(|_| all)
            };
            assert_eq!(read(Some(&key)).unwrap(), plain);
            assert!(read(None).unwrap_err().to_string().contains("node.snapshot_key"));
            assert!(read(Some(&SnapshotKey([8; 32]))).is_err());
            let sealed = fs::read(&path).unwrap();
            // A whole block less, and a part of one.
            for cut in [BLOCK + TAG, 1] {
                fs::write(&path, &sealed[..sealed.len().saturating_sub(cut).max(MAGIC.len() + NONCE)]).unwrap();
                assert!(read(Some(&key)).is_err(), "{cut} bytes less than {length}");
            }
        }
        fs::write(&path, "plain").unwrap();
        let mut text = String::new();
        open(&path, Some(&key)).unwrap().read_to_string(&mut text).unwrap();
        assert_eq!(text, "plain");
    }
}
