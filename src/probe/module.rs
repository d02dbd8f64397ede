//! Probe modules, selected with `/probe?module=udp_announce&target=udp://HOST:PORT`.

use tidings_protocol::client::{Scheme, TrackerUrl, UrlError};

use crate::spec::Spec;

/// Enough for two URLs.
const MAX_TARGET_BYTES: usize = 1024;

/// Invalid parameters in a `/probe` request.
#[derive(Debug, thiserror::Error)]
pub(crate) enum QueryError {
    #[error("missing target parameter; example: /probe?module=udp_announce&target=udp://HOST:PORT")]
    MissingTarget,
    #[error("unknown module {name:?}; expected one of {}", Module::ALL.map(Module::label).join(", "))]
    UnknownModule { name: String },
    #[error("target exceeds {MAX_TARGET_BYTES} bytes")]
    TargetTooLong,
    #[error("invalid target: {0}")]
    InvalidTarget(#[from] UrlError),
    #[error("module {} requires {expected}", module.label())]
    WrongTarget { module: Module, expected: &'static str },
    #[error("no CA certificates loaded; start the prober with --ca FILE")]
    NoRoots,
}

/// A kind of probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Module {
    UdpAnnounce,
    HttpAnnounce,
    HttpsAnnounce,
    /// One announce followed by a scrape.
    Scrape,
    /// Replication between two targets, in both directions.
    Replication,
    /// All phases on every address that the target resolves to.
    Dns,
    /// TLS handshake only.
    Certificate,
}

impl Module {
    const ALL: [Self; 7] = [
        Self::UdpAnnounce,
        Self::HttpAnnounce,
        Self::HttpsAnnounce,
        Self::Scrape,
        Self::Replication,
        Self::Dns,
        Self::Certificate,
    ];

    /// Name used in URLs and metric labels.
    pub(crate) const fn label(self) -> &'static str {
        match self {
            Self::UdpAnnounce => "udp_announce",
            Self::HttpAnnounce => "http_announce",
            Self::HttpsAnnounce => "https_announce",
            Self::Scrape => "scrape",
            Self::Replication => "replication",
            Self::Dns => "dns",
            Self::Certificate => "certificate",
        }
    }

    /// Default module for a URL scheme.
    pub(crate) const fn for_scheme(scheme: Scheme) -> Self {
        match scheme {
            Scheme::Udp => Self::UdpAnnounce,
            Scheme::Http => Self::HttpAnnounce,
            Scheme::Https => Self::HttpsAnnounce,
        }
    }

    pub(crate) fn parse(name: &str) -> Result<Self, QueryError> {
        let found = Self::ALL.into_iter().find(|module| module.label() == name);
        found.ok_or_else(|| QueryError::UnknownModule { name: name.to_owned() })
    }

    /// Builds the probe of `target`, taking limits and TLS settings from `template`.
    pub(crate) fn spec(self, template: &Spec, target: &str) -> Result<Spec, QueryError> {
        if target.len() > MAX_TARGET_BYTES {
            return Err(QueryError::TargetTooLong);
        }
        let targets = target.split(',').map(str::parse).collect::<Result<Vec<TrackerUrl>, _>>()?;
        let schemes: Vec<_> = targets.iter().map(|target| target.scheme).collect();
        let (valid, expected) = match self {
            Self::UdpAnnounce => (schemes == [Scheme::Udp], "one udp:// target"),
            Self::HttpAnnounce => (schemes == [Scheme::Http], "one http:// target"),
            Self::HttpsAnnounce | Self::Certificate => (schemes == [Scheme::Https], "one https:// target"),
            Self::Scrape | Self::Dns => (schemes.len() == 1, "one target"),
            Self::Replication => (schemes.len() == 2, "two comma-separated targets"),
        };
        if !valid {
            return Err(QueryError::WrongTarget { module: self, expected });
        }
        if schemes.iter().any(|scheme| scheme.is_tls()) && template.tls.is_none() {
            return Err(QueryError::NoRoots);
        }
        Ok(Spec {
            targets,
            independent: template.health_check || self != Self::Replication,
            only_scrape: template.health_check || self == Self::Scrape,
            only_connect: self == Self::Certificate,
            ..template.clone()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn module_names_round_trip() {
        for module in Module::ALL {
            assert_eq!(Module::parse(module.label()).unwrap(), module);
        }
        assert!(Module::parse("icmp").unwrap_err().to_string().contains("udp_announce, http_announce"));
    }
}
