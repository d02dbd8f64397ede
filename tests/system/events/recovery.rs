//! Restoring peers with `tidings events replay`.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tidings_testkit::binary::command;
use tidings_testkit::broker::{Broker, MEMORY, TOPIC};
use tidings_testkit::cluster::Cluster;
use tidings_testkit::delay_line::Wan;
use tidings_testkit::figures::{Figures, choose, is_full_scale};
use tidings_testkit::load::Load;
use tidings_testkit::network::{Namespaces, Network};
use tidings_testkit::tracker::TrackerProcess;
use tidings_testkit::udp_client::{Announce, COMPLETED, Client, STARTED, STOPPED, leecher};
use tidings_testkit::wait::{assert_converges, wait_for_ok, wait_until};

use super::*;

const NODES: [&str; 3] = ["eu-1", "eu-2", "us-1"];

/// The final state of every peer according to the topic: whether it is a seeder, or `None` if it has stopped.
type Oracle = BTreeMap<[u8; 20], BTreeMap<SocketAddr, (u64, Option<bool>)>>;

fn oracle(dump: &str) -> Oracle {
    let mut swarms = Oracle::new();
    for line in dump.lines() {
        let field = |name: &str| line.split_once(&format!("\"{name}\":\"")).unwrap().1.split_once('"').unwrap().0;
        let state = (field("type") != "stopped").then(|| field("role") == "seeder");
        let version = (u64::from_str_radix(field("stamp"), 16).unwrap(), state);
        let swarm = swarms.entry(hex::decode(field("info_hash")).unwrap().try_into().unwrap()).or_default();
        let peer = swarm.entry(field("address").parse().unwrap()).or_insert(version);
        *peer = version.max(*peer);
    }
    swarms
}

/// Returns the numbers of live peers that a node does not return, and of other peers that it does.
fn compare(cluster: &Cluster, node: &str, oracle: &Oracle) -> [u64; 2] {
    let mut client = Client::new(cluster.announce(node));
    let mut wrong = [0, 0];
    for (number, (info_hash, peers)) in oracle.iter().enumerate() {
        if number % 1000 == 0 {
            client.connect();
        }
        let observer = Announce { info_hash: *info_hash, num_want: 200, ..leecher(9) };
        let reply = client.announce(&observer);
        let live: Vec<_> = peers.iter().filter_map(|(peer, (_, state))| Some((peer, (*state)?))).collect();
        assert!(live.len() < 100, "the swarm must fit into a reply");
        wrong[0] += live.iter().filter(|(peer, _)| !reply.peers.contains(peer)).count() as u64;
        let is_other = |peer: &&SocketAddr| peer.port() != 9 && !live.iter().any(|(live, _)| live == peer);
        wrong[1] += reply.peers.iter().filter(is_other).count() as u64;
        wrong[1] += u64::from(reply.seeders).abs_diff(live.iter().filter(|(_, is_seeder)| *is_seeder).count() as u64);
    }
    wrong
}

/// Returns the events that the broker withholds from a reader that resumes at `checkpoint`, one per line. See
/// tests/findings/tansu-memory-fetch-within-batch.sh.
fn withheld_events(broker: &Broker, network: &Network, checkpoint: &Path) -> String {
    let checkpoint: Value = serde_json::from_slice(&fs::read(checkpoint).unwrap()).unwrap();
    let mut withheld = BTreeMap::new();
    for (name, saved) in checkpoint["offsets"].as_object().unwrap() {
        let saved = saved.as_u64().unwrap();
        let (_, partition) = name.split_once('/').unwrap();
        let args = format!("-C -e -q -c 1 -f %o -b {} -t {TOPIC} -p {partition} -o {saved}", broker.address);
        let output = Command::new("kcat").args(args.split(' ')).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        let first = String::from_utf8(output.stdout).unwrap();
        let end = if first.is_empty() { u64::MAX } else { first.parse().unwrap() };
        withheld.insert(partition, saved..end);
    }
    let mut events = String::new();
    for line in broker.dump(network, "%p %o %s\\n").lines() {
        let [partition, offset, event] = line.splitn(3, ' ').collect::<Vec<_>>()[..] else { panic!("{line}") };
        if withheld.get(partition).is_some_and(|offsets| offsets.contains(&offset.parse().unwrap())) {
            events.extend([event, "\n"]);
        }
    }
    events
}

