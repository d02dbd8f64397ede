//! A canary address in the two forms, and under data residency.

use std::net::Ipv4Addr;

use tidings_testkit::broker::Broker;
use tidings_testkit::canary::Canary;
use tidings_testkit::figures::Figures;
use tidings_testkit::udp_client::STARTED;

use super::*;

const ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 213, 77, 191);
const CANARY: Canary = Canary { address: std::net::IpAddr::V4(ADDRESS), peer_id: *b"-CA0001-canarycanary" };

fn announce_canary(cluster: &Cluster, node: &str) {
    let announce = Announce { info_hash: info_hash(1), peer_id: CANARY.peer_id, ..leecher(6881) };
    Client::from_address(cluster.announce(node), ADDRESS).announce(&announce);
}

#[test]
#[ignore = "needs kafka, kcat"]
fn canary_is_absent_from_the_analytics_form() {
    let broker = Broker::start();
    let mut figures = Figures::default();
    let mut cluster = start(Network::loopback(), &[], &[ENABLED]);
    launch(&mut cluster, "eu-1", &[RECOVERY]);
    cluster.wait_ready();
    announce_canary(&cluster, "eu-1");
    wait_for_export(&cluster, &["eu-1"], 1);
    let recovery = files(&cluster, "eu-1");
    assert!(!CANARY.find_in(recovery.as_bytes()).is_empty(), "the search must be able to find it");

    // The files still have the other form when the node starts to send to Kafka.
    cluster.signal("eu-1", rustix::process::Signal::KILL);
    launch(&mut cluster, "eu-1", &[&broker.setting()]);
    cluster.wait_ready();
    announce_canary(&cluster, "eu-1");
    wait_for_export(&cluster, &["eu-1"], 1);
    let topic = broker.dump(&cluster.network, "%k %h %s\\n");
    assert_eq!((topic.lines().count(), count(&cluster, &["eu-1"], "dropped_total")), (1, 1));
    let analytics = files(&cluster, "eu-1").replace(&recovery, "");
    assert_eq!(analytics.lines().count(), 1);
    for (name, text) in [("topic", topic), ("files", analytics), ("log", cluster.log("eu-1"))] {
        figures.zero(&format!("encodings of the canary in the {name}"), CANARY.find_in(text.as_bytes()).len() as u64);
    }
    figures.assert_passed();
}

#[test]
#[ignore = "needs kafka, kcat"]
fn canary_stays_in_a_region_that_keeps_its_peers() {
    let local = Broker::start();
    let shared = Broker::start();
    let mut figures = Figures::default();
    let confined = "cluster.replicate=none";
    let in_region = "events.kafka_region=eu";
    let mut cluster = start(Network::loopback(), &[], &[ENABLED, RECOVERY]);
    for (form, region) in [("analytics", "off"), ("recovery", "off"), ("recovery", "us")] {
        let dir = format!("events.dir={}", cluster.dir.path().join("unused").display());
        let more = [format!("events.form={form}"), format!("events.kafka_region={region}")];
        let settings = [[confined.into(), shared.setting(), dir].as_slice(), &more].concat();
        let (status, log) = cluster.run_until_exit("eu-3", &settings);
        assert!(status.code() == Some(2) && log.contains("use brokers in that region"), "{log}");
    }
    let form_cluster = |cluster: &mut Cluster| {
        launch(cluster, "eu-1", &[confined, in_region, &local.setting()]);
        launch(cluster, "us-1", &[&shared.setting()]);
        cluster.wait_ready();
    };
    form_cluster(&mut cluster);
    announce_canary(&cluster, "eu-1");
    announce(&cluster, "us-1", 2, STARTED);
    wait_for_export(&cluster, &["eu-1", "us-1"], 2);
    drop(cluster);

    let mut cluster = start(Network::loopback(), &[], &[ENABLED, RECOVERY]);
    form_cluster(&mut cluster);
    let run = |node| summary(&replay(&cluster, node, &format!("--brokers {}", local.address)).output().unwrap());
    assert_eq!((&run("us-1")["confined"], &run("eu-1")["changed"]), (&1.into(), &1.into()));
    figures
        .zero("records sent to the other region", cluster.metric("us-1", "tidings_replayed_records_total", &[]) as u64);

    // The node refuses the record too, whatever the client claims.
    let mut record =
        tidings_events::decode_record(local.events(&cluster.network)[0].to_string().as_bytes()).unwrap().unwrap();
    record.region = None;
    let token = tidings_api::Token::read(&cluster.dir.path().join("us-1/admin-token")).unwrap();
    let client = tidings_api::ApiClient::new(&cluster.admin("us-1").to_string(), Some(token));
    let request = tidings_api::ReplayRequest { records: vec![record], dry_run: false };
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let report: Value = runtime.block_on(client.post("/api/v1/replay", &request)).unwrap();
    assert_eq!(report["records"]["confined"], 1);

    std::thread::sleep(Duration::from_secs(1));
    assert_eq!(leechers(&cluster, "eu-1", 1), 1);
    figures.zero("peers in the other region", cluster.metrics("us-1").records() as u64);
    let topic = shared.dump(&cluster.network, "%k %h %s\\n");
    assert_eq!(topic.lines().count(), 1);
    figures.zero("encodings of the canary in the other region's topic", CANARY.find_in(topic.as_bytes()).len() as u64);
    figures.assert_passed();
}
