//! The servers that are compared.

use std::fmt;

use clap::ValueEnum;
use serde::{Serialize, Serializer};

/// A server and its bind address.
///
/// On a wildcard socket the kernel must choose a source address for every reply, so the two bindings are measured
/// separately.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Subject {
    /// aquatic 0.9 on 127.0.0.1.
    Aquatic,
    /// aquatic 0.9 on 0.0.0.0.
    AquaticWildcard,
    /// Tidings on 127.0.0.1.
    Tidings,
    /// Tidings on 0.0.0.0.
    TidingsWildcard,
    /// The `--reference` build of Tidings on 127.0.0.1.
    #[value(skip)]
    Reference,
    /// Tidings with eight threads on 127.0.0.1.
    #[value(skip)]
    TidingsEightThreads,
    /// Three nodes of Tidings with two threads each, in one region.
    #[value(skip)]
    TidingsCluster,
    /// opentracker on 127.0.0.1.
    #[value(skip)]
    Opentracker,
    /// The bare responder on 127.0.0.1.
    Bare,
    /// The bare responder on 0.0.0.0.
    BareWildcard,
}

impl Subject {
    /// The subjects of `--only`, in measurement order.
    pub const ALL: [Self; 7] = [
        Self::Aquatic,
        Self::AquaticWildcard,
        Self::Tidings,
        Self::TidingsWildcard,
        Self::Reference,
        Self::Bare,
        Self::BareWildcard,
    ];
    /// Subjects measured without `--only`.
    pub const DEFAULT: [Self; 4] = [Self::Aquatic, Self::Tidings, Self::TidingsWildcard, Self::Bare];
    /// Subjects of the paced workload.
    pub const PACED: [Self; 7] = [
        Self::Aquatic,
        Self::Opentracker,
        Self::Tidings,
        Self::TidingsEightThreads,
        Self::TidingsCluster,
        Self::Reference,
        Self::Bare,
    ];

    /// Whether the server's socket is bound to 0.0.0.0.
    pub fn is_wildcard(self) -> bool {
        matches!(self, Self::AquaticWildcard | Self::TidingsWildcard | Self::BareWildcard)
    }

    /// Whether the server keeps no state and looks nothing up.
    pub fn is_bare(self) -> bool {
        matches!(self, Self::Bare | Self::BareWildcard)
    }

    /// The name in tables.
    pub fn name(self) -> &'static str {
        match self {
            Self::Aquatic => "aquatic",
            Self::AquaticWildcard => "aquatic wildcard",
            Self::Tidings => "tidings",
            Self::TidingsWildcard => "tidings wildcard",
            Self::Reference => "reference",
            Self::TidingsEightThreads => "tidings, 8 threads",
            Self::TidingsCluster => "tidings, 3 nodes",
            Self::Opentracker => "opentracker",
            Self::Bare => "bare",
            Self::BareWildcard => "bare wildcard",
        }
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl Serialize for Subject {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}
