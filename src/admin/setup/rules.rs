//! Declares for each setting whether it belongs to the host or to the cluster. That decides both what nodes compare,
//! and what a joining host copies.

use self::Rule::{Content, Exempt, List, Listener, Presence, Value};
use self::Scope::{Cluster, Custom, Limit, Region};

/// The nodes that must agree on a fact.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Scope {
    /// All nodes.
    #[default]
    Cluster,
    /// The nodes of a region.
    Region,
    /// None, but a node must not be the only one to depart from what two or more others do. What a single other
    /// region does is no custom, since each region may have its own.
    Custom,
    /// None, because the fact is a count or size that depends on the hardware. It must not be far below the others',
    /// unless it is at least `enough`.
    Limit { enough: u64 },
}

/// What is compared of a setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// Its value.
    Value(Scope),
    /// Only whether it is set.
    Presence(Scope),
    /// Whether it has addresses, their families within a region, and their ports.
    Listener,
    /// Whether it is set, and the content of the file that it names.
    Content,
    /// Whether it names an access list. The entries in use have facts of their own, which ignore comments and order.
    List,
    /// Nothing, because it belongs to the host.
    Exempt,
}

/// Every setting, in the order of the reference. A test fails if one is missing.
const RULES: &[(&str, Rule)] = &[
    ("node.id", Exempt),
    ("node.region", Exempt),
    ("node.data_dir", Presence(Region)),
    ("node.convert_to", Exempt),
    ("node.snapshot_interval", Value(Cluster)),
    ("node.snapshot_key_file", Presence(Region)),
    ("node.startup_timeout", Exempt),
    ("node.shutdown_delay", Value(Region)),
    ("announce.udp_listen", Listener),
    ("announce.udp_proxy_listen", Presence(Region)),
    ("announce.http_listen", Listener),
    ("announce.interval", Value(Cluster)),
    ("announce.min_interval", Value(Cluster)),
    ("announce.max_numwant", Value(Cluster)),
    ("announce.peer_ttl", Value(Cluster)),
    ("announce.threads", Exempt),
    ("announce.batch_delay", Value(Cluster)),
    ("announce.trusted_proxies", Value(Region)),
    ("announce.proxy_header", Value(Region)),
    ("announce.proxy_protocol", Value(Region)),
    ("announce.http_socket", Presence(Region)),
    ("announce.webtorrent", Value(Cluster)),
    ("announce.webtorrent_interval", Value(Cluster)),
    ("announce.webtorrent_origins", Value(Cluster)),
    ("announce.public_stats", Value(Cluster)),
    ("announce.full_scrape", Value(Cluster)),
    ("announce.local_networks", Value(Cluster)),
    ("announce.external_ipv4", Value(Custom)),
    ("announce.external_ipv6", Value(Custom)),
    // Each node may have its own certificate. The chain in use has facts of its own.
    ("tls.cert_file", Presence(Cluster)),
    ("tls.key_file", Exempt),
    ("tls.shared", Value(Cluster)),
    ("tls.http2", Value(Cluster)),
    ("admin.listen", Exempt),
    ("admin.allowed_hosts", Exempt),
    ("admin.trusted_readers", Value(Region)),
    ("admin.token_file", Exempt),
    ("limits.max_udp_reply_size", Value(Cluster)),
    ("limits.max_in_flight", Value(Limit { enough: 16_384 })),
    ("limits.max_swarms", Value(Limit { enough: 1_000_000 })),
    ("limits.max_peers", Value(Limit { enough: 2_000_000 })),
    ("limits.max_peers_per_host", Value(Limit { enough: 60_000 })),
    ("limits.max_swarm_peers_per_host", Value(Cluster)),
    ("limits.max_hint_queue_size", Value(Limit { enough: 8 << 20 })),
    ("limits.max_http_connections", Value(Limit { enough: 16_384 })),
    ("limits.max_connection_memory", Value(Limit { enough: 32 << 20 })),
    ("limits.max_connection_memory_per_prefix", Value(Cluster)),
    ("limits.http_idle_timeout", Value(Cluster)),
    ("rate_limit.requests_per_second", Value(Cluster)),
    ("rate_limit.torrent_announces_per_second", Value(Cluster)),
    ("rate_limit.burst", Value(Cluster)),
    ("rate_limit.exempt_networks", Value(Cluster)),
    ("acl.mode", Value(Cluster)),
    ("acl.torrents_file", List),
    ("acl.blocked_networks_file", List),
    ("private.enabled", Value(Cluster)),
    ("private.require_tls", Value(Cluster)),
    ("private.upload_factor", Value(Cluster)),
    ("private.download_factor", Value(Cluster)),
    ("private.max_upload_rate", Value(Cluster)),
    ("private.token_key_rotation", Value(Cluster)),
    ("private.max_token_lifetime", Value(Cluster)),
    ("private.mtls_listen", Presence(Cluster)),
    ("private.client_ca_file", Content),
    ("private.checkpoint_interval", Value(Cluster)),
    ("unit3d.database_url_file", Exempt),
    ("unit3d.api_key_file", Content),
    ("unit3d.api_networks", Value(Cluster)),
    ("unit3d.flush_interval", Value(Cluster)),
    ("unit3d.sync_interval", Value(Cluster)),
    ("unit3d.donors", Value(Cluster)),
    ("events.enabled", Value(Cluster)),
    ("events.form", Value(Cluster)),
    ("events.dir", Exempt),
    ("events.max_size", Exempt),
    ("events.retention", Value(Region)),
    ("events.kafka_brokers", Value(Region)),
    ("events.kafka_topic", Value(Region)),
    ("events.kafka_properties_file", Presence(Region)),
    ("events.kafka_region", Value(Region)),
    ("emergency.interval", Value(Cluster)),
    ("emergency.max_requests_per_second", Value(Region)),
    ("cluster.name", Value(Cluster)),
    ("cluster.gossip_listen", Exempt),
    ("cluster.rpc_listen", Exempt),
    ("cluster.advertise_host", Exempt),
    ("cluster.advertise_gossip_port", Exempt),
    ("cluster.advertise_rpc_port", Exempt),
    ("cluster.seeds", Exempt),
    // The keys in use have facts of their own.
    ("cluster.keys_dir", Exempt),
    ("cluster.authority_dir", Exempt),
    ("cluster.join_listen", Exempt),
    ("cluster.issuer", Exempt),
    ("cluster.certificate_validity", Value(Cluster)),
    ("cluster.insecure", Value(Cluster)),
    ("cluster.secret_file", Exempt),
    ("cluster.partitions", Value(Cluster)),
    ("cluster.replicas_per_region", Value(Cluster)),
    ("cluster.weight", Exempt),
    ("cluster.replicate", Value(Region)),
    ("cluster.hedge_delay", Value(Cluster)),
    ("cluster.request_timeout", Value(Cluster)),
    ("cluster.rebalance_delay", Value(Cluster)),
    ("cluster.leave_timeout", Value(Cluster)),
    ("telemetry.otlp_endpoint", Presence(Region)),
    ("telemetry.trace_buffer_size", Value(Limit { enough: 1 << 20 })),
    ("telemetry.sample_ratio", Value(Cluster)),
    ("telemetry.slow_threshold", Value(Cluster)),
    ("telemetry.trusted_probes", Value(Region)),
    ("slo.availability", Value(Cluster)),
    ("slo.correctness", Value(Cluster)),
    ("slo.latency", Value(Cluster)),
    ("slo.region_latency_threshold", Value(Cluster)),
    ("slo.cross_region_latency_threshold", Value(Cluster)),
];

/// Settings that do not matter on a gateway node, which stores no peers.
pub(super) const STORAGE: [&str; 6] = [
    "node.data_dir",
    "node.snapshot_key_file",
    "limits.max_swarms",
    "limits.max_peers",
    "limits.max_peers_per_host",
    "limits.max_hint_queue_size",
];

/// In private mode, a difference in these makes credit or access depend on the node that a client reaches.
pub(super) const CRITICAL: [&str; 3] =
    ["private.upload_factor", "private.download_factor", "private.max_token_lifetime"];

/// Settings that matter only while a node starts, so that changing them calls for no restart.
pub(super) const STARTUP_ONLY: [&str; 3] = ["node.convert_to", "node.startup_timeout", "cluster.seeds"];

impl Rule {
    /// Returns the rule for a setting, given as `section.key`. One that this release does not know is exempt.
    pub fn of(key: &str) -> Self {
        RULES.iter().find(|(listed, _)| *listed == key).map_or(Exempt, |(_, rule)| *rule)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_setting_is_declared_once() {
        let mut declared: Vec<_> = RULES.iter().map(|(key, _)| *key).collect();
        declared.sort_unstable();
        assert_eq!(declared, Vec::from_iter(tidings_config::Settings::default().entries().into_keys()));
    }
}
