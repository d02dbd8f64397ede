//! A node's identity and cluster addresses.

use std::net::SocketAddr;

use tidings_admin::setup::Warnings;
use tidings_cluster::NodeDescriptor;
use tidings_cluster::link::VERSIONS;
use tidings_cluster::rpc::Hello;
use tidings_common::clock::Clock;
use tidings_common::identity::Label;
use tidings_config::Settings;

use super::advertise::AdvertisedAddrs;
use super::error::ClusterError;
use crate::server::secret::Secret;

pub struct Identity {
    pub me: NodeDescriptor,
    /// Listen address for gossip.
    pub gossip: SocketAddr,
    /// Gossip address advertised to other nodes.
    pub gossip_advertised: SocketAddr,
    /// Listen address for links.
    pub link: SocketAddr,
}

impl Identity {
    /// Builds the identity of this incarnation. Returns `None` for a standalone node.
    ///
    /// # Errors
    /// If the node has no address to advertise.
    pub async fn new(
        settings: &Settings,
        secret: &Secret,
        label: Label,
        clock: &dyn Clock,
        warnings: &mut Warnings,
    ) -> Result<Option<Self>, ClusterError> {
        let cluster = &settings.cluster;
        let (Some(gossip), Some(link)) = (cluster.gossip_listen, cluster.rpc_listen) else { return Ok(None) };
        let Some(advertised) = AdvertisedAddrs::resolve(settings).await? else { return Ok(None) };
        if let Some(notice) = advertised.notice {
            warnings.add(notice);
        }
        let me = NodeDescriptor {
            id: settings.node.id.as_str().into(),
            region: settings.node.region.as_str().into(),
            incarnation: clock.now().wall_millis,
            link: advertised.rpc,
            weight: cluster.weight,
            replicate: cluster.replicate,
            partitions: cluster.partitions,
            replicas: cluster.replicas_per_region,
            peer_ttl: settings.announce.peer_ttl_secs(),
            secret: secret.fingerprint(),
            label,
            versions: VERSIONS,
        };
        Ok(Some(Self { me, gossip, gossip_advertised: advertised.gossip, link }))
    }

    /// Builds the handshake message for links.
    pub(super) fn hello(&self, cluster: &str) -> Hello {
        Hello {
            cluster: cluster.into(),
            node: self.me.id.to_string(),
            region: self.me.region.to_string(),
            incarnation: self.me.incarnation,
            versions: self.me.versions,
            partitions: self.me.partitions,
            replicas: self.me.replicas,
            peer_ttl: self.me.peer_ttl,
            secret: self.me.secret,
            label: self.me.label,
        }
    }
}
