//! Cluster formation with real faults in `/etc/hosts`, DNS, firewalls and NAT. Each region is one host.

use std::net::{Ipv4Addr, UdpSocket};
use std::path::Path;
use std::time::{Duration, Instant};

use rand::SeedableRng;
use rand::distr::{Alphanumeric, SampleString};
use rand::rngs::StdRng;
use rustix::process::Signal;
use serde_json::Value;
use tidings_testkit::binary::binary;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::figures::Figures;
use tidings_testkit::http;
use tidings_testkit::namespace::Namespace;
use tidings_testkit::network::{Namespaces, Network, REGIONS};
use tidings_testkit::wait::{wait_for, wait_for_ok, wait_until};

use super::acl::run_acl;

const NODES: [&str; 3] = ["eu-1", "us-1", "ap-1"];
const WILDCARD: &str = "cluster.gossip_listen='0.0.0.0:7071' cluster.rpc_listen='0.0.0.0:7072'";
const SEED: &str = "cluster.seeds=['10.77.1.1:7071']";

fn cluster() -> Cluster {
    Cluster::new(Network::Namespaces(Namespaces::new(&REGIONS)), &["cluster.partitions=16"])
}

fn host<'a>(cluster: &'a Cluster, node: &str) -> &'a Namespace {
    let namespaces = cluster.network.namespaces();
    namespaces.region(&node[..2])
}

fn words(text: &str) -> Vec<String> {
    text.split_whitespace().map(str::to_owned).collect()
}

fn start(cluster: &mut Cluster, node: &str, settings: &str) {
    cluster.start_node_with(node, &words(settings));
}

fn iptables(cluster: &Cluster, node: &str, rule: &str) {
    host(cluster, node).iptables(&rule.split(' ').collect::<Vec<_>>());
}

