//! From announces to files and topics.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::thread::sleep;

use rdkafka::types::{RDKafkaApiKey, RDKafkaRespErr};
use rustix::process::Signal;
use tidings_testkit::binary::command;
use tidings_testkit::broker::{Broker, TOPIC};
use tidings_testkit::figures::{Figures, choose};
use tidings_testkit::traffic;
use tidings_testkit::udp_client::{COMPLETED, STARTED, STOPPED, be32};

use super::*;
use crate::private::{passkey, target};

const NODES: [&str; 2] = ["eu-1", "eu-2"];

fn text(event: &Value, field: &str) -> String {
    event[field].as_str().unwrap_or_else(|| panic!("no {field} in {event}")).into()
}

#[test]
#[ignore = "needs kafka, kcat"]
fn outage_and_restart_lose_no_event() {
    let mut broker = Broker::start_durable();
    let mut figures = Figures::default();
    let mut cluster = start(Network::loopback(), &NODES, &[ENABLED, &broker.setting()]);
    let outage = choose(6, 120);
    let mut client = cluster.client("eu-1");
    let mut sent = 0;
    // Each announce has its own torrent. The client panics on an error or a missing reply.
    let load = || {
        client.announce(&Announce { info_hash: info_hash(sent), ..leecher(6881) });
        sent += 1;
        if sent % 1000 == 0 {
            client.connect();
        }
    };
    traffic::beside(Duration::from_micros(choose(2000, 500)), [load], || {
        wait_until("events arrive", || count(&cluster, &NODES, "delivered_total") > 100);
        broker.stop();
        sleep(Duration::from_secs(outage / 2));
        cluster.stop("eu-2");
        cluster.launch("eu-2", &[]);
        cluster.wait_ready();
        sleep(Duration::from_secs(outage / 2));
    });
    figures.note("announces, all answered", sent);
    figures.note("backlog at the end of the outage", count(&cluster, &NODES, "backlog"));
    // The spool also survives a kill.
    sleep(Duration::from_secs(1));
    assert!(count(&cluster, &["eu-1"], "backlog") > 0);
    cluster.signal("eu-1", Signal::KILL);
    cluster.launch("eu-1", &[]);
    cluster.wait_ready();
    broker.resume();
    wait_for_export(&cluster, &NODES, 0);

    let events = broker.events(&cluster.network);
    let mut ids = BTreeMap::<_, BTreeSet<_>>::new();
    for event in events.iter() {
        ids.entry(text(event, "info_hash")).or_default().insert(text(event, "id"));
    }
    let missing = (0..sent).filter(|torrent| !ids.contains_key(&hex::encode(info_hash(*torrent)))).count();
    figures.zero("announces without an event", missing as u64);
    let distinct = ids.values().flatten().collect::<BTreeSet<_>>().len();
    figures.check("distinct IDs", distinct, sent, distinct == sent as usize);
    figures.note("events sent twice", events.len() - distinct);
    figures.assert_passed();
}

#[test]
#[ignore = "needs kafka, kcat"]
fn full_spool_drops_the_oldest_events_and_counts_them() {
    let mut broker = Broker::mock();
    let total = 8000;
    broker.stop();
    let settings = [ENABLED, "events.max_size=1MiB", &broker.setting()];
    let mut cluster = start(Network::loopback(), &["eu-1"], &settings);
    let client = Client::new(cluster.announce("eu-1"));
    for torrent in 0..total {
        client.announce(&Announce { info_hash: info_hash(torrent), ..leecher(6881) });
    }
    let sum = |metrics: [&str; 2]| metrics.map(|metric| count(&cluster, &["eu-1"], metric));
    wait_until("every event is dropped or waiting", || sum(["dropped_total", "backlog"]).iter().sum::<u64>() == 8000);
    let [dropped, bytes] = sum(["dropped_total", "size_bytes"]);
    assert!(dropped > 3000 && bytes <= 1 << 20 && files(&cluster, "eu-1").len() as u64 == bytes, "{dropped} {bytes}");

    cluster.signal("eu-1", Signal::KILL);
    broker.resume();
    // A refusal that librdkafka does not retry.
    broker
        .as_mock()
        .request_errors(RDKafkaApiKey::Produce, &[RDKafkaRespErr::RD_KAFKA_RESP_ERR_TOPIC_AUTHORIZATION_FAILED]);
    cluster.launch("eu-1", &[]);
    cluster.wait_ready();
    wait_for_export(&cluster, &["eu-1"], 0);
    let received: BTreeSet<_> = broker.events(&cluster.network).iter().map(|event| text(event, "info_hash")).collect();
    assert_eq!(received.len() as u64 + dropped, u64::from(total));
    assert!(received == (dropped as u32..total).map(|torrent| hex::encode(info_hash(torrent))).collect());
}

