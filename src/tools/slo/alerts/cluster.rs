//! Membership and replication alerts.

use super::LEFT;
use crate::slo::alert::Alert;

/// Suppresses alerts about the partition movement that a graceful leave causes.
const UNLESS_ANY_LEAVES: &str = "unless on () max(tidings_cluster_node_leaving) == 1";

pub(crate) fn alerts() -> Vec<Alert> {
    let mut alerts = members();
    alerts.extend(certificates());
    alerts.extend(partitions());
    alerts.extend(replication());
    alerts
}

fn members() -> Vec<Alert> {
    let unless_left = format!("unless on (node) {LEFT} == 1");
    // Only live targets count: the last samples of a dead node would report all other nodes as alive.
    let seen =
        |window| format!("(last_over_time(tidings_cluster_node_alive[{window}]) and on (job, instance) up == 1) == 0");
    // A node stays down until it returns or is removed, which outlasts gossip's memory. A partition is not an outage.
    let down = "max by (node) (label_replace(tidings_condition{condition=\"node_down\"}, \"node\", \"$1\", \"subject\", \"(.*)\"))\n\
                unless on (node) max by (node) (tidings_cluster_node_alive) == 1";
    // Each side of a network partition forgets the other after 15 minutes, hence the long lookback.
    let split =
        format!("min by (node) {}\nand max by (node) (tidings_cluster_node_alive) == 1\n{unless_left}", seen("7d"));
    let link =
        format!("tidings_rpc_link_up == 0\nand on (instance, node) tidings_cluster_node_alive == 1\n{unless_left}");
    vec![
        Alert::page(
            "TidingsAllNodesDown",
            "1m",
            "absent(up{job=\"tidings\"} == 1)",
            ["No node can be scraped", "The tracker is down, or Prometheus cannot reach any node."],
        ),
        Alert::page(
            "TidingsNodeDown",
            "2m",
            down,
            [
                "Node {{ $labels.node }} is down",
                "Clients that use only this node get no response, and its partitions have one replica fewer.",
            ],
        ),
        Alert::page(
            "TidingsGossipSplit",
            "2m",
            split,
            [
                "Nodes disagree on whether {{ $labels.node }} is alive",
                "The network is partitioned or drops gossip. Each side keeps serving but sees only its own new peers.",
            ],
        ),
        Alert::ticket(
            "TidingsLinkDown",
            "5m",
            link,
            [
                "The RPC link from {{ $labels.instance }} to {{ $labels.node }} is down, although gossip works",
                "Announces are rerouted and replication is delayed.",
            ],
        ),
        Alert::ticket(
            "TidingsClockSkew",
            "5m",
            "max by (node) (abs(tidings_cluster_clock_skew_seconds)) > 10",
            [
                "Clock skew of {{ $labels.node }} exceeds 10s",
                "Older announces may overwrite newer ones. Above 60s the node is excluded from the cluster.",
            ],
        ),
        Alert::ticket(
            "TidingsGossipRejected",
            "0s",
            "increase(tidings_gossip_datagrams_total{outcome=\"bad_key_or_cluster\"}[15m]) > 10",
            [
                "{{ $labels.instance }} is rejecting gossip with the wrong key or cluster name",
                "A node has the wrong keys, a key rotation is incomplete, or an unauthorised host is trying to join.",
            ],
        ),
    ]
}

fn certificates() -> Vec<Alert> {
    let expiry = "tidings_cluster_certificate_expiry_timestamp_seconds - time()";
    vec![
        Alert::ticket(
            "TidingsNodeCertificateExpiring",
            "15m",
            format!("{expiry} < 21 * 86400"),
            [
                "The cluster certificate of {{ $labels.instance }} expires within 21 days",
                "After expiry, the other nodes close their links to this node.",
            ],
        ),
        Alert::page(
            "TidingsNodeCertificateExpiring",
            "15m",
            format!("{expiry} < 2 * 86400"),
            [
                "The cluster certificate of {{ $labels.instance }} expires within two days, or has expired",
                "After expiry, the other nodes close their links to this node.",
            ],
        ),
    ]
}

fn partitions() -> Vec<Alert> {
    let under_replicated = format!("max(tidings_cluster_under_replicated_partitions) > 0\n{UNLESS_ANY_LEAVES}");
    let stuck = format!(
        "sum by (instance) (tidings_cluster_partitions{{role=\"assigned\"}})\n  \
         - sum by (instance) (tidings_cluster_partitions{{role=\"held\"}}) > 0\n{UNLESS_ANY_LEAVES}"
    );
    let repair = "increase(tidings_cluster_digest_mismatches_total[30m]) > 10\n\
                  and on (instance) increase(tidings_cluster_digest_mismatches_total[30m])\n  \
                  > on (instance) 0.5 * increase(tidings_cluster_pulls_total{purpose=\"repair\"}[30m])";
    vec![
        Alert::ticket(
            "TidingsUnderReplicated",
            "15m",
            under_replicated,
            [
                "Partitions have been under-replicated for 15 minutes",
                "Another node failure would lose peers until they announce again.",
            ],
        ),
        Alert::ticket(
            "TidingsHandoffStuck",
            "15m",
            stuck,
            [
                "Partition handoff to {{ $labels.instance }} has not completed in 15 minutes",
                "Requests are forwarded to other nodes, and the affected partitions have one replica fewer.",
            ],
        ),
        Alert::ticket(
            "TidingsRepairNotConverging",
            "30m",
            repair,
            [
                "Anti-entropy on {{ $labels.instance }} keeps finding digest mismatches",
                "Clients get different peers from different nodes.",
            ],
        ),
    ]
}

fn replication() -> Vec<Alert> {
    let lag = "tidings_replication_lag_seconds > 2\nand on (instance, node) tidings_cluster_node_alive == 1";
    let hints = "tidings_replication_queue_bytes\n  \
                 > on (instance) group_left () 0.8 * tidings_replication_queue_limit_bytes\n\
                 or increase(tidings_replication_dropped_records_total[15m]) > 0";
    // In a small region, a node that left gracefully may have been the only replica.
    let unreplicated =
        format!("sum by (instance) (rate(tidings_unreplicated_replies_total[5m])) > 1\nunless on () max({LEFT}) == 1");
    vec![
        Alert::ticket(
            "TidingsReplicationLag",
            "5m",
            lag,
            [
                "Replication lag from {{ $labels.instance }} to {{ $labels.node }} exceeds 2s",
                "Clients of different nodes or regions do not see each other's new peers.",
            ],
        ),
        Alert::ticket(
            "TidingsHintQueueOverflow",
            "0s",
            hints,
            [
                "The hint queue on {{ $labels.instance }} for {{ $labels.node }} is nearly full or has overflowed",
                "After an overflow the node catches up through anti-entropy, which is slower than replaying hints.",
            ],
        ),
        Alert::ticket(
            "TidingsUnreplicatedReplies",
            "10m",
            unreplicated,
            [
                "{{ $labels.instance }} is replying to announces without a replica acknowledgement",
                "If this node fails, those peers are lost until they announce again.",
            ],
        ),
        Alert::page(
            "TidingsStaleReplies",
            "5m",
            "sum by (instance) (rate(tidings_stale_replies_total[2m])) > 0",
            [
                "{{ $labels.instance }} is serving announces from the stale cache",
                "Some partitions have no reachable holder. Clients get outdated peer lists.",
            ],
        ),
    ]
}
