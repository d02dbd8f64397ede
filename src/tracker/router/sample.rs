//! Reads peers of a swarm without joining it.

use std::net::IpAddr;
use std::time::Duration;

use tidings_cluster::link::Class;
use tidings_cluster::rpc::{TrackerReply, TrackerRequest};
use tidings_protocol::{Announce, Audience, Event, InfoHash, Source};
use tidings_swarm::{Role, Second};

use super::{Router, Unavailable};
use crate::partition::{Partitions, Route};

impl Router {
    /// Returns up to `num_want` IPv4 peers in compact form (BEP 23), for a client that announces over IPv6.
    ///
    /// They only supplement the reply, so the result is empty if two holders fail.
    pub(crate) async fn ipv4_peers(&self, announce: &Announce, client: IpAddr) -> Vec<u8> {
        let audience = self.local_networks.audience(client);
        let Some(cluster) = &self.cluster else {
            return self.ask_for_peers(Route::Here(Source::Owner), announce, audience).await.unwrap_or_default();
        };
        let routes = cluster.routes.load_full();
        let partition = self.owners.partition(self.owners.hash(&announce.info_hash));
        let route = routes.next(partition, &[]);
        let first = self.ask_for_peers(route, announce, audience);
        let Route::Node(_, link, _) = route else { return first.await.unwrap_or_default() };

        let next = routes.next(partition, std::slice::from_ref(&link.target().id));
        let delay = if matches!(next, Route::NoHolder) { Duration::MAX } else { link.hedge_delay() };
        let first = async { first.await.map(Some) };
        let next = self.ask_for_peers(next, announce, audience);
        cluster.hedged(delay, first, next, Option::is_some).await.unwrap_or_default()
    }

    /// Asks a remote holder, or else this node's store.
    async fn ask_for_peers(&self, route: Route<'_>, announce: &Announce, audience: Audience) -> Option<Vec<u8>> {
        let Announce { info_hash, num_want, .. } = *announce;
        let uploader = announce.seeder || announce.event == Event::Paused;
        let (Route::Node(_, link, _), Some(cluster)) = (route, &self.cluster) else {
            return self.local_ipv4_peers(info_hash, uploader, audience, num_want).await.ok();
        };
        let is_public = audience == Audience::Internet;
        let request = TrackerRequest::Ipv4Peers { info_hash: info_hash.0.into(), uploader, num_want, is_public };
        match link.call(Class::Request, &request, link.timeout(cluster.request_timeout)).await {
            Ok(TrackerReply::Swarm { peers }) => Some(peers.into_vec()),
            _ => None,
        }
    }

    pub(super) async fn local_ipv4_peers(
        &self,
        info_hash: InfoHash,
        uploader: bool,
        audience: Audience,
        num_want: u16,
    ) -> Result<Vec<u8>, Unavailable> {
        let key = self.owners.key(info_hash);
        let role = if uploader { Role::Seeder } else { Role::Leecher };
        self.visit_owner(self.owners.owner_of_swarm(key.hash), move |partitions: &mut Partitions, now| {
            // The clock varies enough to spread clients over a swarm, and keeps simulations deterministic.
            let random = tidings_swarm::mix(key.hash ^ now.uptime.as_nanos() as u64);
            let second = Second::new(now.uptime.as_secs());
            if partitions.user_v4.records(&info_hash).is_empty() {
                partitions.v4.sample(&key, role, audience, num_want.into(), second, random)
            } else {
                partitions.user_v4.sample(&key, role, audience, num_want.into(), second, random)
            }
        })
        .await
    }
}