#[test]
#[ignore = "needs kafka, kcat, jsonschema"]
fn forwarded_private_announces_match_the_schema() {
    let broker = Broker::mock();
    let settings = [ENABLED, RECOVERY, "telemetry.sample_ratio=1", &broker.setting()];
    let mut cluster = Cluster::private(Network::loopback(), &["eu-1"], &settings);
    cluster.populate("eu-1", 1, 1);
    cluster.launch("eu-2", &["cluster.weight=0".into()]);
    cluster.wait_for_readyz("eu-2");
    cluster.wait_for_access("eu-2", &passkey(1), 1);
    let announces =
        ["&event=started&left=9", "&event=paused&left=5&downloaded=4", "&event=completed", "&event=stopped"];
    for (uploaded, rest) in announces.iter().enumerate() {
        assert_eq!(cluster.failure("eu-2", &target(&passkey(1), 1, &format!("{rest}&uploaded={uploaded}"))), None);
    }
    wait_for_export(&cluster, &NODES, 4);

    let events = broker.events(&cluster.network);
    let dump = broker.dump(&cluster.network, "%k %h\\n");
    let fields = |event: &Value| {
        ["node", "type", "role", "user", "uploaded", "downloaded", "left"].map(|it| event[it].to_string()).join(" ")
    };
    assert_eq!(
        events.iter().map(|event| fields(event).replace('"', "")).collect::<Vec<_>>(),
        [
            "eu-2 started leecher 1 0 0 9",
            "eu-2 renewed partial_seed 1 1 4 5",
            "eu-2 completed seeder 1 2 0 0",
            "eu-2 stopped seeder 1 3 0 0"
        ]
    );
    for (event, record) in events.iter().zip(dump.lines()) {
        assert_eq!(record, format!("{} traceparent={}", hex::encode(info_hash(1)), text(event, "traceparent")));
        assert!(!event.to_string().contains(&passkey(1)));
    }
    let validate = "import json, jsonschema, sys\n\
                    for event in json.loads(sys.argv[2]): jsonschema.validate(event, json.load(open(sys.argv[1])))";
    let schema = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/reference/event.schema.json");
    let is_valid =
        |events: &str| Command::new("/usr/bin/python3").args(["-c", validate, schema, events]).output().unwrap();
    let events = Value::from(events).to_string();
    assert!(is_valid(&events).status.success(), "{}", errors(&is_valid(&events)));
    assert!(!is_valid(&events.replace("renewed", "paused")).status.success());
}

