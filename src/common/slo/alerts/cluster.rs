//! What the nodes report about each other.

use super::left::LEFT;
use crate::slo::alert::Alert;

/// While a node leaves, copies move.
const UNLESS_ANY_LEAVES: &str = "unless on () max(tidings_cluster_node_leaving) == 1";

pub fn alerts() -> Vec<Alert> {
    let mut alerts = members();
    alerts.extend(certificates());
    alerts.extend(copies());
    alerts.extend(replication());
    alerts
}

fn members() -> Vec<Alert> {
    let unless_left = format!("unless on (node) {LEFT} == 1");
    // As seen by nodes that can be scraped: the last view of a dead observer would say that all others are alive.
    let seen =
        |window| format!("(last_over_time(tidings_cluster_node_alive[{window}]) and on (job, instance) up == 1) == 0");
    let down = format!("max by (node) {}\n{unless_left}", seen("3h"));
    // Each side of a cut forgets the nodes of the other one after 15 minutes. However long it lasts, some node sees them alive.
    let split =
        format!("min by (node) {}\nand max by (node) (tidings_cluster_node_alive) == 1\n{unless_left}", seen("7d"));
    let link = format!("tidings_link_up == 0\nand on (instance, node) tidings_cluster_node_alive == 1\n{unless_left}");
    vec![
        Alert::page(
            "TidingsDown",
            "1m",
            "absent(up{job=\"tidings\"} == 1)",
            ["No node can be scraped", "The tracker is down, or Prometheus reaches none of its nodes."],
        ),
        Alert::page(
            "TidingsNodeDown",
            "2m",
            down,
            [
                "The node {{ $labels.node }} is down, and has not left on purpose",
                "Clients that know only this node get no answer; its partitions have a copy less.",
            ],
        ),
        Alert::page(
            "TidingsGossipSplit",
            "2m",
            split,
            [
                "Some nodes see {{ $labels.node }} alive, others do not",
                "The network between nodes is cut, or drops gossip: each side carries on alone and returns only its own new peers.",
            ],
        ),
        Alert::ticket(
            "TidingsLinkDown",
            "5m",
            link,
            [
                "{{ $labels.instance }} hears {{ $labels.node }}, but its link to it does not work",
                "Announces take a longer way, and changes wait.",
            ],
        ),
        Alert::ticket(
            "TidingsClockSkew",
            "5m",
            "max by (node) (abs(tidings_cluster_clock_skew_seconds)) > 10",
            [
                "The clock of {{ $labels.node }} differs by more than 10 s from that of another node",
                "Beyond 60 s a node takes no part in the cluster; until then, older announces may win over newer ones.",
            ],
        ),
        Alert::ticket(
            "TidingsGossipRejected",
            "0s",
            "increase(tidings_gossip_datagrams_total{outcome=\"bad_key_or_cluster\"}[15m]) > 10",
            [
                "{{ $labels.instance }} receives gossip of another cluster, or with another key",
                "A node was set up with wrong keys, a key rotation is incomplete, or a stranger tries to join.",
            ],
        ),
    ]
}

fn certificates() -> Vec<Alert> {
    let expiry = "tidings_cluster_certificate_expiry_timestamp_seconds - time()";
    vec![
        Alert::ticket(
            "TidingsLinkCertificateExpiring",
            "15m",
            format!("{expiry} < 21 * 86400"),
            [
                "The cluster certificate of {{ $labels.instance }} expires within 21 days",
                "Once it has expired, the other nodes close their links to this one.",
            ],
        ),
        Alert::page(
            "TidingsLinkCertificateExpiring",
            "15m",
            format!("{expiry} < 2 * 86400"),
            [
                "The cluster certificate of {{ $labels.instance }} expires within two days, or has expired",
                "Once it has expired, the other nodes close their links to this one.",
            ],
        ),
    ]
}

fn copies() -> Vec<Alert> {
    let under_replicated = format!("max(tidings_cluster_under_replicated_partitions) > 0\n{UNLESS_ANY_LEAVES}");
    let stuck = format!(
        "sum by (instance) (tidings_cluster_partitions{{role=\"placed\"}})\n  \
         - sum by (instance) (tidings_cluster_partitions{{role=\"held\"}}) > 0\n{UNLESS_ANY_LEAVES}"
    );
    let repair = "increase(tidings_cluster_differences_total[30m]) > 10\n\
                  and on (instance) increase(tidings_cluster_differences_total[30m])\n  \
                  > on (instance) 0.5 * increase(tidings_cluster_pulls_total{purpose=\"repair\"}[30m])";
    vec![
        Alert::ticket(
            "TidingsUnderReplicated",
            "15m",
            under_replicated,
            [
                "Partitions have had too few copies for 15 minutes",
                "The loss of another node would lose peers until they announce again.",
            ],
        ),
        Alert::ticket(
            "TidingsHandoffStuck",
            "15m",
            stuck,
            [
                "{{ $labels.instance }} has not got all its partitions for 15 minutes",
                "It answers through other nodes meanwhile; there is a copy less of these partitions.",
            ],
        ),
        Alert::ticket(
            "TidingsRepairNotConverging",
            "30m",
            repair,
            [
                "Copies on {{ $labels.instance }} differ again each time they are compared",
                "Which peers a client gets depends on the node that it asks.",
            ],
        ),
    ]
}

fn replication() -> Vec<Alert> {
    let lag = "tidings_replication_lag_seconds > 10\nand on (instance, node) tidings_cluster_node_alive == 1";
    let hints = "tidings_replication_queue_bytes\n  \
                 > on (instance) group_left () 0.8 * tidings_replication_queue_limit_bytes\n\
                 or increase(tidings_replication_dropped_records_total[15m]) > 0";
    // In a small region, a node that is away on purpose may have been the only replica.
    let unreplicated =
        format!("sum by (instance) (rate(tidings_unreplicated_replies_total[5m])) > 1\nunless on () max({LEFT}) == 1");
    vec![
        Alert::ticket(
            "TidingsReplicationLag",
            "5m",
            lag,
            [
                "Changes have waited for {{ $labels.node }} at {{ $labels.instance }} for more than 10 s",
                "Clients of different nodes or regions do not see each other's new peers.",
            ],
        ),
        Alert::ticket(
            "TidingsHintsOverflowing",
            "0s",
            hints,
            [
                "The changes that {{ $labels.instance }} keeps for {{ $labels.node }} do not fit into its queue",
                "Whole partitions are compared when that node is back, which takes longer than sending the changes.",
            ],
        ),
        Alert::ticket(
            "TidingsUnreplicatedReplies",
            "10m",
            unreplicated,
            [
                "{{ $labels.instance }} keeps answering announces before a replica has them",
                "If that node dies, their peers are missing until they announce again.",
            ],
        ),
        Alert::page(
            "TidingsStaleAnswers",
            "5m",
            "sum by (instance) (rate(tidings_stale_answers_total[5m])) > 0",
            [
                "{{ $labels.instance }} answers from the last known state",
                "No holder of some partitions can be reached: clients get peers that may be gone, and miss new ones.",
            ],
        ),
    ]
}