#[test]
#[ignore = "needs kafka, kcat"]
fn lost_cluster_is_restored_from_the_topic() {
    let broker = Broker::start();
    let mut figures = Figures::default();
    let peers = choose(5000, 1_000_000);
    let old = start(Network::loopback(), &NODES, &[ENABLED, RECOVERY, &broker.setting()]);
    let mut args = format!("--fill --peers {peers} --swarms {0} --mode open --rate {0} --duration 5s", peers / 25);
    args += " --distribution uniform --stops 0.4 --completes 0.2";
    args.extend(NODES.map(|node| format!(" --target udp://{}", old.announce(node))));
    Load::spawn(command(None), &args).expect_success();
    wait_for_export(&old, &NODES, peers);
    figures.zero("events dropped", count(&old, &NODES, "dropped_total"));
    let stored = old.metrics("us-1").store_totals();
    drop(old);

    let new = start(Network::loopback(), &NODES, &[]);
    let dump = broker.dump(&new.network, "%s\\n");
    let source = format!("--brokers {}", broker.address);
    let expected = oracle(&dump);
    let events = dump.lines().count() as u64;
    let stopped = expected.values().flat_map(BTreeMap::values).filter(|(_, state)| state.is_none()).count() as u64;
    figures.note("events, and peers that have stopped", format!("{events}, {stopped}"));
    assert!(stopped > peers / 50);
    assert_eq!(stored[1] + stored[2] + stopped, peers, "the topic agrees with the old cluster");
    let dry = summary(&replay(&new, "eu-1", &format!("{source} --dry-run --rate 0")).output().unwrap());
    assert_eq!((dry["changed"].as_u64(), new.metrics("us-1").records()), (Some(events), 0.0));

    let slow = format!("{source} --rate {}", peers / 10);
    let mut killed = replay(&new, "eu-1", &slow).stdout(Stdio::null()).spawn().unwrap();
    let checkpoint = new.dir.path().join("tidings-replay.json");
    wait_until("a quarter is restored", || checkpoint.exists() && new.metrics("us-1").records() > peers as f64 / 4.0);
    killed.kill().unwrap();
    assert!(!killed.wait().unwrap().success(), "the run ended before it was killed");
    let withheld = withheld_events(&broker, &new.network, &checkpoint);
    figures.note("events that the broker withholds from a resumed run", withheld.lines().count());
    let resumed = summary(&replay(&new, "eu-1", &source).output().unwrap());
    let read = resumed["events"].as_u64().unwrap();
    figures.check(
        "events read after the kill",
        read,
        format!("< {events}"),
        resumed["resumed"] == true && read < events,
    );
    fs::write(new.dir.path().join("withheld"), withheld).unwrap();
    summary(&replay(&new, "eu-1", "withheld").output().unwrap());
    let again = summary(&replay(&new, "eu-1", &source).output().unwrap());
    assert_eq!((again["events"].as_u64(), checkpoint.exists()), (Some(events), false));
    figures.zero("changes by a second run", again["changed"].as_u64().unwrap());

    for node in NODES {
        wait_for_ok("the replicas have caught up", || {
            Some(new.metrics(node).store_totals()).filter(|it| it[1..3] == stored[1..3]).ok_or("different totals")
        });
    }
    let last = summary(&replay(&new, "us-1", &source).output().unwrap());
    figures.zero("changes by a run in the other region", last["changed"].as_u64().unwrap());
    for node in ["eu-2", "us-1"] {
        let [missing, extra] = compare(&new, node, &expected);
        figures.zero(&format!("{node}: live peers that are not returned"), missing);
        figures.zero(&format!("{node}: stopped or wrong peers"), extra);
    }
    figures.assert_passed();
}

