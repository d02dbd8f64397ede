//! Which peers a client can connect to, and under which address.

use std::net::IpAddr;

use tidings_protocol::{Audience, LocalNetworks, PeerAddr, is_private_peer};

use super::{Intervals, Requester};
use crate::record::{AddressFamily, Record, Second};
use crate::store::Withheld;

/// A client, as it looks at the swarm of one address family.
pub(crate) struct Viewpoint<'a, F: AddressFamily> {
    pub requester: &'a Requester,
    /// The client's own peer. In the other family, it has port 0 and so matches no record.
    pub own_key: F::Key,
    pub local: &'a LocalNetworks,
    /// The address under which the client reaches peers with private ones, if it needs that and there is one.
    pub external: Option<IpAddr>,
    audience: Audience,
    now: Second,
    /// The lifetime of a peer, in seconds.
    ttl: u16,
    overdue_after: u16,
}

impl<'a, F: AddressFamily> Viewpoint<'a, F> {
    #[inline]
    pub(crate) fn new(
        requester: &'a Requester,
        local: &'a LocalNetworks,
        now: Second,
        ttl: u16,
        intervals: Intervals,
    ) -> Self {
        let own_key = F::key_of(requester.peer, requester.client).unwrap_or_default();
        let audience = local.audience(requester.peer.ip());
        let is_outside = matches!(audience, Audience::Internet | Audience::Overlay);
        let external = local.external().get(F::FAMILY).filter(|_| is_outside);
        Self { requester, own_key, local, external, audience, now, ttl, overdue_after: intervals.overdue_after }
    }

    /// Returns a peer's key with the address at which the client reaches it.
    ///
    /// # Errors
    /// The reason why the peer is of no use to this client. An expired one is merely long overdue.
    #[inline]
    pub(crate) fn address(&self, record: &Record<F>) -> Result<F::Key, Withheld> {
        let compact = F::compact(&record.key);
        if compact == F::compact(&self.own_key) {
            Err(Withheld::Itself)
        } else if record.expired(self.now, self.ttl) {
            Err(Withheld::Overdue)
        } else if self.audience.reaches(compact) {
            Ok(record.key)
        } else if is_private_peer(compact) {
            self.translate(&record.key).ok_or(Withheld::PrivateAddress)
        } else {
            Err(Withheld::OverlayAddress)
        }
    }

    fn translate(&self, key: &F::Key) -> Option<F::Key> {
        F::key_of(PeerAddr::new(self.external?, F::peer(*key).port()), F::client(key))
    }

    /// Whether a peer should have announced again by now.
    #[inline]
    pub(crate) fn is_overdue(&self, record: &Record<F>) -> bool {
        record.seen.age(self.now) > self.overdue_after
    }
}
