//! The guide's searches in Jaeger, run on the spans of a takeover.

use std::thread::sleep;
use std::time::{Duration, UNIX_EPOCH};

use opentelemetry_proto::tonic::trace::v1::status::StatusCode;
use rustix::process::Signal;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::network::Network;
use tidings_testkit::udp_client::{Announce, leecher};
use tidings_testkit::wait::wait_until;

use super::FAST_EXPORT;
use super::receiver::{ExportedSpan, Receiver, text};

const GUIDE: &str = include_str!("../../../docs/guide/opentelemetry.md");
const NODES: [&str; 3] = ["eu-1", "eu-2", "eu-3"];

/// A row of the guide's table.
#[derive(Debug)]
struct Search {
    operation: &'static str,
    tags: Vec<(&'static str, &'static str)>,
}

impl Search {
    fn all() -> Vec<Self> {
        let table = GUIDE.lines().skip_while(|line| !line.starts_with("| To find")).skip(2);
        let rows = table.take_while(|line| line.starts_with('|'));
        rows.map(|row| {
            let cells: Vec<_> = row.split('|').map(|cell| cell.trim().trim_matches('`')).collect();
            Self { operation: cells[2], tags: cells[3].split(' ').map(|tag| tag.split_once('=').unwrap()).collect() }
        })
        .collect()
    }

    /// Jaeger 1.75 and 2.12 want the operation and all tags on one span. Those of its resource count too.
    fn finds(&self, seen: &ExportedSpan) -> bool {
        let value = |key| seen.attribute(key).or_else(|| text(&seen.resource.attributes, key));
        seen.span.name == self.operation && self.tags.iter().all(|(key, tag)| value(key).as_deref() == Some(tag))
    }
}

/// Returns announces for torrents that have the guide's prefix, and whose primary is eu-2.
fn announces(cluster: &Cluster) -> Vec<Announce> {
    let info_hashes = (0..=u8::MAX).map(|number| std::array::from_fn(|at| if at < 19 { 0x5a } else { number }));
    let client = cluster.client("eu-1");
    let is_at_eu_2 = |info_hash: &[u8; 20]| {
        // The API describes only swarms that exist.
        client.announce(&Announce { info_hash: *info_hash, ..leecher(4001) });
        cluster.report("eu-1", &format!("/api/v1/swarms/{}", hex::encode(info_hash)))["regions"][0]["owner"] == "eu-2"
    };
    info_hashes.filter(is_at_eu_2).take(10).map(|info_hash| Announce { info_hash, ..leecher(4001) }).collect()
}

fn follow_a_takeover(settings: &[&str]) {
    let receiver = Receiver::start();
    let mut cluster = Cluster::new(Network::loopback(), &[settings, &[&receiver.setting()]].concat());
    cluster.environment = FAST_EXPORT.to_vec();
    cluster.launch_nodes(&NODES);
    let announces = announces(&cluster);
    let announce = |cluster: &Cluster| cluster.client("eu-1").announce_all(10, announces.clone());
    let is_found = |search: &Search| receiver.spans().iter().any(|seen| search.finds(seen));
    let wait_for_tag = |tag: (&str, &str), act: &mut dyn FnMut()| {
        let search = Search::all().into_iter().find(|search| search.tags[0] == tag).unwrap();
        wait_until(tag.0, || {
            act();
            sleep(Duration::from_millis(300));
            is_found(&search)
        });
    };

    let client = cluster.client("eu-1");
    client.socket.send(&leecher(4001).bytes(client.id, 1)[..50]).unwrap();
    wait_for_tag(("tidings.bypass", "overdue"), &mut || {
        announce(&cluster);
        cluster.pause("eu-2");
        announce(&cluster);
        cluster.resume("eu-2");
    });
    cluster.wait_ready();
    // An announce fails if neither of its holders answers. Only a few of each second are traced for that.
    wait_for_tag(("tidings.sampling.reason", "failed"), &mut || {
        sleep(Duration::from_secs(1));
        cluster.pause("eu-2");
        cluster.pause("eu-3");
        announce(&cluster);
        cluster.resume("eu-2");
        cluster.resume("eu-3");
    });
    cluster.wait_ready();
    cluster.signal("eu-2", Signal::KILL);
    wait_for_tag(("tidings.failover.from", "eu-2"), &mut || announce(&cluster));
    // Gossip forgets a dead node after 20 s.
    sleep(Duration::from_secs(30));

    let returned = UNIX_EPOCH.elapsed().unwrap().as_nanos() as u64;
    cluster.launch("eu-2", &[]);
    cluster.wait_ready();
    announce(&cluster);
    sleep(Duration::from_secs(2));

    let searches = Search::all();
    assert!(searches.len() >= 10, "{searches:?}");
    let in_vain: Vec<_> = searches.iter().filter(|search| !is_found(search)).collect();
    assert!(in_vain.is_empty(), "{in_vain:?}");
    let mut errors = receiver.spans();
    errors.retain(|seen| seen.span.end_time_unix_nano > returned);
    errors.retain(|seen| seen.span.status.as_ref().is_some_and(|status| status.code() == StatusCode::Error));
    assert!(errors.is_empty(), "{errors:?}");
    assert_eq!(NODES.map(|node| cluster.count_log_lines(node, "member_left")), [0; 3]);
}

#[test]
#[ignore = "slow"]
fn each_search_finds_a_span_with_default_sampling() {
    follow_a_takeover(&[]);
}

#[test]
#[ignore = "slow"]
fn each_search_finds_a_span_if_all_are_sampled() {
    follow_a_takeover(&["telemetry.sample_ratio=1"]);
}
