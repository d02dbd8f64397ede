//! Quota keys: user, host and prefix.
//!
//! Each peer counts against the quotas of its host, of that host's network prefix and, in private mode, of its user.
//! The quotas limit how many records one party can store, and how many places it can take in a reply.

use tidings_protocol::{Host, LocalNetworks};

use crate::record::AddressFamily;

/// A kind of quota key, from the widest to the narrowest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Scope {
    Prefix,
    Host,
    User,
}

/// A user, host or prefix, to which records and places in replies are charged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct QuotaKey {
    pub scope: Scope,
    pub id: u64,
}

impl QuotaKey {
    /// Returns the quota keys of a peer, the narrowest first.
    #[inline]
    pub(crate) fn all<F: AddressFamily>(key: &F::Key, local: &LocalNetworks) -> impl Iterator<Item = Self> + Clone {
        let Host { prefix, id } = host::<F>(key, local);
        let user = F::LAYOUT.has_user().then(|| Self::narrowest::<F>(key, local));
        user.into_iter().chain([Self { scope: Scope::Host, id }, Self { scope: Scope::Prefix, id: prefix }])
    }

    /// Returns the user of a peer, or its host in public mode. The bearers of invite tokens are one user for each host.
    #[inline]
    pub(crate) fn narrowest<F: AddressFamily>(key: &F::Key, local: &LocalNetworks) -> Self {
        match F::client(key).map(|client| client.user) {
            None => Self { scope: Scope::Host, id: host::<F>(key, local).id },
            Some(0) => Self { scope: Scope::User, id: host::<F>(key, local).id },
            // Among the IPv6 multicast prefixes, from which no announce can come.
            Some(user) => Self { scope: Scope::User, id: !u64::from(user) },
        }
    }

    /// Whether a peer is charged to this quota key.
    #[inline]
    pub(crate) fn covers<F: AddressFamily>(self, key: &F::Key, local: &LocalNetworks) -> bool {
        match self.scope {
            Scope::Prefix => self.id == host::<F>(key, local).prefix,
            Scope::Host => self.id == host::<F>(key, local).id,
            Scope::User => self == Self::narrowest::<F>(key, local),
        }
    }
}

#[inline]
pub(crate) fn host<F: AddressFamily>(key: &F::Key, local: &LocalNetworks) -> Host {
    local.host(F::peer(*key).ip())
}