#[test]
#[ignore = "needs kafka"]
fn tail_prints_files_and_topics() {
    let broker = Broker::mock();
    for sink in [ENABLED.to_owned(), broker.setting()] {
        let cluster = start(Network::loopback(), &["eu-1"], &[ENABLED, &sink]);
        for event in [STARTED, 0, COMPLETED, STOPPED] {
            announce(&cluster, "eu-1", 1, event);
        }
        wait_for_export(&cluster, &["eu-1"], 4);
        let tail = |arguments: &[&str]| {
            let mut tail = command(None);
            tail.args(["events", "tail"]).args(arguments).env("TIDINGS_EVENTS__DIR", events_dir(&cluster, "eu-1"));
            tail.envs(sink.strip_prefix("events.kafka_brokers=").map(|it| ("TIDINGS_EVENTS__KAFKA_BROKERS", it)));
            let output = tail.output().unwrap();
            assert!(output.status.success(), "{}", errors(&output));
            String::from_utf8(output.stdout).unwrap()
        };
        let kinds: Vec<_> = tail(&[]).lines().map(|line| line.split_whitespace().nth(2).unwrap().to_owned()).collect();
        assert_eq!(kinds, ["TYPE", "started", "renewed", "completed", "stopped"]);
        assert_eq!((tail(&["--json"]), tail(&["--since", "1ms"])), (files(&cluster, "eu-1"), String::new()));
        let output = replay(&cluster, "eu-1", "eu-1/events").output().unwrap();
        assert!(!output.status.success() && errors(&output).contains("no event has an address"));
    }
}

#[test]
#[ignore = "needs kafka"]
fn invalid_kafka_properties_stop_the_node_without_showing_a_password() {
    let mut cluster = Cluster::new(Network::loopback(), &[ENABLED, "events.kafka_brokers=['127.0.0.1:9']"]);
    let [dir, file] = ["events", "properties"].map(|name| cluster.dir.path().join(name));
    let settings =
        [format!("events.dir={}", dir.display()), format!("events.kafka_properties_file={}", file.display())];
    for (properties, problem) in [
        ("sasl.pasword=hunter2", "No such configuration property: \"sasl.pasword\""),
        ("# comment\n\nhunter2", "line 3 is not NAME=VALUE"),
        ("security.protocol=ssl\nssl.ca.location=/missing\nssl.key.password=hunter2", "ssl.ca.location"),
    ] {
        fs::write(&file, properties).unwrap();
        let (status, log) = cluster.run_until_exit("eu-1", &settings);
        assert!(status.code() == Some(2) && log.contains(problem) && !log.contains("hunter2"), "{log}");
    }
    fs::write(
        &file,
        "security.protocol=sasl_ssl\nsasl.mechanism=SCRAM-SHA-512\nsasl.username=a\nsasl.password=hunter2",
    )
    .unwrap();
    cluster.start_node_with("eu-1", &settings);
    cluster.wait_ready();
}

#[test]
#[ignore = "needs kafka"]
fn reader_names_the_cause_of_a_failed_connection() {
    let output = command(None).args(["events", "tail", "--brokers", "127.0.0.1:1"]).output().unwrap();
    assert!(output.status.code() == Some(1) && errors(&output).contains("Connection refused"), "{}", errors(&output));
}

#[test]
#[ignore = "needs kafka"]
fn first_error_is_logged_at_once_although_no_event_waits() {
    // The mock broker offers no authentication.
    let broker = Broker::mock();
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("properties");
    fs::write(&file, "security.protocol=sasl_plaintext\nsasl.mechanism=PLAIN\nsasl.username=a\nsasl.password=hunter2")
        .unwrap();
    let properties = format!("events.kafka_properties_file={}", file.display());
    let cluster = start(Network::loopback(), &["eu-1"], &[ENABLED, &broker.setting(), &properties]);
    sleep(Duration::from_secs(5));
    let log = cluster.log("eu-1");
    let errors: Vec<_> = log.lines().filter(|line| line.contains("kafka_failed")).collect();
    assert!(errors.len() == 1 && errors[0].contains("SASL") && !log.contains("hunter2"), "{log}");
}