/// Runs a subcommand on a node's host with `file` as the last argument. Returns the exit code and all output.
fn run(cluster: &Cluster, node: &str, arguments: &str, file: &Path) -> (Option<i32>, String) {
    let output = cluster.network.command(&node[..2], &binary()).args(words(arguments)).arg(file).output().unwrap();
    (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

fn doctor(cluster: &Cluster, node: &str) -> (Option<i32>, String) {
    run(cluster, node, "doctor --config", &cluster.config(node))
}

fn wait_for_readiness(cluster: &Cluster, node: &str, ready: bool) {
    wait_for_ok(&format!("readiness of {node} is {ready}"), || {
        let report = cluster.get(node, "/readyz").unwrap_or_default();
        if serde_json::from_str::<Value>(&report).unwrap_or_default()["ready"] == ready { Ok(()) } else { Err(report) }
    });
}

/// Asserts that a node's log, API, `status` and `doctor` all name `cause`, and that `/readyz` lists the condition.
fn assert_diagnosed(cluster: &Cluster, node: &str, cause: &str) {
    wait_until(&format!("{node} logs {cause:?}"), || cluster.log(node).contains(cause));
    for (path, text) in [("/readyz", "\"network_fault\""), ("/api/v1/nodes", cause)] {
        wait_until(&format!("{path} has {text:?}"), || cluster.get(node, path).is_some_and(|it| it.contains(text)));
    }
    for command in ["status --config", "doctor --config"] {
        wait_for_ok(&format!("{command} fails with {cause:?}"), || {
            let (code, output) = run(cluster, node, command, &cluster.config(node));
            if code == Some(1) && output.contains(cause) { Ok(()) } else { Err(output) }
        });
    }
}

fn wait_until_healthy(cluster: &Cluster, nodes: &[&str]) {
    cluster.wait_ready();
    for node in nodes {
        wait_for_readiness(cluster, node, true);
        wait_for_ok("status succeeds", || match run(cluster, node, "status --config", &cluster.config(node)) {
            (Some(0), _) => Ok(()),
            (_, output) => Err(output),
        });
    }
}

/// Announces a peer on `port` in each of 20 swarms, and returns the number of peers in the replies.
fn announce(cluster: &Cluster, node: &str, port: u16) -> usize {
    let peers = |swarm| http::compact_peers(&http::announce(cluster.announce(node), &[swarm; 20], port, "")).len();
    host(cluster, node).enter(|| (1..=20).map(peers).sum())
}

#[test]
#[ignore = "needs root, ip"]
fn recovers_when_own_name_had_an_old_address() {
    let mut cluster = cluster();
    host(&cluster, "us-1").set_hosts(&[("10.77.2.99", "us-1.example.org")]);
    start(&mut cluster, "eu-1", SEED);
    start(&mut cluster, "ap-1", SEED);
    start(&mut cluster, "us-1", &format!("{WILDCARD} {SEED} cluster.advertise_host='us-1.example.org'"));
    let is_listed = |addr: &str| cluster.get("eu-1", "/api/v1/cluster").is_some_and(|status| status.contains(addr));
    wait_until("us-1 advertises the old address", || is_listed("10.77.2.99:7072"));
    assert_diagnosed(&cluster, "us-1", "no other node connects to this node");

    // The file is rewritten in place, so the running node sees it.
    host(&cluster, "us-1").set_hosts(&[("10.77.2.1", "us-1.example.org")]);
    wait_until_healthy(&cluster, &NODES);
    assert!(is_listed("10.77.2.1:7072"));
    assert_eq!(cluster.count_log_lines("us-1", "advertised_address_changed"), 1);
    announce(&cluster, "eu-1", 1001);
    wait_until("us-1 has the peers of eu-1", || announce(&cluster, "us-1", 2) == 20);
}

#[test]
#[ignore = "needs root, ip"]
fn forms_when_own_name_maps_to_loopback() {
    let mut cluster = cluster();
    for node in NODES {
        let entry = |name| (if name == node { Ipv4Addr::new(127, 0, 1, 1) } else { cluster.network.ip(name) }, name);
        let entries = NODES.map(entry).map(|(ip, name)| (ip.to_string(), format!("{name}.example.org {name}")));
        host(&cluster, node).set_hosts(&entries.each_ref().map(|(ip, names)| (ip.as_str(), names.as_str())));
    }
    let named = |node| format!("cluster.advertise_host='{node}.example.org' cluster.seeds=['eu-1.example.org:7071']");
    let first = format!("{WILDCARD} {} node.startup_timeout='0s'", named("eu-1"));
    let check = |cluster: &Cluster, node, command, settings: &str| {
        let file = cluster.dir.path().join("checked.toml");
        std::fs::write(&file, words(&format!("{settings} cluster.keys_dir='keys'")).join("\n")).unwrap();
        run(cluster, node, command, &file)
    };

    // eu-1 is its own seed and uses the default route, us-1 the route to its seed, and ap-1 its listen address.
    let without_route = check(&cluster, "eu-1", "config check", &first);
    host(&cluster, "eu-1").ip(&["route", "add", "default", "via", "10.77.0.1"]);
    start(&mut cluster, "eu-1", &first);
    start(&mut cluster, "us-1", &format!("{WILDCARD} {}", named("us-1")));
    start(&mut cluster, "ap-1", &named("ap-1"));
    wait_until_healthy(&cluster, &NODES);
    let (_, status) = run(&cluster, "eu-1", "status --config", &cluster.config("eu-1"));
    for node in NODES {
        assert!(status.contains(&cluster.rpc(node).to_string()), "{status}");
        let log = cluster.log(node);
        assert!(log.contains("/etc/hosts") && !log.contains("key files"), "{log}");
    }
    let (_, output) = check(&cluster, "eu-1", "config check", &first);
    assert!(output.contains("/etc/hosts; advertising 10.77.1.1"), "{output}");
    assert!(without_route.0 == Some(2) && without_route.1.contains("correct /etc/hosts"), "{without_route:?}");

    for local in
        ["advertise_host=127.0.1.1", "advertise_host=localhost", "advertise_host=0.0.0.0", "rpc_listen=127.0.0.1:1"]
    {
        let (status, log) = cluster.run_until_exit("us-2", &words(&format!("{SEED} cluster.{local}")));
        let error = log.lines().last().unwrap();
        assert!(status.code() == Some(2) && error.contains("its seed 10.77.1.1 cannot reach"), "{local}: {log}");
    }
}

#[test]
#[ignore = "needs root, ip"]
fn reports_member_that_advertises_loopback() {
    let mut cluster = cluster();
    // Without seeds, eu-1 cannot know that its cluster spans hosts.
    start(&mut cluster, "eu-1", &format!("{WILDCARD} cluster.advertise_host=127.0.1.1 cluster.seeds=[]"));
    start(&mut cluster, "us-1", &format!("{WILDCARD} cluster.advertise_host=10.77.2.1 {SEED}"));
    assert_diagnosed(&cluster, "us-1", "eu-1 advertises 127.0.1.1:7072, which leads back to this host");
    assert!(cluster.log("us-1").contains("a different node listens at this address"));
}

/// Binds the name server of a node's host. It responds only in [`answer_queries`].
fn name_server(cluster: &Cluster, node: &str) -> UdpSocket {
    host(cluster, node).set_resolver("nameserver 127.0.0.1\noptions timeout:30\n");
    let socket = host(cluster, node).enter(|| UdpSocket::bind("127.0.0.1:53").unwrap());
    socket.set_nonblocking(true).unwrap();
    socket
}

/// Answers the pending queries with `address`, or with NXDOMAIN (RFC 1035, section 4.1).
fn answer_queries(server: &UdpSocket, address: Option<Ipv4Addr>) {
    let mut query = [0; 512];
    while let Ok((length, client)) = server.recv_from(&mut query) {
        let mut reply = query[..length].to_vec();
        (reply[2], reply[3]) = (0x81, if address.is_some() { 0x80 } else { 0x83 });
        let is_type_a = reply.ends_with(&[0, 1, 0, 1]);
        if let Some(address) = address.filter(|_| is_type_a) {
            reply[7] = 1;
            reply.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 0, 0, 4].into_iter().chain(address.octets()));
        }
        server.send_to(&reply, client).unwrap();
    }
}