/// The mock cluster listens only on loopback, so the short form follows the other region's files instead.
#[test]
#[ignore = "needs kafka, root, ip, iptables"]
fn isolated_region_is_backfilled() {
    let network = Network::Namespaces(Namespaces::new(&["eu", "us"]));
    network.within("eu", |network| {
        let broker = is_full_scale().then(|| Broker::tansu(network.ip("eu-3").into(), MEMORY));
        let sink = broker.as_ref().map_or(ENABLED.into(), Broker::setting);
        let cluster = start(network, &["eu-1", "us-1", "us-2"], &[ENABLED, RECOVERY, &sink]);
        announce(&cluster, "eu-1", 0, STARTED);
        wait_until("the regions replicate", || leechers(&cluster, "us-1", 0) == 1);
        for (protocol, ports) in [("udp", "7071"), ("tcp", "7072")] {
            for (chain, side) in [("INPUT", "-s"), ("OUTPUT", "-d")] {
                for port in ["--dport", "--sport"] {
                    let other = format!("{}/24", cluster.network.ip("eu-1"));
                    let rule = ["-A", chain, side, &other, "-p", protocol, port, ports, "-j", "DROP"];
                    cluster.network.namespaces().iptables("us", &rule);
                }
            }
        }
        let torrents = choose(50, 2000);
        for torrent in 1..=torrents {
            announce(&cluster, "eu-1", torrent, STARTED);
        }
        announce(&cluster, "eu-1", 0, STOPPED);
        wait_until("the other region is down", || {
            cluster.metric("us-1", "tidings_cluster_members", &["\"up\""]) == 2.0
        });
        assert_eq!([0, 1].map(|torrent| leechers(&cluster, "us-1", torrent)), [1, 0], "the regions are cut off");

        let source = broker.as_ref().map_or("eu-1/events".into(), |it| format!("--brokers {}", it.address));
        let follower = replay(&cluster, "us-1", &format!("{source} --follow")).stdout(Stdio::piped()).spawn().unwrap();
        let is_known = |torrent| leechers(&cluster, "us-2", torrent) == 1;
        wait_until("the backlog is merged", || (1..=torrents).all(is_known) && !is_known(0));
        let started = Instant::now();
        let mut figures = Figures::default();
        announce(&cluster, "eu-1", torrents + 1, STARTED);
        announce(&cluster, "eu-1", 1, STOPPED);
        wait_until("new events are merged", || is_known(torrents + 1) && !is_known(1));
        figures.within("delay of a new peer", started.elapsed(), Duration::from_secs(5));
        for node in ["us-1", "us-2"] {
            wait_until("both copies have them", || cluster.metrics(node).store_totals()[1] == u64::from(torrents));
        }
        kill_process(Pid::from_child(&follower), Signal::TERM).unwrap();
        summary(&follower.wait_with_output().unwrap());
        figures.assert_passed();
    });
}

#[test]
#[ignore = "acceptance"]
fn distant_broker_and_owner_lose_no_event() {
    let wan = Wan::round_trip_millis(200).loss_percent(1.0);
    let peers = 20_000;
    Network::wan(&[("eu", "us", wan)]).within("eu", |network| {
        let broker = Broker::tansu(network.ip("eu-3").into(), MEMORY);
        let mut figures = Figures::default();
        let mut cluster = start(network, &["us-1"], &[ENABLED, RECOVERY, &broker.setting()]);
        let target = cluster.announce("us-1");
        // All peers share one address, so a large swarm would exceed `limits.max_swarm_peers_per_host`.
        let args = format!("--distribution uniform --fill --duration 0s --peers {peers} --target udp://{target}");
        let started = Instant::now();
        Load::spawn(cluster.network.command("us", &binary()), &args).expect_success();
        wait_for_export(&cluster, &["us-1"], peers);
        figures.note("time to export", format!("{:.1?}", started.elapsed()));
        cluster.signal("us-1", Signal::KILL);

        // The only holder is in the other region, so each record crosses the link twice.
        cluster.launch("eu-1", &[]);
        let seed = format!("cluster.seeds=['{}']", cluster.gossip("eu-1"));
        launch(&mut cluster, "us-2", &["cluster.weight=0", &seed]);
        cluster.wait_for_readyz("us-2");
        let started = Instant::now();
        let result = summary(&replay(&cluster, "us-2", &format!("--brokers {}", broker.address)).output().unwrap());
        figures.note("time to replay", format!("{:.1?}", started.elapsed()));
        assert_eq!((&result["events"], &result["without_peer"]), (&peers.into(), &0.into()), "{result}");
        figures.check("peers restored", &result["changed"], peers, result["changed"] == peers);
        // The readiness probe has left a tombstone, so only live peers are compared.
        assert_converges("the holder's peers", peers, || cluster.metrics("eu-1").store_totals()[1..3].iter().sum());
        figures.note("the holder's tombstones", cluster.metrics("eu-1").store_totals()[3]);
        figures.assert_passed();
    });
}