/// Returns the address of a listener that requires SASL, as Kafka 4.4 does: it answers requests for the API versions, and
/// closes the connection at any other.
fn require_sasl(broker: &Broker) -> SocketAddr {
    const API_VERSIONS: [u8; 2] = [0, 18];
    fn read_frame(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
        let mut frame = vec![0; 4];
        stream.read_exact(&mut frame)?;
        frame.resize(4 + be32(&frame) as usize, 0);
        stream.read_exact(&mut frame[4..])?;
        Ok(frame)
    }
    let upstream = broker.address.clone();
    let serve = move |mut client: TcpStream| -> io::Result<()> {
        let mut broker = TcpStream::connect(&upstream)?;
        loop {
            let request = read_frame(&mut client)?;
            if request[4..6] != API_VERSIONS {
                return Ok(());
            }
            broker.write_all(&request)?;
            client.write_all(&read_frame(&mut broker)?)?;
        }
    };
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let _ = serve(client);
        }
    });
    address
}

#[test]
#[ignore = "needs kafka"]
fn broker_that_requires_sasl_is_named_at_once() {
    let broker = Broker::mock();
    let address = require_sasl(&broker).to_string();
    let cluster = start(Network::loopback(), &["eu-1"], &[ENABLED, &format!("events.kafka_brokers=['{address}']")]);
    sleep(Duration::from_secs(5));
    let log = cluster.log("eu-1");
    assert!(log.lines().any(|line| line.contains("kafka_failed") && line.contains("security.protocol")), "{log}");

    let output = command(None).args(["events", "tail", "--brokers", &address]).output().unwrap();
    assert!(errors(&output).contains("security.protocol"), "{}", errors(&output));
}

#[test]
#[ignore = "needs kafka"]
fn broker_that_has_worked_is_not_blamed_on_the_protocol() {
    let mut broker = Broker::mock();
    let cluster = start(Network::loopback(), &["eu-1"], &[ENABLED, &broker.setting()]);
    announce(&cluster, "eu-1", 1, STARTED);
    wait_for_export(&cluster, &["eu-1"], 1);
    broker.stop();
    announce(&cluster, "eu-1", 2, STARTED);
    wait_until("the error is logged", || cluster.log("eu-1").contains("kafka_failed"));
    assert!(!cluster.log("eu-1").contains("security.protocol"), "{}", cluster.log("eu-1"));
}

#[test]
#[ignore = "needs kafka"]
fn status_names_a_stalled_export_and_its_cause() {
    // As a broker does that expects TLS.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let closing = format!("events.kafka_brokers=['{}']", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let _ = stream.read(&mut [0; 1024]);
        }
    });
    let mut dead = Broker::mock();
    dead.stop();
    let refusing = Broker::mock();
    refusing
        .as_mock()
        .request_errors(RDKafkaApiKey::Produce, &[RDKafkaRespErr::RD_KAFKA_RESP_ERR_INVALID_TIMESTAMP; 99]);
    let degraded = Broker::mock();
    degraded
        .as_mock()
        .request_errors(RDKafkaApiKey::Produce, &[RDKafkaRespErr::RD_KAFKA_RESP_ERR_NOT_ENOUGH_REPLICAS; 999]);
    // librdkafka would otherwise give up on a message only after five minutes.
    let properties = tempfile::NamedTempFile::new().unwrap();
    fs::write(&properties, "message.timeout.ms=20000").unwrap();
    let impatient = format!("events.kafka_properties_file={}", properties.path().display());
    let healthy = Broker::mock();
    let [closed, dead_end, refused, lacking, content] =
        [closing, dead.setting(), refusing.setting(), degraded.setting(), healthy.setting()].map(|it| {
            let cluster = start(Network::loopback(), &["eu-1"], &[ENABLED, "cluster.seeds=[]", &impatient, &it]);
            announce(&cluster, "eu-1", 1, STARTED);
            cluster
        });
    sleep(Duration::from_mins(1));
    for (cluster, cause) in [
        (&closed, "security.protocol"),
        (&dead_end, "refused"),
        (&refused, "Invalid timestamp"),
        (&lacking, "a replica is missing"),
    ] {
        wait_until(cause, || cluster.has_condition("eu-1", "event_export"));
        let status = cluster.try_run("eu-1", "status", "").unwrap();
        assert!(status.contains("event_export") && status.contains(cause), "{status}");
        wait_until("the condition is logged", || cluster.log("eu-1").contains("has exported no event"));
    }
    assert!(!content.has_condition("eu-1", "event_export"));
    dead.resume();
    wait_until("the condition clears", || !dead_end.has_condition("eu-1", "event_export"));
}

