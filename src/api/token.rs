//! The admin API's bearer token.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ring::digest::{SHA256, digest};
use rustix::process::geteuid;
use tidings_common::files;
use tidings_config::{SYSTEM_DATA_DIR, Settings};

const MIN_TOKEN_BYTES: usize = 16;

/// Secret that authorizes admin API requests: at least 16 printable ASCII characters, without whitespace.
#[derive(Clone)]
pub struct Token {
    secret: String,
    /// The users of this host to whom it may be sent: those who can read it anyway, and those who run nodes.
    users: Vec<u32>,
}

/// Error from loading a [`Token`].
#[derive(Debug, thiserror::Error)]
pub enum TokenError {
    /// The file cannot be read or created.
    #[error("cannot use the token file {}: {error}; check admin.token_file or cluster.keys_dir", path.display())]
    Io {
        /// Path of the token file.
        path: PathBuf,
        /// Underlying I/O error.
        error: io::Error,
    },
    /// The file's content is too short or has invalid characters.
    #[error("{} contains no valid token: delete it to generate a new one at the next start", path.display())]
    Malformed {
        /// Path of the token file.
        path: PathBuf,
    },
}

impl Token {
    /// Loads a node's token, creating its file from `random` if it does not exist.
    ///
    /// Returns `None` if the admin API is disabled, or the settings imply no path.
    ///
    /// # Errors
    /// Fails if the file is unusable.
    pub fn for_node(settings: &Settings, random: [u8; 32]) -> Result<Option<Self>, TokenError> {
        let Some(path) = settings.admin_token_file().filter(|_| settings.admin.listen.is_some()) else {
            return Ok(None);
        };
        Self::read_or_create(&path, random).map(Some)
    }

    /// Loads the token that grants read access to all nodes. Returns `None` if `cluster.keys_dir` has none.
    ///
    /// # Errors
    /// Fails if the file is unusable.
    pub fn for_readers(settings: &Settings) -> Result<Option<Self>, TokenError> {
        settings.read_token_file().filter(|path| path.exists()).map(|path| Self::read(&path)).transpose()
    }

