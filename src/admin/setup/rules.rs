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

/// The settings that need not have one value in the whole cluster, in the order of the reference.
const RULES: &[(&str, Rule)] = &[
    ("node.id", Exempt),
    ("node.region", Exempt),
    ("node.data_dir", Presence(Region)),
    ("node.convert_to", Exempt),
    ("node.snapshot_key_file", Presence(Region)),
    ("node.startup_timeout", Exempt),
    ("node.shutdown_delay", Value(Region)),
    ("announce.udp_listen", Listener),
    ("announce.udp_proxy_listen", Presence(Region)),
    ("announce.http_listen", Listener),
    ("announce.threads", Exempt),
    ("announce.trusted_proxies", Value(Region)),
    ("announce.proxy_header", Value(Region)),
    ("announce.proxy_protocol", Value(Region)),
    ("announce.http_socket", Presence(Region)),
    ("announce.external_ipv4", Value(Custom)),
    ("announce.external_ipv6", Value(Custom)),
    // Each node may have its own certificate. The chain in use has facts of its own.
    ("tls.cert_file", Presence(Cluster)),
    ("tls.key_file", Exempt),
    ("admin.listen", Exempt),
    ("admin.allowed_hosts", Exempt),
    ("admin.trusted_readers", Value(Region)),
    ("admin.token_file", Exempt),
    ("limits.max_in_flight", Value(Limit { enough: 16_384 })),
    ("limits.max_swarms", Value(Limit { enough: 1_000_000 })),
    ("limits.max_peers", Value(Limit { enough: 2_000_000 })),
    ("limits.max_peers_per_host", Value(Limit { enough: 60_000 })),
    ("limits.max_hint_queue_size", Value(Limit { enough: 8 << 20 })),
    ("limits.max_http_connections", Value(Limit { enough: 16_384 })),
    ("limits.max_connection_memory", Value(Limit { enough: 32 << 20 })),
    ("acl.torrents_file", List),
    ("acl.blocked_networks_file", List),
    ("private.mtls_listen", Presence(Cluster)),
    ("private.client_ca_file", Content),
    ("unit3d.database_url_file", Exempt),
    ("unit3d.api_key_file", Content),
    ("events.dir", Exempt),
    ("events.max_size", Exempt),
    ("events.retention", Value(Region)),
    ("events.kafka_brokers", Value(Region)),
    ("events.kafka_topic", Value(Region)),
    ("events.kafka_properties_file", Presence(Region)),
    ("events.kafka_region", Value(Region)),
    ("emergency.max_requests_per_second", Value(Region)),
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
    ("cluster.secret_file", Exempt),
    ("cluster.weight", Exempt),
    ("cluster.replicate", Value(Region)),
    ("telemetry.otlp_endpoint", Presence(Cluster)),
    ("telemetry.trace_buffer_size", Value(Limit { enough: 1 << 20 })),
    ("telemetry.trusted_probes", Value(Region)),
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
    /// Returns the rule for a setting, given as `section.key`.
    pub fn of(key: &str) -> Self {
        RULES.iter().find(|(listed, _)| *listed == key).map_or(Value(Cluster), |(_, rule)| *rule)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_rule_is_for_a_setting() {
        let entries = tidings_config::Settings::default().entries();
        assert!(RULES.iter().all(|(key, _)| entries.contains_key(*key)));
    }
}