#[test]
#[ignore = "needs kafka, kcat"]
fn lasting_refusal_does_not_flood_the_topic() {
    let broker = Broker::mock();
    let mut cluster = start(Network::loopback(), &["eu-1"], &[ENABLED]);
    for torrent in 0..1000 {
        announce(&cluster, "eu-1", torrent, STARTED);
    }
    cluster.stop("eu-1");
    // One event becomes larger than any record may be.
    let segment = events_dir(&cluster, "eu-1").join(format!("{:020}.jsonl", 0));
    let mut lines: Vec<_> = fs::read_to_string(&segment).unwrap().lines().map(str::to_owned).collect();
    lines[500] += &" ".repeat(20_000);
    fs::write(segment, lines.join("\n") + "\n").unwrap();
    let properties = cluster.dir.path().join("properties");
    fs::write(&properties, "message.max.bytes=10000\nlinger.ms=0").unwrap();
    cluster.launch("eu-1", &[broker.setting(), format!("events.kafka_properties_file={}", properties.display())]);

    wait_until("the events before it are delivered", || {
        cluster.is_ready("eu-1") && count(&cluster, &["eu-1"], "delivered_total") > 0
    });
    sleep(Duration::from_secs(20));
    let records = broker.events(&cluster.network).len();
    assert!(records < 1500, "500 events have become {records} records");
}

#[test]
#[ignore = "needs kafka, kcat"]
fn records_have_the_time_of_sending() {
    let broker = Broker::mock();
    let mut cluster = start(Network::loopback(), &["eu-1"], &[ENABLED]);
    announce(&cluster, "eu-1", 1, STARTED);
    cluster.stop("eu-1");
    let restarted = tidings_testkit::clock::now_millis();
    cluster.launch("eu-1", &[broker.setting()]);
    cluster.wait_ready();
    wait_until("the event is delivered", || count(&cluster, &["eu-1"], "delivered_total") == 1);
    assert!(broker.dump(&cluster.network, "%T").parse::<u64>().unwrap() >= restarted);
}

#[test]
#[ignore = "needs kafka, kcat"]
fn reader_reports_the_real_error_and_reads_a_degraded_topic() {
    use RDKafkaRespErr::*;
    let broker = Broker::mock();
    let cluster = start(Network::loopback(), &["eu-1"], &[ENABLED, &broker.setting()]);
    for torrent in 0..20 {
        announce(&cluster, "eu-1", torrent, STARTED);
    }
    wait_for_export(&cluster, &["eu-1"], 20);
    let mock = broker.as_mock();
    mock.request_errors(RDKafkaApiKey::FindCoordinator, &[RD_KAFKA_RESP_ERR_GROUP_AUTHORIZATION_FAILED; 99]);
    let tail = |brokers: &str| command(None).args(["events", "tail", "--json", "--brokers", brokers]).output().unwrap();

    let output = tail(&broker.address);
    assert_eq!((output.stdout.lines().count(), errors(&output).as_str()), (20, ""));
    mock.request_errors(RDKafkaApiKey::ListOffsets, &[RD_KAFKA_RESP_ERR_OFFSET_NOT_AVAILABLE; 30]);
    let output = tail(&broker.address);
    assert!(output.status.success() && output.stdout.lines().count() == 20, "{}", errors(&output));
    mock.topic_error(TOPIC, RD_KAFKA_RESP_ERR_TOPIC_AUTHORIZATION_FAILED).unwrap();
    let output = tail(&format!("127.0.0.1:1,{}", broker.address));
    assert!(errors(&output).contains("Topic authorization failed"), "{}", errors(&output));
}