/// Returns the events of a peer that completes, one that stops and one that stays, in the torrents 1 to 3.
fn sample_events() -> Vec<String> {
    let cluster = start(Network::loopback(), &["eu-1"], &[ENABLED, RECOVERY]);
    for torrent in 1..=3 {
        announce(&cluster, "eu-1", torrent, STARTED);
    }
    let completed = Announce { info_hash: info_hash(1), event: COMPLETED, left: 0, ..leecher(6881) };
    Client::new(cluster.announce("eu-1")).announce(&completed);
    announce(&cluster, "eu-1", 2, STOPPED);
    wait_for_export(&cluster, &["eu-1"], 5);
    files(&cluster, "eu-1").lines().map(str::to_owned).collect()
}

fn shifted(event: &str, torrent: u32, millis: i64) -> String {
    let mut event: Value = serde_json::from_str(event).unwrap();
    event["info_hash"] = hex::encode(info_hash(torrent)).into();
    event["time"] = (event["time"].as_i64().unwrap() + millis).into();
    let stamp = i64::from_str_radix(event["stamp"].as_str().unwrap(), 16).unwrap() + (millis << 20);
    event["stamp"] = format!("{stamp:016x}").into();
    event.to_string()
}

#[test]
#[ignore = "slow"]
fn bad_old_and_reordered_events_do_no_harm() {
    let mut events = sample_events();
    let mut cluster = start(Network::loopback(), &["eu-1"], &[]);
    events.reverse();
    let first = events[4].clone();
    events.extend([
        "{not json".into(),
        first.replace("\"version\":1", "\"version\":2"),
        shifted(&first, 4, -3_700_000),
        shifted(&first, 5, -3_000_000),
        shifted(&first, 6, 3_000_000),
    ]);
    fs::write(cluster.dir.path().join("dump"), events.join("\n")).unwrap();
    let run = |cluster: &Cluster, arguments: &str| replay(cluster, "eu-1", arguments).output().unwrap();
    let state = |cluster: &Cluster| Client::new(cluster.announce("eu-1")).scrape(&[1, 2, 3, 4, 5, 6].map(info_hash));

    let output = run(&cluster, "dump --since 10m");
    assert_eq!(output.status.code(), Some(3));
    for text in
        ["dump offset 5: malformed event", "dump offset 6: unknown event version 2", "ahead of the node's clock"]
    {
        assert!(errors(&output).contains(text), "{}", errors(&output));
    }
    assert_eq!(state(&cluster), [[1, 1, 0], [0; 3], [0, 0, 1], [0; 3], [0; 3], [0; 3]]);
    let counts: Value = serde_json::from_slice(&run(&cluster, "dump").stdout).unwrap();
    let counts = ["changed", "unchanged", "expired", "invalid", "skipped"].map(|name| counts[name].as_u64().unwrap());
    assert_eq!(
        (counts, state(&cluster)[..5].to_vec()),
        ([1, 5, 1, 1, 2], vec![[1, 1, 0], [0; 3], [0, 0, 1], [0; 3], [0, 0, 1]])
    );

    fs::write(cluster.dir.path().join("junk"), "junk").unwrap();
    assert!(errors(&run(&cluster, "junk")).contains("error: no event is readable"));
    assert!(errors(&run(&cluster, "dump --checkpoint dump")).contains("is not a checkpoint"));
    let admin = cluster.admin("eu-1");
    assert_eq!(tidings_testkit::http::send(admin, "POST /api/v1/replay", "").unwrap().status, 401);

    // A checkpoint does not apply to another file of the same name.
    let peers = |first: u32| (first..first + 100).map(|it| shifted(&events[4], it, 0) + "\n").collect::<String>();
    fs::write(cluster.dir.path().join("peers"), peers(100)).unwrap();
    let mut slow = replay(&cluster, "eu-1", "peers --rate 5").spawn().unwrap();
    wait_until("it has a checkpoint", || cluster.dir.path().join("tidings-replay.json").exists());
    let _ = (slow.kill(), slow.wait());
    fs::write(cluster.dir.path().join("peers"), peers(200)).unwrap();
    assert_eq!(summary(&run(&cluster, "peers"))["changed"], 100);

    // A follower notices that the node has lost its peers.
    let mut follower = replay(&cluster, "eu-1", "peers --follow --checkpoint follower").spawn().unwrap();
    wait_until("it has caught up", || cluster.dir.path().join("follower").exists());
    cluster.signal("eu-1", Signal::KILL);
    let token = format!("admin.token_file={}", cluster.dir.path().join("eu-1/admin-token").display());
    cluster.start_node_with("eu-1", &[token]);
    cluster.wait_ready();
    wait_until("the peers are back", || leechers(&cluster, "eu-1", 200) == 1);
    let _ = (follower.kill(), follower.wait());
}