#[test]
#[ignore = "needs root, ip"]
fn joins_when_seed_name_resolves_late() {
    let mut cluster = cluster();
    start(&mut cluster, "eu-1", SEED);
    // At first the name is missing for one node. For the other it has only that node, like a new headless Service.
    let late = [("us-1", None), ("ap-1", Some(cluster.network.ip("ap-1")))].map(|(node, first)| {
        let server = name_server(&cluster, node);
        start(&mut cluster, node, "cluster.seeds=['seed.example.org:7071']");
        (node, server, first)
    });
    wait_until("both nodes query", || late.iter().all(|(_, server, _)| server.peek_from(&mut [0]).is_ok()));
    wait_until("both nodes run alone", || {
        for (_, server, first) in late.iter() {
            answer_queries(server, *first);
        }
        // A request to a starting node would block this thread, and with it the name servers.
        late.iter().all(|(node, ..)| cluster.log(node).contains("placement_changed"))
    });
    let published = Instant::now();
    wait_until("the cluster forms", || {
        for (_, server, _) in late.iter() {
            answer_queries(server, Some(cluster.network.ip("eu-1")));
        }
        cluster.status("eu-1")["members"].as_array().unwrap().len() == 3
    });
    let mut figures = Figures::default();
    // Less than the interval between the lookups of a node that is not alone.
    figures.within("time to join once the seed resolves", published.elapsed(), Duration::from_secs(25));
    figures.assert_passed();
    wait_until_healthy(&cluster, &NODES);
}

