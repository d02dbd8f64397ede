//! Reads peers of a swarm without joining it.

use std::net::IpAddr;

use tidings_cluster::link::Class;
use tidings_cluster::rpc::{TrackerReply, TrackerRequest};
use tidings_protocol::{Announce, Audience, Counts, Family, InfoHash};
use tidings_swarm::{Role, Second};

use super::{Router, Unavailable};
use crate::partition::{Partitions, Route};

/// Some peers of an IPv4 swarm.
#[derive(Default)]
pub(crate) struct Sample {
    /// In compact form (BEP 23).
    pub peers: Vec<u8>,
    /// The counts of the whole swarm.
    pub counts: Counts,
}

impl Router {
    /// Returns up to `num_want` IPv4 peers for a client that announces over IPv6.
    ///
    /// They only supplement the reply, so the result is empty if the first holder fails.
    pub(crate) async fn ipv4_peers(&self, announce: &Announce, client: IpAddr) -> Sample {
        let audience = self.local_networks.audience(client);
        let Announce { info_hash, num_want, .. } = *announce;
        let uploader = announce.seeder || announce.event == tidings_protocol::Event::Paused;
        let remote = self.cluster.as_ref().and_then(|cluster| {
            match cluster.routes.load().next(self.owners.partition(self.owners.hash(&info_hash)), &[]) {
                Route::Node(_, link, _) => Some((link.clone(), link.timeout(cluster.request_timeout))),
                Route::Here(_) | Route::NoHolder => None,
            }
        });
        let Some((link, timeout)) = remote else {
            return self.local_ipv4_peers(info_hash, uploader, audience, num_want).await.unwrap_or_default();
        };
        let is_public = audience == Audience::Internet;
        let request = TrackerRequest::Ipv4Peers {
            info_hash: info_hash.0.into(),
            uploader,
            num_want,
            with_counts: true,
            is_public,
        };
        match link.call(Class::Request, &request, timeout).await {
            Ok(TrackerReply::Swarm { peers, counts }) => Sample { peers: peers.into_vec(), counts: counts.into() },
            // From an earlier version, during a rolling upgrade.
            Ok(TrackerReply::Peers(peers)) => Sample { peers: peers.into_vec(), counts: Counts::default() },
            _ => Sample::default(),
        }
    }

    pub(super) async fn local_ipv4_peers(
        &self,
        info_hash: InfoHash,
        uploader: bool,
        audience: Audience,
        num_want: u16,
    ) -> Result<Sample, Unavailable> {
        let (key, role) = (self.owners.key(info_hash), if uploader { Role::Seeder } else { Role::Leecher });
        self.visit_owner(self.owners.owner_of_swarm(key.hash), move |partitions: &mut Partitions, now| {
            // The clock varies enough to spread clients over a swarm, and keeps simulations deterministic.
            let random = tidings_swarm::mix(key.hash ^ now.uptime.as_nanos() as u64);
            let second = Second::new(now.uptime.as_secs());
            let peers = match partitions.user_v4.records(&info_hash).is_empty() {
                true => partitions.v4.sample(&key, role, audience, num_want.into(), second, random),
                false => partitions.user_v4.sample(&key, role, audience, num_want.into(), second, random),
            };
            Sample { peers, counts: partitions.counts(Family::V4, &key) }
        })
        .await
    }
}
