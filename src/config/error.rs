//! Configuration errors, their source locations, and suggestions for misspelt names.

use std::path::PathBuf;
use std::{fmt, io};

use itertools::Itertools;

use super::declare::{Key, Section};
use super::settings::SECTIONS;
use super::stored::MAX_STORED_BYTES;

/// A value is out of range or conflicts with another setting.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct ValidationError {
    /// The settings involved, as `section.key`.
    pub keys: &'static [&'static str],
    /// The violated constraint and a suggested fix.
    pub message: String,
}

impl ValidationError {
    pub(super) fn new(keys: &'static [&'static str], message: String) -> Self {
        Self { keys, message }
    }
}

/// A configuration error, displayed as `origin: problem`.
#[derive(Debug, thiserror::Error)]
#[error("{origin}: {problem}")]
pub struct Error {
    pub origin: Origin,
    /// The error and its likely fix.
    pub problem: Box<Problem>,
}

impl Error {
    pub(super) fn new(origin: Origin, problem: impl Into<Problem>) -> Self {
        Self { origin, problem: Box::new(problem.into()) }
    }
}

/// The source of a configuration value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The built-in defaults.
    Default,
    /// The configuration file as a whole.
    File(PathBuf),
    /// A line of the configuration file, counted from 1.
    Line(PathBuf, usize),
    /// An environment variable, by name.
    Variable(String),
    /// The text of a `--set` flag.
    Flag(String),
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => f.write_str("default settings"),
            Self::File(path) => write!(f, "{}", path.display()),
            Self::Line(path, line) => write!(f, "{}:{line}", path.display()),
            Self::Variable(name) => f.write_str(name),
            Self::Flag(text) => write!(f, "--set {text}"),
        }
    }
}

/// The cause of a configuration error. A `hint` is either empty or starts with `": "`.
#[derive(Debug, thiserror::Error)]
pub enum Problem {
    #[error("cannot read the configuration file: {0}")]
    Unreadable(#[source] io::Error),
    #[error("invalid TOML ({0}): `tidings config` prints a template")]
    Syntax(String),
    #[error("unknown section [{name}]{hint}")]
    UnknownSection { name: String, hint: String },
    /// A plain value under the name of a section.
    #[error("{0} is a section: write [{0}] on a line of its own and its keys below")]
    NotASection(&'static str),
    #[error("unknown key {name}{hint}")]
    UnknownKey {
        /// `section.key` as written.
        name: String,
        hint: String,
    },
    /// A `TIDINGS_*` environment variable that matches no setting.
    #[error("unknown setting{hint}")]
    UnknownVariable { hint: String },
    #[error("expected --set section.key=value, such as --set announce.interval=30m")]
    NotAnAssignment,
    #[error("{key} takes {expected}, not {found}; example: {example}")]
    WrongType {
        /// `section.key`.
        key: String,
        expected: &'static str,
        /// The value and its type.
        found: String,
        /// A value of the right type.
        example: String,
    },
    /// A value of the right type that the key does not accept.
    #[error("{key} cannot be {value} ({reason}); example: {example}")]
    InvalidValue {
        /// `section.key`.
        key: String,
        value: String,
        reason: String,
        example: String,
    },
    #[error("acl.torrents_file restricts nothing without a mode: set acl.mode to \"allow\" or \"deny\"")]
    ListWithoutMode,
    #[error(
        "{0} belongs to a host or is read only at the start, so it cannot be stored for the cluster: change it in the \
         settings file or the variables of each node, and restart the nodes one at a time"
    )]
    NotStorable(String),
    #[error(
        "telemetry.otlp_endpoint must be \"off\" or an http:// or https:// URL without credentials or a query, such as \
         https://collector.example.org:4317; a key belongs in OTEL_EXPORTER_OTLP_HEADERS on each host"
    )]
    SecretUrl,
    #[error(
        "acl.mode=deny only gives a meaning to a host's own file: store \"allow\" or \"off\". The list denied-torrents \
         applies in every mode"
    )]
    StoredDeny,
    #[error(
        "a private tracker already serves only registered torrents, and acl.mode=allow would refuse all of those that \
         are not in allowed-torrents too"
    )]
    ClosedPrivate,
    #[error("the value of {key} has {bytes} bytes, and the limit is {MAX_STORED_BYTES}")]
    TooLong { key: &'static str, bytes: usize },
    #[error("the value is not valid UTF-8")]
    NotUtf8,
    /// A value out of range, or values that contradict each other.
    #[error(transparent)]
    Invalid(#[from] ValidationError),
}

/// Minimum Jaro-Winkler similarity for a suggestion.
const MIN_SIMILARITY: f64 = 0.75;

/// A hint for an unknown section. If `name` is a key, the hint names its section.
pub(super) fn suggest_section(name: &str) -> String {
    if let Some(home) = section_of(name) {
        return format!(": {name} belongs in [{home}]");
    }
    match nearest(name, SECTIONS.iter().map(|section| section.name)) {
        Some(near) => format!(": did you mean [{near}]?"),
        None => format!(": the sections are {}", SECTIONS.each_ref().map(|section| section.name).join(", ")),
    }
}

/// A hint for an unknown key of a known section.
pub(super) fn suggest_key(&Section { name: section, keys, .. }: &Section, name: &str) -> String {
    let keys = || keys.iter().map(|key| key.key);
    if let Some(home) = section_of(name) {
        return format!(": did you mean {home}.{name}?");
    }
    match nearest(name, keys()) {
        Some(near) => format!(": did you mean {section}.{near}?"),
        None => format!(": the keys of [{section}] are {}", keys().join(", ")),
    }
}

/// A hint for an unknown environment variable.
pub(super) fn suggest_variable(name: &str) -> String {
    let known: Vec<_> = Key::all().map(Key::variable).collect();
    match nearest(name, known.iter().map(String::as_str)) {
        Some(near) => format!(": did you mean {near}?"),
        None => ": unset it, or name it TIDINGS_SECTION__KEY as in TIDINGS_ANNOUNCE__INTERVAL".into(),
    }
}

/// The section that has a key of this name.
fn section_of(key: &str) -> Option<&'static str> {
    Key::all().find(|known| known.key == key).map(Key::section)
}

/// The candidate most similar to the name, if any is similar enough.
fn nearest<'a>(name: &str, candidates: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    // The comparison is quadratic, and a name this long is not a typo.
    if name.len() > 64 {
        return None;
    }
    candidates
        .map(|candidate| (strsim::jaro_winkler(name, candidate), candidate))
        .filter(|(similarity, _)| *similarity >= MIN_SIMILARITY)
        .max_by(|(a, _), (b, _)| a.total_cmp(b))
        .map(|(_, candidate)| candidate)
}
