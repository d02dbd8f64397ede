//! Revoked certificates: their lists spread from any node to all others by gossip.

use std::sync::{Arc, Weak};

use super::keys::Keys;
use tidings_cluster::Membership;
use tidings_cluster::link::Links;
use tidings_common::clock::Clock;

/// Adds the lists of other nodes to those of this node, advertises them all, and closes the links of revoked nodes.
/// Ends with the membership.
pub(super) async fn follow(membership: Weak<Membership>, keys: Keys, links: Arc<Links>, clock: Arc<dyn Clock>) {
    let Some(mut heard) = membership.upgrade().map(|membership| membership.revoked()) else { return };
    loop {
        let lists = heard.borrow_and_update().clone();
        let verifier = keys.verifier.load_full();
        let known = verifier.lists().len();
        let refused = lists.iter().filter(|list| !verifier.add_list(list, clock.now())).count();
        let lists = verifier.lists();
        if lists.len() > known {
            tracing::warn!(
                event = "certificates_revoked",
                lists = lists.len(),
                "another node sent a list of revoked certificates"
            );
        }
        if refused > 0 {
            tracing::debug!(event = "revocation_list_refused", refused, "lists that the authority has not signed");
        }
        links.verify_again();
        match membership.upgrade() {
            Some(membership) => membership.set_revoked(&lists),
            None => return,
        }
        tokio::select! {
            changed = heard.changed() => if changed.is_err() { return },
            () = keys.changed.notified() => {}
        }
    }
}
