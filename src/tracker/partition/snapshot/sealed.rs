//! Encryption of snapshot frames with XChaCha20-Poly1305.
//!
//! Nonces are random. A counter would repeat when a torn frame is overwritten after a crash.

use chacha20poly1305::aead::{Aead, Payload};
use chacha20poly1305::{Error, KeyInit, XChaCha20Poly1305};

const NONCE_LEN: usize = 24;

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
