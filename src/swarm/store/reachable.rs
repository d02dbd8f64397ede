//! Gives each client the addresses that it can reach.

use tidings_protocol::is_private_peer;

use super::Store;
use crate::peers::PeerSelection;
use crate::record::AddressFamily;

impl<F: AddressFamily> Store<F> {
    /// Adds peers with private addresses, under the external one, to the public peers in `out[start..]`.
    ///
    /// They are selected separately, because a whole LAN may amount to one port and must not crowd out the others.
    #[inline]
    pub(super) fn add_external(&self, at: usize, selection: &PeerSelection<F>, out: &mut Vec<u8>, start: usize) {
        let external = self.quota.local_networks().external();
        if !selection.is_public || external.get(F::FAMILY).is_none() {
            return;
        }
        let end = out.len();
        let with_private = PeerSelection { is_public: false, ..*selection };
        self.swarms[at].peers.select_reply(&with_private, self.quota.local_networks(), out);
        let selected = out[end..].chunks_exact(F::FAMILY.stride());
        let private: Vec<&[u8]> = selected.filter(|peer| is_private_peer(peer)).collect();
        if private.is_empty() {
            out.truncate(end);
            return;
        }
        let peers = [&out[start..end], &private.concat()[..]].concat();
        out.truncate(start);
        out.extend(external.for_internet(&peers, F::FAMILY, selection.want));
    }
}
