//! Gossip encryption keys. The first key encrypts and all keys decrypt, which allows rotation without downtime.

use std::path::{Path, PathBuf};
use std::{fmt, io};

use siphasher::sip128::{Hasher128, SipHasher13};

/// Maximum keys in a [`KeyRing`].
pub const MAX_KEYS: usize = 16;

/// An XChaCha20-Poly1305 key.
pub type Key = [u8; 32];

/// Between 1 and [`MAX_KEYS`] gossip keys. The first encrypts; all decrypt.
#[derive(Clone, PartialEq, Eq)]
pub struct KeyRing {
    keys: Vec<Key>,
}

/// Failure to load a key file. Line numbers start at 1.
#[derive(Debug, thiserror::Error)]
pub enum KeyRingError {
    #[error("cannot read the gossip keys {}: {error}", path.display())]
    Read { path: PathBuf, error: io::Error },
    #[error("{}:{line}: not a gossip key: a key is 64 hexadecimal digits", path.display())]
    Malformed { path: PathBuf, line: usize },
    #[error("{} contains no gossip key: expected 64 hexadecimal digits (see tidings cluster keys init)", path.display())]
    Empty { path: PathBuf },
    #[error("{}:{line}: more than {MAX_KEYS} gossip keys: remove old keys", path.display())]
    TooMany { path: PathBuf, line: usize },
}

impl KeyRing {
    /// Reads a file with one key of 64 hexadecimal digits per line. Blank lines and `#` comments are ignored.
    ///
    /// # Errors
    /// Fails if the file is unreadable or malformed, or has no keys or too many.
    pub fn load(path: &Path) -> Result<Self, KeyRingError> {
        let text =
            tidings_common::text::read(path).map_err(|error| KeyRingError::Read { path: path.to_owned(), error })?;
        Self::parse(&text, path)
    }

    /// Parses the contents of a key file. `path` is used only in errors.
    ///
    /// # Errors
    /// Fails if a line is malformed, or if there are no keys or too many.
    pub fn parse(text: &[u8], path: &Path) -> Result<Self, KeyRingError> {
        let mut keys = Vec::new();
        for (at, line) in text.split(|byte| *byte == b'\n').enumerate() {
            let digits = line.split(|byte| *byte == b'#').next().unwrap_or_default().trim_ascii();
            if digits.is_empty() {
                continue;
            }
            let mut key = [0; 32];
            hex::decode_to_slice(digits, &mut key)
                .map_err(|_| KeyRingError::Malformed { path: path.to_owned(), line: at + 1 })?;
            if keys.len() == MAX_KEYS {
                return Err(KeyRingError::TooMany { path: path.to_owned(), line: at + 1 });
            }
            keys.push(key);
        }
        if keys.is_empty() {
            return Err(KeyRingError::Empty { path: path.to_owned() });
        }
        Ok(Self { keys })
    }

    /// Derives a key from the cluster name, for clusters without keys. **This provides no security**; it only keeps
    /// differently named clusters apart.
    pub fn insecure(cluster: &str) -> Self {
        let mut key = [0; 32];
        for (half, salt) in key.chunks_exact_mut(16).zip(0..) {
            let mut hasher = SipHasher13::new_with_keys(0, salt);
            std::hash::Hasher::write(&mut hasher, cluster.as_bytes());
            half.copy_from_slice(&hasher.finish128().as_bytes());
        }
        Self { keys: vec![key] }
    }

    /// Returns the encryption key.
    pub fn first(&self) -> &Key {
        // A ring is never empty.
        &self.keys[0]
    }

    /// Returns all keys, the encryption key first.
    pub fn keys(&self) -> &[Key] {
        &self.keys
    }
}

impl fmt::Debug for KeyRing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "KeyRing({} keys)", self.keys.len())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn parse(text: &str) -> Result<KeyRing, String> {
        KeyRing::parse(text.as_bytes(), Path::new("gossip.keys")).map_err(|error| error.to_string())
    }

    #[test]
    fn parses_keys_in_file_order() {
        let one = "01".repeat(32);
        let two = "AB".repeat(32);
        let ring = parse(&format!("# old and new\n\n  {one} # since May\r\n{two}")).unwrap();
        assert_eq!(ring.first(), &[1; 32]);
        assert_eq!(ring.keys(), [[1; 32], [0xab; 32]]);
        assert_eq!(format!("{ring:?}"), "KeyRing(2 keys)", "keys must not appear in logs");
    }

    #[test]
    fn errors_include_line_number() {
        let key = format!("{}\n", "00".repeat(32));
        assert!(parse("").unwrap_err().starts_with("gossip.keys contains no gossip key"));
        assert!(parse("# only this").unwrap_err().starts_with("gossip.keys contains no gossip key"));
        for bad in ["0", &"0".repeat(63), &"0".repeat(66), &"g".repeat(64), "two words"] {
            assert!(parse(&format!("{key}{bad}")).unwrap_err().starts_with("gossip.keys:2: not a gossip key"), "{bad}");
        }
        assert_eq!(parse(&key.repeat(MAX_KEYS)).unwrap().keys().len(), MAX_KEYS);
        assert!(parse(&key.repeat(MAX_KEYS + 1)).unwrap_err().starts_with("gossip.keys:17: more than 16"));
        assert!(matches!(KeyRing::load(Path::new("/nonexistent")), Err(KeyRingError::Read { .. })));
    }

    #[test]
    fn insecure_key_depends_on_cluster_name() {
        assert_eq!(KeyRing::insecure("a"), KeyRing::insecure("a"));
        assert_ne!(KeyRing::insecure("a"), KeyRing::insecure("b"));
        let [low, high] = [0, 16].map(|at| KeyRing::insecure("a").first()[at..at + 16].to_vec());
        assert_ne!(low, high);
    }

    proptest! {
        #![proptest_config(crate::proptest_config())]

        #[test]
        fn parse_never_panics(text in prop::collection::vec(any::<u8>(), 0..200)) {
            let _ = KeyRing::parse(&text, Path::new("gossip.keys"));
        }
    }
}
