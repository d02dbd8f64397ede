//! The peers of a reply, from the stores of one or both address families.

use std::net::IpAddr;

use super::Store;
use crate::SwarmKey;
use crate::record::{AddressFamily, Second};
use crate::reply::{Requester, Selection, Viewpoint};
use crate::stamp::Role;

/// The peers of a reply in compact form (BEP 23, BEP 7), and what follows from them.
#[derive(Clone, Debug, Default)]
pub struct Reply {
    /// In the family of the announce.
    pub peers: Vec<u8>,
    /// In the other family.
    pub other_peers: Vec<u8>,
    /// Whether a leecher has asked for peers, and gets no live seeder.
    pub lacks_seeder: bool,
    /// See [`Requester::awaits_seeder`].
    pub awaits_seeder: bool,
    /// Set if a leecher gets no live seeder, although there is one at this private address, which the operator has not
    /// named as a local network.
    pub hidden_seeder: Option<IpAddr>,
}

impl Reply {
    /// Empties the reply, and keeps its memory.
    pub fn clear(&mut self) {
        self.peers.clear();
        self.other_peers.clear();
        self.lacks_seeder = false;
        self.awaits_seeder = false;
        self.hidden_seeder = None;
    }
}

impl<F: AddressFamily> Store<F> {
    /// Fills an empty `reply` for a client of this family. `other` is the store of the other family, if the reply can
    /// carry both.
    pub fn reply<G: AddressFamily>(
        &mut self,
        other: Option<&mut Store<G>>,
        swarm: &SwarmKey,
        requester: &Requester,
        now: Second,
        reply: &mut Reply,
    ) {
        let own = self.select(swarm, requester, now, &mut reply.peers);
        let mut foreign = Selection::default();
        if let Some(other) = other {
            let requester = Requester { want: requester.want_of_other_family(), ..*requester };
            foreign = other.select(swarm, &requester, now, &mut reply.other_peers);
        }
        let is_served = own.is_served || (foreign.is_served && requester.is_likely_dual_stack());
        reply.awaits_seeder = requester.awaits_seeder(is_served);
        reply.lacks_seeder = requester.role == Role::Leecher && requester.want > 0 && !is_served;
        if reply.lacks_seeder {
            reply.hidden_seeder = own.hidden.or(foreign.hidden).filter(|ip| !self.quota.local_networks().names(*ip));
        }
    }

    /// Sets `out` to the peers of this family for `requester`. Equal arguments select the same ones from the same swarm.
    pub(super) fn select(
        &mut self,
        swarm: &SwarmKey,
        requester: &Requester,
        now: Second,
        out: &mut Vec<u8>,
    ) -> Selection {
        out.clear();
        let Some(at) = self.find(swarm.hash, &swarm.info_hash).filter(|_| requester.want > 0) else {
            return Selection::default();
        };
        let view = Viewpoint::new(requester, self.quota.local_networks(), now, self.ttl, self.intervals);
        self.selector.select(&self.swarms[at].peers, &view, out)
    }
}
