//! An independent client, whose measurements the node's metrics must agree with.

use std::time::{Duration, Instant};

use tidings_telemetry::histogram::BOUNDS_MICROS;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::http;
use tidings_testkit::metrics::Metrics;
use tidings_testkit::udp_client::{ANNOUNCE, Announce, Client, be32, leecher};
use tidings_testkit::wait::wait_for_ok;

use super::Fault;
use crate::private::{info_hash, target, text_field};

/// Leaves the node idle between requests.
const PAUSE: Duration = Duration::from_millis(20);

/// What the client saw of one announce.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Seen {
    Served,
    Refused,
    Failed,
}

/// Announces `count` different torrents over UDP, one at a time.
pub fn over_udp(fault: &mut Fault, cluster: &Cluster, node: &str, count: u32) -> Vec<Seen> {
    let client = cluster.client(node);
    observe(fault, cluster, node, count, |number| {
        udp(&client, &Announce { info_hash: info_hash(number), ..leecher(1001) })
    })
}

pub fn udp(client: &Client, announce: &Announce) -> Seen {
    match client.request(&announce.bytes(client.id, 1)) {
        Some(reply) if be32(&reply) == ANNOUNCE => Seen::Served,
        Some(_) => Seen::Refused,
        None => Seen::Failed,
    }
}

/// Announces torrent 1 of a private tracker `count` times over HTTP.
pub fn with_passkey(fault: &mut Fault, cluster: &Cluster, node: &str, passkey: &str, count: u32) -> Vec<Seen> {
    observe(fault, cluster, node, count, |number| match failure(cluster, node, passkey, number) {
        None => Seen::Served,
        // It asks for another try only because the passkey may be new.
        Some(reason) if reason.contains("does not know your passkey") => Seen::Refused,
        Some(reason) if reason.contains("try again") => Seen::Failed,
        Some(_) => Seen::Refused,
    })
}

/// Announces torrent 1 of a private tracker, and returns the failure reason if there is one.
pub fn failure(cluster: &Cluster, node: &str, passkey: &str, uploaded: u32) -> Option<String> {
    let target = target(passkey, 1, &format!("&uploaded={uploaded}"));
    text_field(&cluster.network.enter(&node[..2], || http::get(cluster.announce(node), &target)).body, "failure reason")
}

/// Calls `announce` `count` times, and compares the outcomes and the median latency with the node's metrics.
pub fn observe(
    fault: &mut Fault,
    cluster: &Cluster,
    node: &str,
    count: u32,
    mut announce: impl FnMut(u32) -> Seen,
) -> Vec<Seen> {
    let before = cluster.metrics(node);
    let mut seen = Vec::new();
    let mut latencies = Vec::new();
    for number in 0..count {
        let sent = Instant::now();
        seen.push(announce(number));
        latencies.extend((seen.last() == Some(&Seen::Served)).then(|| sent.elapsed()));
        std::thread::sleep(PAUSE);
    }
    let increase =
        |after: &Metrics, name, labels: &[&str]| (after.sum(name, labels) - before.sum(name, labels)) as usize;
    let expected =
        [Seen::Served, Seen::Refused, Seen::Failed].map(|kind| seen.iter().filter(|it| **it == kind).count());
    let after = wait_for_ok(&format!("{node} counts {expected:?} served, refused and failed"), || {
        let after = cluster.metrics(node);
        let counted = ["outcome=\"ok", "outcome=\"refused", "outcome=\"failed"]
            .map(|outcome| increase(&after, "tidings_requests_total", &["action=\"announce", outcome]));
        if counted == expected { Ok(after) } else { Err(format!("{counted:?}")) }
    });
    fault.figures.note(&format!("{}: served, refused and failed, at both ends", fault.name), format!("{expected:?}"));

    latencies.sort();
    let Some(&median) = latencies.get(latencies.len().saturating_sub(1) / 2) else { return seen };
    let bounds = BOUNDS_MICROS.map(Duration::from_micros);
    let up_to = |bound: &Duration| {
        increase(&after, "tidings_announce_duration_seconds_bucket", &[&format!("le=\"{:?}\"", bound.as_secs_f64())])
    };
    let bucket = bounds.partition_point(|bound| 2 * up_to(bound) < latencies.len());
    let low = bucket.checked_sub(1).map_or(Duration::ZERO, |below| bounds[below]);
    let high = bounds.get(bucket).copied().unwrap_or(Duration::from_secs(60));
    let name = format!("{}: the client's median and the histogram's", fault.name);
    fault.figures.check(&name, format!("{median:.1?}"), format!("≥ {low:?}"), median >= low);
    // The client also waits for the kernel and for its own turn on a core.
    fault.figures.within(&format!("{}: the client's median", fault.name), median, high + Duration::from_millis(5));
    seen
}