#[test]
#[ignore = "needs kafka, kcat"]
fn offsets_lost_to_retention_are_an_error() {
    let broker = Broker::mock();
    let event = sample_events().remove(2);
    let cluster = start(Network::loopback(), &["eu-1"], &[]);
    let run = |more: &str| replay(&cluster, "eu-1", &format!("--brokers {} {more}", broker.address)).output().unwrap();
    broker.produce(&format!("junk\n{event}\n"));
    let output = run("");
    assert!(errors(&output).contains("tidings-announces/0 offset 0: malformed event"), "{}", errors(&output));
    assert_eq!(summary(&output)["changed"], 1);

    let follower = replay(&cluster, "eu-1", &format!("--brokers {} --follow", broker.address))
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    broker.produce(&format!("{}\n", shifted(&event, 7, 0)));
    wait_until("the follower has the new peer", || leechers(&cluster, "eu-1", 7) == 1);
    kill_process(Pid::from_child(&follower), Signal::STOP).unwrap();
    // A partition of the mock cluster keeps about 5 MiB.
    broker.produce(&format!("{event}{}\n", " ".repeat(10_000)).repeat(1200));
    kill_process(Pid::from_child(&follower), Signal::CONT).unwrap();
    let first = broker.dump(&cluster.network, "%o\\n").lines().next().unwrap().parse::<u64>().unwrap();
    let output = run("");
    let gap = format!("tidings-announces/0: offsets 0 to {} have been deleted", first - 1);
    assert!(output.status.code() == Some(1) && errors(&output).contains(&gap), "{}", errors(&output));
    let output = follower.wait_with_output().unwrap();
    let ending = format!(" to {} have been deleted", first - 1);
    assert!(output.status.code() == Some(1) && errors(&output).contains(&ending), "{}", errors(&output));
    let allowed = summary(&run("--allow-gaps"));
    assert_eq!((&allowed["gaps"][0], &allowed["events"]), (&gap.into(), &(1203 - first).into()));
    assert_eq!(summary(&run("--since 1ms"))["gaps"], Value::Array(Vec::new()), "they were too old to matter");
}

#[test]
#[ignore = "slow"]
fn standalone_node_remembers_a_stop_that_precedes_the_replay() {
    let events = sample_events();
    let dir = tempfile::tempdir().unwrap();
    let node = TrackerProcess::start(&[ENABLED.into(), format!("node.data_dir={}", dir.path().display())]);
    let peer = tidings_events::Event::decode(events[2].as_bytes()).unwrap().address.unwrap();
    let client = Client::from_address(node.udp[0], peer.ip());
    client.announce(&Announce { info_hash: info_hash(3), event: STOPPED, ..leecher(6881) });
    fs::write(dir.path().join("dump"), events.join("\n")).unwrap();
    let arguments = format!("events replay dump --json --token-file admin-token --admin {}", node.admin);
    summary(&command(None).args(arguments.split(' ')).current_dir(&dir).output().unwrap());
    assert_eq!(client.scrape(&[info_hash(1), info_hash(3)]), [[1, 1, 0], [0; 3]]);
}