#[test]
#[ignore = "needs root, ip"]
fn silent_resolver_does_not_delay_other_seeds() {
    let mut cluster = cluster();
    start(&mut cluster, "eu-1", SEED);
    let _servers = ["us-1", "ap-1"].map(|node| name_server(&cluster, node));
    host(&cluster, "ap-1").set_hosts(&[("10.77.1.1", "eu-1")]);
    start(&mut cluster, "us-1", "cluster.seeds=['seed.example.org:7071','10.77.1.1:7071']");
    start(&mut cluster, "ap-1", "cluster.seeds=['seed.example.org:7071','eu-1:7071']");
    wait_until_healthy(&cluster, &NODES);
    assert_eq!(cluster.count_log_lines("ap-1", "cannot resolve"), 0, "joined only after the lookup timed out");
}

#[test]
#[ignore = "needs root, ip, iptables"]
fn node_without_working_seed_serves_and_names_each_cause() {
    let mut cluster = cluster();
    // Nothing listens there.
    host(&cluster, "us-1").set_resolver("nameserver 127.0.0.1\n");
    iptables(&cluster, "us-1", "-A INPUT -p udp --dport 7071 -j DROP");
    start(&mut cluster, "eu-1", SEED);
    start(&mut cluster, "us-1", "cluster.seeds=['seed.example.org:7071','10.77.1.1:7071','[2001:db8::1]:7071']");
    for cause in
        ["org:7071 (cannot resolve the name", "no reply from UDP 10.77.1.1:7071", "no address of the same family"]
    {
        assert_diagnosed(&cluster, "us-1", cause);
    }
    // The name might lead to a cluster.
    wait_for_readiness(&cluster, "us-1", false);
    assert_eq!([1001, 1002].map(|port| announce(&cluster, "us-1", port)), [0, 20]);
    wait_until("eu-1 names the cause", || cluster.log("eu-1").contains("it probably receives no gossip"));
    assert_eq!(cluster.count_log_lines("eu-1", "found no other node"), 0, "eu-1 is its only seed");

    iptables(&cluster, "us-1", "-F");
    wait_until_healthy(&cluster, &NODES[..2]);
}

#[test]
#[ignore = "needs root, ip, iptables"]
fn new_node_with_closed_rpc_port_fetches_the_lists_itself() {
    let mut cluster = cluster();
    cluster.launch("eu-1", &words(SEED));
    cluster.wait_ready();
    run_acl(&cluster, "eu-1", &["add", "denied-torrents", &"dd".repeat(20)]);
    iptables(&cluster, "us-1", "-A INPUT -p tcp --dport 7072 -j DROP");
    start(&mut cluster, "us-1", SEED);
    assert_diagnosed(&cluster, "us-1", "no other node connects to this node at TCP 10.77.2.1:7072");
    let reply = |torrent| cluster.at("us-1", |addr| http::announce(addr, &[torrent; 20], 1001, ""));
    assert!(reply(0xdd).contains(b"does not serve this torrent") && reply(0xee).is_served());

    iptables(&cluster, "us-1", "-F");
    wait_until_healthy(&cluster, &NODES[..2]);
    assert_eq!([1001, 1002].map(|port| announce(&cluster, "us-1", port)), [0, 20]);
}

