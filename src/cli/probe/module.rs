//! What a probe over HTTP asks for: `/probe?module=udp_announce&target=udp://HOST:PORT`.

use anyhow::{Context, bail, ensure};

use super::args::Spec;
use tidings_protocol::client::{Scheme, TrackerUrl};

/// The longest target, in bytes: two URLs.
const MAX_TARGET: usize = 1024;

/// What is checked of a target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Module {
    UdpAnnounce,
    HttpAnnounce,
    HttpsAnnounce,
    /// One announce, and the scrape of its swarm.
    Scrape,
    /// Whether each of two targets returns the peers of the other.
    Replication,
    /// All phases at every address of the target's name.
    Dns,
    /// Only the certificate of an HTTPS target.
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

    /// As in URLs and labels.
    pub const fn label(self) -> &'static str {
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

    /// The module that a target on the command line is checked with.
    pub const fn of(scheme: Scheme) -> Self {
        match scheme {
            Scheme::Udp => Self::UdpAnnounce,
            Scheme::Http => Self::HttpAnnounce,
            Scheme::Https => Self::HttpsAnnounce,
        }
    }

    /// The module with this name.
    ///
    /// # Errors
    /// One sentence with all names.
    pub fn parse(name: &str) -> anyhow::Result<Self> {
        let all = Self::ALL.map(Self::label).join(", ");
        let found = Self::ALL.into_iter().find(|module| module.label() == name);
        found.with_context(|| format!("there is no module {name:?}: use one of {all}"))
    }

    /// What to check of a target, with the limits of the command line.
    ///
    /// # Errors
    /// One sentence that says what is wrong with the target.
    pub fn spec(self, template: &Spec, target: &str) -> anyhow::Result<Spec> {
        ensure!(target.len() <= MAX_TARGET, "the target is longer than {MAX_TARGET} bytes");
        let parse = |text: &str| text.parse::<TrackerUrl>().with_context(|| format!("target {text}"));
        let targets = target.split(',').map(parse).collect::<anyhow::Result<Vec<_>>>()?;
        let wanted = if self == Self::Replication { 2 } else { 1 };
        if targets.len() != wanted {
            bail!("module {} takes {wanted} target{}", self.label(), if wanted == 1 { "" } else { "s, with a comma" });
        }
        let scheme = match self {
            Self::UdpAnnounce => Some((Scheme::Udp, "udp://")),
            Self::HttpAnnounce => Some((Scheme::Http, "http://")),
            Self::HttpsAnnounce | Self::Certificate => Some((Scheme::Https, "https://")),
            Self::Scrape | Self::Replication | Self::Dns => None,
        };
        if let Some((scheme, text)) = scheme {
            ensure!(targets[0].scheme == scheme, "module {} takes a target that begins with {text}", self.label());
        }
        let any_https = targets.iter().any(|target| target.scheme == Scheme::Https);
        ensure!(!any_https || template.tls.is_some(), "this prober has no CA certificates: start it with --ca FILE");
        Ok(Spec {
            targets,
            independent: self != Self::Replication,
            only_scrape: self == Self::Scrape,
            only_connect: self == Self::Certificate,
            ..template.clone()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_that_of_one_module() {
        for module in Module::ALL {
            assert_eq!(Module::parse(module.label()).unwrap(), module);
        }
        assert!(Module::parse("icmp").unwrap_err().to_string().contains("udp_announce, http_announce"));
    }
}