    /// Reads a token from a file, ignoring surrounding whitespace.
    ///
    /// # Errors
    /// Fails if the file is unreadable or does not contain a valid token.
    pub fn read(path: &Path) -> Result<Self, TokenError> {
        let text = tidings_common::text::read_to_string(path)
            .map_err(|error| TokenError::Io { path: path.to_owned(), error })?;
        let token = text.trim_ascii();
        if token.len() < MIN_TOKEN_BYTES || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(TokenError::Malformed { path: path.to_owned() });
        }
        let token = Self { secret: token.to_owned(), users: vec![0, geteuid().as_raw()] };
        Ok(token.for_owner_of(path).for_owner_of(Path::new(SYSTEM_DATA_DIR)))
    }

    /// Allows the token to be sent to a node that runs as the owner of `path`, if that exists.
    #[must_use]
    pub fn for_owner_of(mut self, path: &Path) -> Self {
        self.users.extend(fs::metadata(path).map(|metadata| metadata.uid()));
        self
    }

    /// Derives the token that grants read access to the nodes with this admin token. The Helm chart computes the same.
    pub fn to_read_token(&self) -> Self {
        let hash = digest(&SHA256, format!("tidings read token {}", self.secret).as_bytes());
        Self { secret: hex::encode(hash), users: self.users.clone() }
    }

    fn read_or_create(path: &Path, random: [u8; 32]) -> Result<Self, TokenError> {
        match Self::read(path) {
            Err(TokenError::Io { error, .. }) if error.kind() == io::ErrorKind::NotFound => {
                let text = format!("{}\n", hex::encode(random));
                files::replace(path, text.as_bytes())
                    .map_err(|error| TokenError::Io { path: path.to_owned(), error })?;
                Self::read(path)
            }
            token => token,
        }
    }

    /// Returns the text of the token.
    pub fn secret(&self) -> &str {
        &self.secret
    }

    pub(crate) fn users(&self) -> &[u32] {
        &self.users
    }

    /// Returns the value for an `Authorization` header: `Bearer TOKEN`.
    pub fn authorization(&self) -> String {
        format!("Bearer {}", self.secret)
    }

    /// Checks whether an `Authorization` header value carries this token, as a bearer token or as a Basic password.
    /// The comparison takes the same time wherever the first difference is.
    pub fn verify(&self, authorization: &[u8]) -> bool {
        let Some(space) = authorization.iter().position(|byte| *byte == b' ') else { return false };
        let scheme = &authorization[..space];
        let value = &authorization[space + 1..];
        if scheme.eq_ignore_ascii_case(b"Bearer") {
            return self.equals(value);
        }
        // Browsers prompt for a user name and a password (RFC 7617).
        let Some(decoded) = scheme.eq_ignore_ascii_case(b"Basic").then(|| STANDARD.decode(value).ok()).flatten() else {
            return false;
        };
        decoded.iter().position(|byte| *byte == b':').is_some_and(|colon| self.equals(&decoded[colon + 1..]))
    }

    fn equals(&self, token: &[u8]) -> bool {
        let differences = token.iter().zip(self.secret.bytes()).fold(0, |all, (a, b)| all | (a ^ b));
        token.len() == self.secret.len() && differences == 0
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use tidings_config::DataDir;

    use super::*;

    fn settings(file: Option<PathBuf>, data_dir: Option<&Path>) -> Settings {
        let mut settings = Settings::default();
        settings.admin.token_file = file;
        settings.node.data_dir = data_dir.map_or(DataDir::Off, |dir| DataDir::Named(dir.to_owned()));
        settings
    }

    #[test]
    fn creates_private_token_file_once() {
        let dir = tempfile::tempdir().unwrap();
        let settings = settings(None, Some(dir.path()));
        let first = Token::for_node(&settings, [1; 32]).unwrap().unwrap();
        let again = Token::for_node(&settings, [2; 32]).unwrap().unwrap();
        assert_eq!(first.authorization(), again.authorization());
        let path = dir.path().join("admin-token");
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        assert!(Token::read(&path).unwrap().verify(first.authorization().as_bytes()));
    }

    #[test]
    fn accepts_only_the_exact_token() {
        let token = Token { secret: "0123456789abcdef".into(), users: Vec::new() };
        assert!(token.verify(b"Bearer 0123456789abcdef") && token.verify(b"bearer 0123456789abcdef"));
        for wrong in [
            "",
            "Bearer",
            "Bearer ",
            "Bearer 0123456789abcde",
            "Bearer 0123456789abcdef0",
            "Basic 0123456789abcdef",
            "Basic !",
        ] {
            assert!(!token.verify(wrong.as_bytes()), "{wrong}");
        }
        let basic = |text: &str| token.verify(format!("Basic {}", STANDARD.encode(text)).as_bytes());
        assert!(basic("operator:0123456789abcdef") && basic(":0123456789abcdef"));
        assert!(!basic("0123456789abcdef") && !basic("0123456789abcdef:") && !basic("a:0123456789abcdeF"));
    }

    #[test]
    fn unusable_file_is_an_error() {
        let nowhere = Path::new("/nonexistent/directory");
        let error = Token::for_node(&settings(Some(nowhere.join("token")), None), [1; 32]).err().unwrap();
        assert!(error.to_string().contains("admin.token_file"), "{error}");
        assert!(Token::for_node(&settings(None, Some(nowhere)), [1; 32]).is_err());
        assert!(Token::for_node(&settings(None, None), [1; 32]).unwrap().is_none());

        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("token");
        fs::write(&file, "short\n").unwrap();
        assert!(matches!(Token::for_node(&settings(Some(file), None), [1; 32]), Err(TokenError::Malformed { .. })));
    }
}