#[test]
#[ignore = "needs root, ip, iptables"]
fn node_with_closed_rpc_port_forwards_and_is_not_ready() {
    let mut cluster = cluster();
    let settings = format!("{SEED} node.region=eu");
    start(&mut cluster, "eu-1", &settings);
    start(&mut cluster, "ap-1", &settings);
    // us-1 keeps the access lists on its disk.
    cluster.launch("us-1", &words(&settings));
    wait_until_healthy(&cluster, &NODES);
    cluster.stop("us-1");
    iptables(&cluster, "us-1", "-A INPUT -p tcp --dport 7072 -j DROP");
    cluster.launch("us-1", &words(&settings));
    wait_until("us-1 has pulled its partitions", || {
        cluster.try_status("us-1").is_some_and(|it| it["held"].as_u64() > Some(0) && it["held"] == it["assigned"])
    });
    wait_for_readiness(&cluster, "us-1", false);
    announce(&cluster, "eu-1", 1001);
    wait_until("us-1 returns all peers", || announce(&cluster, "us-1", 2) == 20);
    // Every join looks like this for a moment, so it is no fault until it has lasted.
    let report = cluster.get("us-1", "/readyz").unwrap();
    assert!(!report.contains("network_fault") || cluster.log("us-1").contains("no other node connects"), "{report}");
    assert_diagnosed(&cluster, "us-1", "no other node connects to this node at TCP 10.77.2.1:7072");
    wait_for_readiness(&cluster, "us-1", false);
    assert_diagnosed(&cluster, "eu-1", "gossip lists us-1 as alive, but it does not respond at TCP 10.77.2.1:7072");
    wait_for_readiness(&cluster, "eu-1", true);

    // A port that is closed to only some nodes may be their fault.
    iptables(&cluster, "us-1", "-I INPUT -s 10.77.1.1 -j ACCEPT");
    assert_diagnosed(&cluster, "us-1", "ap-1 responds to RPCs, but does not connect to this node");
    wait_for_readiness(&cluster, "us-1", true);

    iptables(&cluster, "us-1", "-F");
    wait_until_healthy(&cluster, &NODES);
    wait_until("us-1 has all peers", || announce(&cluster, "us-1", 2) == 20);
}

#[test]
#[ignore = "needs root, ip, iptables"]
fn reports_mtu_black_hole() {
    let mut cluster = cluster();
    for node in NODES[..2].iter() {
        start(&mut cluster, node, SEED);
    }
    wait_until_healthy(&cluster, &NODES[..2]);
    iptables(&cluster, "us-1", "-A INPUT -p tcp --dport 7072 -m length --length 600:65535 -j DROP");
    // Eight clients at one private address would rightly be reported as `shared_address`.
    for port in 1001..=1007 {
        announce(&cluster, "eu-1", port);
    }
    assert_diagnosed(&cluster, "eu-1", "us-1 responds to pings, but replication to it is stalled");

    iptables(&cluster, "us-1", "-F");
    wait_until("us-1 has all peers", || announce(&cluster, "us-1", 11) == 140);
    wait_until_healthy(&cluster, &NODES[..2]);
}

#[test]
#[ignore = "needs root, ip, iptables"]
fn one_of_two_nodes_stays_ready_when_rpc_port_closes() {
    let mut cluster = cluster();
    for node in NODES[..2].iter() {
        start(&mut cluster, node, SEED);
    }
    wait_until_healthy(&cluster, &NODES[..2]);
    announce(&cluster, "us-1", 1001);
    iptables(&cluster, "us-1", "-A INPUT -p tcp --dport 7072 -j REJECT --reject-with tcp-reset");
    wait_for_readiness(&cluster, "us-1", false);
    // Starts the isolation timeout of eu-1, which passes during the diagnosis.
    wait_for_readiness(&cluster, "eu-1", true);
    assert_diagnosed(&cluster, "us-1", "no other node connects to this node");
    wait_for_readiness(&cluster, "eu-1", true);

    // The survivor serves from its own copies again.
    cluster.signal("eu-1", Signal::KILL);
    wait_for("doctor reports the failed member", || {
        let (code, output) = doctor(&cluster, "us-1");
        (code == Some(1) && output.contains("node_down (eu-1)") && output.contains("10.77.1.1:7072")).then_some(())
    });
    wait_for_readiness(&cluster, "us-1", true);
    assert_eq!(announce(&cluster, "us-1", 2), 20);
}

