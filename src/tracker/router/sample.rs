//! Reads peers of a swarm without joining it.

use std::net::IpAddr;

use tidings_cluster::link::Class;
use tidings_cluster::rpc::{TrackerReply, TrackerRequest};
use tidings_protocol::{Announce, Family, InfoHash, PeerAddr, retain_reachable};
use tidings_swarm::{Role, Second};

use super::{Router, Unavailable};
use crate::partition::{Partitions, Route};

impl Router {
    /// Returns up to `num_want` IPv4 peers, in compact form, for a client that announces over IPv6.
    ///
    /// They only supplement the reply, so the result is empty if the first holder fails. `client` is the address
    /// before any translation.
    pub(crate) async fn ipv4_peers(&self, announce: &Announce, client: IpAddr) -> Vec<u8> {
        let mut peers = self.holders_ipv4_peers(announce).await;
        retain_reachable(PeerAddr::new(client, 0), &mut peers, Family::V4.stride());
        peers
    }

    async fn holders_ipv4_peers(&self, announce: &Announce) -> Vec<u8> {
        let Announce { info_hash, num_want, .. } = *announce;
        let uploader = announce.seeder || announce.event == tidings_protocol::Event::Paused;
        let remote = self.cluster.as_ref().and_then(|cluster| {
            match cluster.routes.load().next(self.owners.partition(self.owners.hash(&info_hash)), &[]) {
                Route::Node(_, link, _) => Some((link.clone(), link.timeout(cluster.request_timeout))),
                Route::Here(_) | Route::NoHolder => None,
            }
        });
        let Some((link, timeout)) = remote else {
            return self.local_ipv4_peers(info_hash, uploader, num_want).await.unwrap_or_default();
        };
        let request = TrackerRequest::Ipv4Peers { info_hash: info_hash.0.into(), uploader, num_want };
        match link.call(Class::Request, &request, timeout).await {
            Ok(TrackerReply::Peers(peers)) => peers.into_vec(),
            _ => Vec::new(),
        }
    }

    pub(super) async fn local_ipv4_peers(
        &self,
        info_hash: InfoHash,
        uploader: bool,
        num_want: u16,
    ) -> Result<Vec<u8>, Unavailable> {
        let (key, role) = (self.owners.key(info_hash), if uploader { Role::Seeder } else { Role::Leecher });
        self.visit_owner(self.owners.owner_of_swarm(key.hash), move |partitions: &mut Partitions, now| {
            // The clock varies enough to spread clients over a swarm, and keeps simulations deterministic.
            let random = tidings_swarm::mix(key.hash ^ now.uptime.as_nanos() as u64);
            partitions.v4.sample(&key, role, num_want.into(), Second::new(now.uptime.as_secs()), random)
        })
        .await
    }
}
