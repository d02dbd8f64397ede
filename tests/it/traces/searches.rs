//! The guide's searches in Jaeger, run on the spans of failures and of planned work.

use std::thread::sleep;
use std::time::{Duration, UNIX_EPOCH};

use rustix::process::{Signal, kill_process};
use tidings_testkit::cluster::Cluster;
use tidings_testkit::collector::{ExportedSpan, Receiver, text};
use tidings_testkit::http;
use tidings_testkit::network::Network;
use tidings_testkit::udp_client::{Announce, leecher};
use tidings_testkit::wait::{assert_converges, wait_until};

use super::FAST_EXPORT;

const GUIDE: &str = include_str!("../../../docs/guide/tracing.md");
const NODES: [&str; 3] = ["eu-1", "eu-2", "eu-3"];
const FAILED: (&str, &str) = ("tidings.outcome", "failed");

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

    /// Returns the row whose last tag is this one.
    fn ending_in(tag: (&str, &str)) -> Self {
        Self::all().into_iter().find(|search| search.tags.last() == Some(&tag)).expect("the guide lacks the row")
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
    let mut cluster = exporting_to(&receiver, settings);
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
    cluster.pause("eu-2");
    wait_until("eu-2 is down", || cluster.member("eu-1", "eu-2")["state"] == "down");
    cluster.resume("eu-2");
    cluster.wait_ready();
    // Only a few announces are replicated with a trace, unless a probe asks for one.
    wait_for_tag(("server.address", "eu-2"), &mut || {
        _ = cluster.try_run("eu-1", &format!("trace announce {}", hex::encode(announces[0].info_hash)), "")
    });
    cluster.signal("eu-2", Signal::KILL);
    wait_for_tag(("tidings.failover.from", "eu-2"), &mut || announce(&cluster));
    // Gossip forgets a dead node after 20 s.
    sleep(Duration::from_secs(30));

    let returned = UNIX_EPOCH.elapsed().unwrap().as_nanos() as u64;
    cluster.launch("eu-2", &[]);
    cluster.wait_ready();
    announce(&cluster);
    cluster.relaunch("eu-2", &[]);
    cluster.wait_ready();
    sleep(Duration::from_secs(2));

    let searches = Search::all();
    assert!(searches.len() >= 14, "{searches:?}");
    // No announce fails here, so `failed_announce_is_found` tests the search for those.
    let in_vain: Vec<_> = searches.iter().filter(|search| search.tags != [FAILED] && !is_found(search)).collect();
    assert!(in_vain.is_empty(), "{in_vain:?}");
    let mut errors = receiver.spans();
    errors.retain(|seen| seen.span.end_time_unix_nano > returned);
    errors.retain(ExportedSpan::has_failed);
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

fn exporting_to(receiver: &Receiver, settings: &[&str]) -> Cluster {
    let mut cluster = Cluster::new(Network::loopback(), &[settings, &[&receiver.setting()]].concat());
    cluster.environment = FAST_EXPORT.to_vec();
    cluster
}

#[test]
#[ignore = "slow"]
fn failed_announce_is_found() {
    let receiver = Receiver::start();
    let mut cluster = exporting_to(&receiver, &["private.enabled=true"]);
    // A new private cluster has no users until all its seeds are up.
    cluster.launch("eu-1", &[]);
    let target =
        http::announce_target(&[7; 20], 7000, "").replacen("/announce", &format!("/announce/{}", "a".repeat(32)), 1);
    let search = Search::ending_in(FAILED);
    wait_until("the search finds the announce", || {
        let _ = http::try_get(cluster.announce("eu-1"), &target);
        receiver.spans().iter().any(|seen| search.finds(seen) && seen.has_failed())
    });
}

/// Returns the changes of `node` that `witness` has exported, in their order.
fn exported_changes(receiver: &Receiver, witness: &str, node: &str) -> Vec<String> {
    let mut spans = receiver.spans();
    spans.retain(|seen| seen.node == witness && seen.attribute("tidings.changed").as_deref() == Some(node));
    spans.sort_by_key(|seen| seen.span.start_time_unix_nano);
    spans.iter().map(|seen| seen.attribute("tidings.change").unwrap()).collect()
}

fn logged_changes(cluster: &Cluster, witness: &str, node: &str) -> Vec<String> {
    let log = cluster.log(witness);
    let lines = log.lines().filter(|line| line.contains(&format!("node={node}")));
    let events = lines.filter_map(|line| line.split_once("member_")?.1.split(|c: char| !c.is_alphabetic()).next());
    events.map(str::to_owned).collect()
}

#[test]
#[ignore = "slow"]
fn each_change_is_one_span_with_the_word_of_the_log() {
    const REGION: [&str; 2] = ["eu-1", "eu-2"];
    let receiver = Receiver::start();
    let mut cluster = exporting_to(&receiver, &[]);
    cluster.launch_nodes(&["eu-1", "eu-2", "us-1"]);
    let mut expected = vec!["joined"];
    let mut expect = |cluster: &Cluster, change| {
        expected.push(change);
        for node in REGION {
            assert_converges(&format!("the log on {node}"), expected.join(" "), || {
                logged_changes(cluster, "us-1", node).join(" ")
            });
            assert_converges(&format!("the spans on {node}"), expected.join(" "), || {
                exported_changes(&receiver, "us-1", node).join(" ")
            });
        }
    };

    for (signal, change) in [(Signal::TERM, "stopped"), (Signal::KILL, "down")] {
        for node in REGION {
            kill_process(cluster.pid(node), signal).unwrap();
        }
        for node in REGION {
            cluster.wait_for_exit(node);
        }
        expect(&cluster, change);
        cluster.launch_nodes(&REGION);
        expect(&cluster, "restarted");
    }
    for node in REGION {
        cluster.pause(node);
    }
    expect(&cluster, "down");
    for node in REGION {
        cluster.signal(node, Signal::CONT);
    }
    expect(&cluster, "recovered");
    assert_eq!(exported_changes(&receiver, "eu-1", "eu-1"), [""; 0]);
}