#[test]
#[ignore = "needs root, ip, iptables"]
fn forms_through_mapped_ports() {
    let mut cluster = cluster();
    for (protocol, port) in [("udp", 7071), ("tcp", 7072)] {
        let prerouting = format!("-A PREROUTING -i up0 -p {protocol} --dport");
        iptables(&cluster, "eu-1", &format!("-t raw {prerouting} {port} -j DROP"));
        iptables(&cluster, "eu-1", &format!("-t nat {prerouting} 1{port} -j DNAT --to :{port}"));
    }
    iptables(&cluster, "eu-1", "-t nat -A POSTROUTING -o up0 -p udp --sport 7071 -j SNAT --to :17071");
    let seed = "cluster.seeds=['10.77.1.1:17071']";
    start(
        &mut cluster,
        "eu-1",
        &format!("{seed} cluster.advertise_gossip_port=17071 cluster.advertise_rpc_port=17072"),
    );
    start(&mut cluster, "us-1", seed);
    wait_until_healthy(&cluster, &NODES[..2]);
    assert_eq!(dropped_packets(&cluster, "eu-1"), 0, "us-1 used a bound port");
}

#[test]
#[ignore = "needs root, ip"]
fn quick_restart_logs_no_rejected_gossip() {
    let mut cluster = cluster();
    for node in NODES[..2].iter() {
        start(&mut cluster, node, SEED);
    }
    cluster.wait_ready();
    cluster.signal("us-1", Signal::KILL);
    start(&mut cluster, "us-1", SEED);
    cluster.wait_ready();
    wait_until("us-1 probes its previous incarnation", || {
        cluster.metric("us-1", "tidings_gossip_datagrams_total", &["outcome=\"own\""]) > 1.0
    });
    assert_eq!(cluster.count_log_lines("us-1", "rejected a gossip datagram"), 0);
}

/// Sums the counters of the DROP rules in the `raw` table.
fn dropped_packets(cluster: &Cluster, node: &str) -> u64 {
    let output = host(cluster, node).command(Path::new("iptables")).args(words("-w -t raw -nvxL")).output().unwrap();
    let rules = String::from_utf8(output.stdout).unwrap();
    assert!(rules.contains("DROP"), "{rules}");
    rules.lines().filter(|rule| rule.contains("DROP")).map(|rule| words(rule)[0].parse::<u64>().unwrap()).sum()
}

#[test]
#[ignore = "needs root, ip, iptables"]
fn joins_large_cluster_without_ip_fragments() {
    let mut cluster = cluster();
    for node in &NODES[..2] {
        iptables(&cluster, node, "-t raw -A PREROUTING -i up0 -f -j DROP");
        // 1,200 bytes, plus the UDP and IP headers.
        iptables(&cluster, node, "-t raw -A PREROUTING -i up0 -p udp -m length --length 1229: -j DROP");
    }
    let secret = cluster.dir.path().join("secret");
    std::fs::write(&secret, "5a".repeat(32)).unwrap();
    let shared = format!("{SEED} cluster.keys_dir=off cluster.insecure=true cluster.secret_file={}", secret.display());
    let wait_for_members = |cluster: &Cluster, node: &str, count: usize| {
        wait_for_ok(&format!("{node} knows {count} members"), || {
            let status = cluster.try_status(node).unwrap_or_default();
            let known = status["members"].as_array().map_or(0, Vec::len);
            if known == count { Ok(()) } else { Err(known) }
        });
    };

    start(&mut cluster, "eu-1", &shared);
    let mut rng = StdRng::seed_from_u64(1);
    for known in 2..=20 {
        let node = format!("eu-{}", 10 + known);
        host(&cluster, &node).ip(&["addr", "add", &format!("{}/16", cluster.network.ip(&node)), "dev", "up0"]);
        // With incompressible ids, even a digest needs two datagrams.
        let id = Alphanumeric.sample_string(&mut rng, 63);
        start(&mut cluster, &node, &format!("{shared} node.id={id} cluster.weight=0"));
        wait_for_members(&cluster, "eu-1", known);
    }
    start(&mut cluster, "us-1", &shared);
    cluster.wait_ready_at(&NODES[..2]);
    for node in &NODES[..2] {
        wait_for_members(&cluster, node, 21);
        assert_eq!(dropped_packets(&cluster, node), 0);
    }
}
