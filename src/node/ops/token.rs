//! The token that is required for changes, and for requests from other hosts.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use tidings_common::config::Settings;
use tidings_common::files;

/// The shortest token that is accepted, in bytes.
const SHORTEST: usize = 16;

/// A secret of at least 16 bytes without white space.
#[derive(Clone)]
pub struct Token(String);

/// Why there is no token.
#[derive(Debug, thiserror::Error)]
pub enum TokenError {
    /// The file cannot be read, or is not there and cannot be made.
    #[error("cannot use the token file {}: {error}; change its permissions or ops.token_file", path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// What the system says.
        error: io::Error,
    },
    /// The file has something else in it.
    #[error("{} contains no token: delete it, so that the node makes a new one when it starts", path.display())]
    Malformed {
        /// The file.
        path: PathBuf,
    },
}

impl Token {
    /// The token of a node with these settings, made from `fresh` if its file does not exist yet. `None` if operations are
    /// off, if no path is known for the file, or if the file at the default path cannot be used.
    ///
    /// # Errors
    /// When `ops.token_file` is set and cannot be used.
    pub fn of_node(settings: &Settings, fresh: [u8; 32]) -> Result<Option<Self>, TokenError> {
        let Some(path) = settings.ops_token_file().filter(|_| settings.ops.listen.is_some()) else { return Ok(None) };
        match Self::read_or_create(&path, fresh) {
            Err(error) if settings.ops.token_file.is_none() => {
                tracing::warn!("`tidings leave` will not work, nor will requests from other hosts: {error}");
                Ok(None)
            }
            token => token.map(Some),
        }
    }

    /// The token in a file.
    ///
    /// # Errors
    /// See [`TokenError`].
    pub fn read(path: &Path) -> Result<Self, TokenError> {
        let text = fs::read_to_string(path).map_err(|error| TokenError::Io { path: path.to_owned(), error })?;
        let token = text.trim_ascii();
        if token.len() < SHORTEST || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(TokenError::Malformed { path: path.to_owned() });
        }
        Ok(Self(token.to_owned()))
    }

    fn read_or_create(path: &Path, fresh: [u8; 32]) -> Result<Self, TokenError> {
        match Self::read(path) {
            Err(TokenError::Io { error, .. }) if error.kind() == io::ErrorKind::NotFound => {
                let text = format!("{}\n", hex::encode(fresh));
                files::replace(path, text.as_bytes())
                    .map_err(|error| TokenError::Io { path: path.to_owned(), error })?;
                Self::read(path)
            }
            token => token,
        }
    }

    /// The value of the header `Authorization`.
    pub fn authorization(&self) -> String {
        format!("Bearer {}", self.0)
    }

    /// Whether an `Authorization` header carries this token. Takes the same time wherever the first difference is.
    pub(super) fn is_in(&self, authorization: &[u8]) -> bool {
        let Some(space) = authorization.iter().position(|byte| *byte == b' ') else { return false };
        let (scheme, value) = (&authorization[..space], &authorization[space + 1..]);
        if scheme.eq_ignore_ascii_case(b"Bearer") {
            return self.is(value);
        }
        // Browsers ask their user for a name and a password (RFC 7617).
        let Some(decoded) = scheme.eq_ignore_ascii_case(b"Basic").then(|| STANDARD.decode(value).ok()).flatten() else {
            return false;
        };
        decoded.iter().position(|byte| *byte == b':').is_some_and(|colon| self.is(&decoded[colon + 1..]))
    }

    fn is(&self, token: &[u8]) -> bool {
        let differences = token.iter().zip(self.0.bytes()).fold(0, |all, (a, b)| all | (a ^ b));
        token.len() == self.0.len() && differences == 0
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn settings(file: Option<PathBuf>, data_dir: Option<&Path>) -> Settings {
        let mut settings = Settings::default();
        settings.ops.token_file = file;
        settings.node.data_dir = data_dir.map(Path::to_owned);
        settings
    }

    #[test]
    fn a_token_is_made_once_and_only_its_owner_can_read_it() {
        let dir = tempfile::tempdir().unwrap();
        let settings = settings(None, Some(dir.path()));
        let first = Token::of_node(&settings, [1; 32]).unwrap().unwrap();
        let again = Token::of_node(&settings, [2; 32]).unwrap().unwrap();
        assert_eq!(first.authorization(), again.authorization());
        let path = dir.path().join("ops-token");
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        assert!(Token::read(&path).unwrap().is_in(first.authorization().as_bytes()));
    }

    #[test]
    fn only_the_whole_token_counts() {
        let token = Token("0123456789abcdef".into());
        assert!(token.is_in(b"Bearer 0123456789abcdef") && token.is_in(b"bearer 0123456789abcdef"));
        for wrong in [
            "",
            "Bearer",
            "Bearer ",
            "Bearer 0123456789abcde",
            "Bearer 0123456789abcdef0",
            "Basic 0123456789abcdef",
            "Basic !",
        ] {
            assert!(!token.is_in(wrong.as_bytes()), "{wrong}");
        }
        let basic = |text: &str| token.is_in(format!("Basic {}", STANDARD.encode(text)).as_bytes());
        assert!(basic("operator:0123456789abcdef") && basic(":0123456789abcdef"));
        assert!(!basic("0123456789abcdef") && !basic("0123456789abcdef:") && !basic("a:0123456789abcdeF"));
    }

    #[test]
    fn a_named_file_must_be_usable_and_a_default_one_need_not() {
        let nowhere = Path::new("/nonexistent/directory");
        let error = Token::of_node(&settings(Some(nowhere.join("token")), None), [1; 32]).err().unwrap();
        assert!(error.to_string().contains("ops.token_file"), "{error}");
        assert!(Token::of_node(&settings(None, Some(nowhere)), [1; 32]).unwrap().is_none());
        assert!(Token::of_node(&settings(None, None), [1; 32]).unwrap().is_none());

        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("token");
        fs::write(&file, "short\n").unwrap();
        assert!(matches!(Token::of_node(&settings(Some(file), None), [1; 32]), Err(TokenError::Malformed { .. })));
    }
}
