//! ACME renewal, agent failover and key rotation against the Pebble test CA.

use std::fs;
use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use rustls::pki_types::CertificateDer;
use tidings_testkit::binary::{edge_binary, edge_command};
use tidings_testkit::cluster::{Cluster, SIX_NODES};
use tidings_testkit::figures::{Figures, choose, is_full_scale};
use tidings_testkit::http::{self, Connection};
use tidings_testkit::namespace::Namespace;
use tidings_testkit::network::Network;
use tidings_testkit::process::{Process, Run};
use tidings_testkit::route::free_tcp_addr;
use tidings_testkit::tls;
use tidings_testkit::wait::{wait_for, wait_until};
use x509_parser::prelude::{FromDer, X509Certificate};

use super::name_servers::{SECRET, Server, settings, start_secondary};

const NAME: &str = "announce.tracker.test";
/// Certificate lifetime in the renewal test. Renewal starts after two thirds of it.
const VALIDITY_SECS: u64 = 30;
const ACCOUNT_KEY: &str = "a2V5IG9mIGFuIGV4dGVybmFsIGFjY291bnQgZm9yIHRoaXMgdGVzdCA_Pz8-Pj4";

struct Authority {
    _process: Process,
    directory: String,
    /// Certificate of Pebble's own HTTPS listener.
    roots: PathBuf,
    management: u16,
}

impl Authority {
    /// Starts a CA that validates challenges at `dns` and issues certificates for `valid` seconds. It skips the
    /// challenge of `reuse_percent` of an account's later orders.
    fn start(dir: &Path, number: usize, dns: SocketAddr, valid: u64, reuse_percent: u8) -> Self {
        Self::start_as("pebble", dir, number, dns, valid, reuse_percent)
    }

    /// The later `program` of Debian 13 gives renewal information, and is made to require an external account.
    fn start_as(program: &str, dir: &Path, number: usize, dns: SocketAddr, valid: u64, reuse_percent: u8) -> Self {
        let dir = dir.join(format!("pebble{number}"));
        fs::create_dir(&dir).unwrap();
        tls::self_signed(&dir, "localhost");
        let [roots, key] = ["cert.pem", "key.pem"].map(|name| dir.join(name));
        let [port, management] = [free_tcp_addr().port(), free_tcp_addr().port()];
        let config = serde_json::json!({ "pebble": {
            "listenAddress": format!("127.0.0.1:{port}"), "managementListenAddress": format!("127.0.0.1:{management}"),
            "certificate": roots, "privateKey": key, "httpPort": 5002, "tlsPort": 5001,
            "certificateValidityPeriod": valid,
            "externalAccountBindingRequired": program != "pebble", "externalAccountMACKeys": { "kid-1": ACCOUNT_KEY },
        }});
        fs::write(dir.join("pebble.json"), config.to_string()).unwrap();
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL", program, "-strict", "-dnsserver", &dns.to_string(), "-config"]);
        command.arg(dir.join("pebble.json")).env("PEBBLE_VA_SLEEPTIME", "4");
        command.env("PEBBLE_AUTHZREUSE", reuse_percent.to_string());
        let process = Process::logging_to(command, &dir.join("pebble.log"));
        wait_until("the authority listens", || TcpStream::connect(("127.0.0.1", management)).is_ok());
        Self { _process: process, directory: format!("https://localhost:{port}/dir"), roots, management }
    }

    /// Fetches the root of the issued certificates.
    fn issuer(&self) -> Vec<u8> {
        self.query("roots/0")
    }

    fn has_revoked(&self, certificate: &CertificateDer<'_>) -> bool {
        let (_, parsed) = X509Certificate::from_der(certificate).unwrap();
        let response = self.query(&format!("cert-status-by-serial/{}", hex::encode(parsed.raw_serial())));
        let response: serde_json::Value = serde_json::from_slice(&response).unwrap();
        response["Status"] == "Revoked"
    }

    fn query(&self, path: &str) -> Vec<u8> {
        let url = format!("https://localhost:{}/{path}", self.management);
        Command::new("curl").args(["-sf", "--cacert"]).arg(&self.roots).arg(url).succeed().into()
    }
}

/// Returns the certificate that a node serves, or `None` if it fails verification against `roots`.
fn served_certificate(cluster: &Cluster, node: &str, roots: &Path) -> Option<CertificateDer<'static>> {
    let mut connection = connect(cluster, node, roots).stream;
    connection.write_all(http::request("/", "").as_bytes()).ok()?;
    Some(connection.conn.peer_certificates()?.first()?.clone().into_owned())
}

/// Returns the expiry of the served certificate, in Unix seconds.
fn served_until(cluster: &Cluster, node: &str, roots: &Path) -> Option<i64> {
    let certificate = served_certificate(cluster, node, roots)?;
    let (_, parsed) = X509Certificate::from_der(&certificate).ok()?;
    Some(parsed.validity().not_after.timestamp())
}

fn public_key(certificate: &CertificateDer<'_>) -> Vec<u8> {
    let (_, parsed) = X509Certificate::from_der(certificate).unwrap();
    parsed.public_key().raw.to_vec()
}

fn connect(cluster: &Cluster, node: &str, roots: &Path) -> Connection<tls::Stream> {
    Connection::over(tls::connect(tls::trusting(roots), NAME, TcpStream::connect(cluster.announce(node)).unwrap()))
}

/// Starts nodes that share a certificate.
fn start(nodes: &[&str]) -> Cluster {
    let mut cluster = Cluster::new(Network::loopback(), &["tls.shared=true"]);
    cluster.launch_nodes(nodes);
    cluster
}

/// Writes agent settings for a node. `timeout` is the order timeout in seconds.
fn agent_settings(cluster: &Cluster, node: &str, servers: &[Server], authority: &Authority, timeout: u32) -> PathBuf {
    let dir = cluster.dir.path();
    let path = settings(dir, node, servers, &["192.0.2.1"], SECRET, "us");
    let section = format!(
        "[certificate]\nnames = [{NAME:?}]\ndirectories = [{:?}]\ncontact = []\nstate_dir = {:?}\nca_file = {:?}\n\
         admin = \"{}:7070\"\ntoken_file = {:?}\ntimeout = \"{timeout}s\"\n",
        authority.directory,
        accounts(dir, node),
        authority.roots,
        cluster.announce(node).ip(),
        cluster.data_dir(node).join("admin-token"),
    );
    fs::write(&path, fs::read_to_string(&path).unwrap() + &section).unwrap();
    path
}

fn accounts(dir: &Path, node: &str) -> PathBuf {
    dir.join(format!("accounts-{node}"))
}

fn start_agent(settings: &Path, log: &Path) -> Process {
    let mut command = edge_command();
    command.args(["certificate", "run", "--interval", "1s", "--config"]).arg(settings);
    command.env("TIDINGS_LOG", "debug");
    Process::logging_to(command, log)
}

#[test]
#[ignore = "needs root, ip, knotd, named, setpriv, pebble"]
fn order_waits_for_a_secondary_name_server() {
    // The secondary needs port 53.
    Namespace::with_loopback().enter(|| {
        let cluster = start(&["eu-1"]);
        let dir = cluster.dir.path();
        let primary = [Server::new(dir, 1)];
        let (_secondary, address) = start_secondary(dir, &primary[0]);
        let authority = Authority::start(dir, 0, address, 3600, 0);
        let settings = agent_settings(&cluster, "eu-1", &primary, &authority, 60);
        edge_command().args(["certificate", "run", "--once", "--config"]).arg(&settings).succeed();
        for _ in 1..choose(3, 16) {
            edge_command().args(["certificate", "rotate", "--config"]).arg(&settings).succeed();
        }
    });
}

#[test]
#[ignore = "needs root, knotd, named, pdns_server, pdnsutil, python3, setpriv, pebble, curl"]
fn renewal_survives_agent_crashes() {
    let nodes = choose(&SIX_NODES[1..4], &SIX_NODES[..]);
    let cluster = start(nodes);
    let dir = cluster.dir.path();
    let servers: Vec<Server> = (0..3).map(|number| Server::new(dir, number)).collect();
    // One CA validates against Knot, the other against BIND. Every order must have all the steps that are interrupted.
    let authorities = [0, 1].map(|number| Authority::start(dir, number, servers[number].addr, VALIDITY_SECS, 0));
    let roots = dir.join("roots.pem");
    fs::write(&roots, authorities.each_ref().map(Authority::issuer).concat()).unwrap();
    let served = |node: &str| served_until(&cluster, node, &roots);
    assert_eq!(served(nodes[0]), None);

    // Two agents, each with its own node and CA.
    let agent = |at: usize| {
        let settings = agent_settings(&cluster, nodes[at], &servers, &authorities[at], 10);
        start_agent(&settings, &dir.join(format!("agent-{}.log", nodes[at])))
    };
    let log = |at: usize| fs::read_to_string(dir.join(format!("agent-{}.log", nodes[at]))).unwrap_or_default();
    let validity = || {
        let report = cluster.report(nodes[2], "/api/v1/certificate");
        report["not_after_unix_seconds"].as_i64().unwrap()
    };
    let mut figures = Figures::default();
    let mut agents = [agent(0), agent(1)];

    // Kill the ordering agent at each step. The other agent must complete the renewal.
    for step in choose(&["published"][..], &["account", "published", "ready", "finalized"]) {
        let text = format!("step=\"{step}\"");
        // If the order completes before the signal arrives, interrupt the next one.
        let elapsed = wait_for(&format!("an order is interrupted at the step {step}: {}{}", log(0), log(1)), || {
            let before = validity();
            let counts = [0, 1].map(|at| log(at).matches(&text).count());
            let at = poll_fast(|| (0..2).find(|at| log(*at).matches(&text).count() > counts[*at]));
            agents[at].signal(Signal::KILL);
            let killed = Instant::now();
            let is_done = validity() > before;
            wait_until(&format!("the other agent finishes: {}", log(1 - at)), || validity() > before);
            let elapsed = killed.elapsed();
            agents[at] = agent(at);
            (!is_done).then_some(elapsed)
        });
        let name = format!("renewal after a crash at step {step}, including the 20 s lease");
        figures.within(&name, elapsed, Duration::from_secs(30));
    }

    // Open connections survive a renewal.
    let mut open = connect(&cluster, nodes[0], &roots);
    assert_eq!(open.get("/").status, 200);
    let mut before = validity();
    for _ in 0..choose(1, 5) {
        wait_until("the certificate is renewed", || validity() > before);
        let changed = Instant::now();
        before = validity();
        wait_until("all nodes serve the new one", || nodes.iter().all(|node| served(node) >= Some(before)));
        figures.within("propagation of a renewed certificate", changed.elapsed(), Duration::from_secs(10));
        assert_eq!(open.get("/").status, 200);
    }

    if is_full_scale() {
        // Without agents the certificate expires. A restarted agent must recover from that.
        for agent in agents.iter_mut() {
            agent.signal(Signal::KILL);
        }
        wait_until("clients refuse the certificate", || served(nodes[0]).is_none());
        let started = Instant::now();
        let _agent = agent(0);
        wait_until("all nodes serve a new one", || nodes.iter().all(|node| served(node).is_some()));
        figures.within("recovery from an expired certificate", started.elapsed(), Duration::from_secs(30));
    }

    let [first, second] = [0, 1].map(|at| orders(&log(at)));
    let overlap = |(begin, end): &&(String, String)| second.iter().any(|(other, until)| other < end && begin < until);
    println!("orders: {first:?}, {second:?}");
    assert!(first.len() + second.len() > 1);
    figures.zero("concurrent orders", first.iter().filter(overlap).count() as u64);
    figures.assert_passed();
}

#[test]
#[ignore = "needs root, knotd, named, setpriv, pebble"]
fn failed_validation_gives_the_reason_of_a_ca_whose_root_is_not_the_first() {
    let cluster = start(&["eu-1"]);
    let dir = cluster.dir.path();
    // The CA asks a server that never gets the challenge, as after a wrong delegation.
    let servers = [0, 1].map(|number| Server::new(dir, number));
    let authority = Authority::start(dir, 0, servers[1].addr, 86_400, 0);
    tls::self_signed(dir, "another-ca.test");
    let roots = [dir.join("cert.pem"), authority.roots.clone()].map(|path| fs::read(path).unwrap());
    let authority = Authority { roots: dir.join("roots.pem"), ..authority };
    fs::write(&authority.roots, roots.concat()).unwrap();
    let settings = agent_settings(&cluster, "eu-1", &servers[..1], &authority, 60);
    let (code, text) = edge_command().args(["certificate", "run", "--once", "--config"]).arg(settings).outcome();
    assert!(code != 0 && text.contains(&format!("validation failed: {NAME}")) && text.contains("TXT"), "{text}");
}

#[test]
#[ignore = "acceptance"]
fn rotation_replaces_key_and_optionally_revokes() {
    let nodes = &SIX_NODES[1..4];
    let cluster = start(nodes);
    let dir = cluster.dir.path();
    let servers: Vec<Server> = (0..3).map(|number| Server::new(dir, number)).collect();
    let authorities = [0, 1].map(|number| Authority::start(dir, number, servers[number].addr, 86_400, 100));
    let roots = dir.join("roots.pem");
    fs::write(&roots, authorities.each_ref().map(Authority::issuer).concat()).unwrap();
    // Waits until all nodes serve one certificate whose key differs from the key of `old`.
    let served = |old: Option<&CertificateDer<'_>>| {
        wait_for("all nodes serve the same new certificate", || {
            let mut all = nodes.iter().map(|node| served_certificate(&cluster, node, &roots));
            let first = all.next()??;
            let is_new = old.is_none_or(|old| public_key(old) != public_key(&first));
            (is_new && all.all(|other| other.as_ref() == Some(&first))).then_some(first)
        })
    };
    let settings = [0, 1].map(|at| agent_settings(&cluster, nodes[at], &servers, &authorities[at], 60));
    let run = |at: usize, arguments: &[&str]| {
        let mut command = edge_command();
        command.args(["certificate", "--config"]).arg(&settings[at]).args(arguments);
        let output = command.output().unwrap();
        println!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        output.status.code().unwrap()
    };

    assert_eq!(run(0, &["rotate", "--revoke"]), 2, "no certificate to rotate yet");
    // The agent keeps running during the rotations.
    let _agent = start_agent(&settings[0], &dir.join("agent.log"));
    let initial = served(None);
    assert_eq!(run(0, &["rotate"]), 0);
    let first = served(Some(&initial));
    assert!(!authorities[0].has_revoked(&first));
    assert_eq!(run(0, &["rotate", "--revoke"]), 0);
    let second = served(Some(&first));
    assert!(authorities[0].has_revoked(&first) && !authorities[0].has_revoked(&second));
    assert!(!authorities[0].has_revoked(&initial), "revoked without --revoke");

    // The second PoP uses a different CA, so it can rotate this certificate but not revoke it.
    assert_eq!(run(1, &["rotate", "--revoke"]), 3);
    assert_eq!(run(1, &["rotate", "--revoke"]), 3, "the failed revocation must stay queued");
    served(Some(&second));
    assert!(!authorities[0].has_revoked(&second));
    let kept = fs::read_dir(accounts(dir, nodes[1])).unwrap().map(|entry| entry.unwrap().path());
    let kept: Vec<_> = kept.filter(|path| path.extension().is_some_and(|extension| extension == "pem")).collect();
    assert_eq!(kept.len(), 1, "{kept:?}");
    assert_eq!(run(0, &["revoke", kept[0].to_str().unwrap()]), 0);
    assert!(authorities[0].has_revoked(&second));
}

/// Starts Unbound on port 53, as a caching resolver for the zone of `server` and for a zone that delegates a challenge to it.
fn start_resolver(dir: &Path, server: &Server) -> Process {
    let zone = "@ 60 SOA ns admin 1 60 60 60 60\n@ 60 NS ns\n_acme-challenge 60 CNAME other.acme.tracker.test.\n";
    fs::write(dir.join("other.zone"), zone).unwrap();
    let conf = format!(
        "server:\n interface: 127.0.0.1\n username: \"\"\n chroot: \"\"\n pidfile: \"\"\n directory: {dir:?}\n \
         module-config: iterator\n do-not-query-localhost: no\n local-zone: test. nodefault\n\
         stub-zone:\n name: tracker.test\n stub-addr: 127.0.0.1@{}\n\
         auth-zone:\n name: other.test\n zonefile: other.zone\n for-downstream: no\n",
        server.addr.port()
    );
    fs::write(dir.join("unbound.conf"), conf).unwrap();
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL", "unbound13", "-dd", "-c"]).arg(dir.join("unbound.conf"));
    let process = Process::logging_to(command, &dir.join("unbound.log"));
    wait_until("the resolver listens", || TcpStream::connect("127.0.0.1:53").is_ok());
    process
}

/// Orders a certificate for `names` from a CA behind a caching resolver, and at once another.
fn order_behind_a_resolver(names: &[&str], records: &str) {
    let namespace = Namespace::with_loopback();
    namespace.set_resolver("nameserver 127.0.0.1\n");
    namespace.enter(|| {
        let cluster = start(&["eu-1"]);
        let dir = cluster.dir.path();
        let servers = [Server::with_records(dir, 0, records)];
        let _resolver = start_resolver(dir, &servers[0]);
        let authority = Authority::start(dir, 0, "127.0.0.1:53".parse().unwrap(), 86_400, 0);
        let settings = agent_settings(&cluster, "eu-1", &servers, &authority, 60);
        let text = fs::read_to_string(&settings).unwrap();
        fs::write(&settings, text.replace(&format!("names = [{NAME:?}]"), &format!("names = {names:?}"))).unwrap();
        for command in [&["run", "--once"][..], &["rotate"]] {
            namespace.command(&edge_binary()).arg("certificate").args(command).arg("--config").arg(&settings).succeed();
        }
        assert_eq!(cluster.report("eu-1", "/api/v1/certificate")["names"].as_array().unwrap().len(), names.len());
    });
}

#[test]
#[ignore = "needs root, ip, knotd, setpriv, pebble, unbound13"]
fn name_is_certified_with_its_wildcard() {
    order_behind_a_resolver(&[NAME, &format!("*.{NAME}")], "");
}

#[test]
#[ignore = "needs root, ip, knotd, setpriv, pebble, unbound13"]
fn challenges_are_delegated_from_within_the_zone_and_from_another() {
    order_behind_a_resolver(
        &[NAME, "other.test"],
        &format!("_acme-challenge.{NAME}. 60 CNAME own.acme.tracker.test.\n"),
    );
}

#[test]
#[ignore = "needs root, knotd, setpriv, pebble13, curl"]
fn external_account_orders_and_renews_when_the_ca_asks() {
    let cluster = start(&["eu-1"]);
    let dir = cluster.dir.path();
    let servers = [Server::new(dir, 0)];
    let authority = Authority::start_as("pebble13", dir, 0, servers[0].addr, 90 * 86_400, 100);
    let settings = agent_settings(&cluster, "eu-1", &servers, &authority, 60);
    let run =
        |arguments: &[&str]| edge_command().args(["certificate", "--config"]).arg(&settings).args(arguments).outcome();
    let (code, text) = run(&["run", "--once"]);
    assert!(code == 1 && text.contains("externalAccountRequired"), "{text}");

    let key = dir.join("account.key");
    fs::write(&key, format!("{ACCOUNT_KEY}\n")).unwrap();
    let binding =
        format!("[certificate.external_accounts.{:?}]\nkey_id = 'kid-1'\nsecret_file = {key:?}\n", authority.directory);
    fs::write(&settings, fs::read_to_string(&settings).unwrap() + &binding).unwrap();
    let renew = || {
        let (code, text) = run(&["run", "--once"]);
        assert_eq!(code, 0, "{text}");
        cluster.report("eu-1", "/api/v1/certificate")["certificate"].as_str().unwrap().to_owned()
    };
    let first = renew();
    assert_eq!(renew(), first);
    fs::write(dir.join("first.pem"), &first).unwrap();
    assert_eq!(run(&["revoke", dir.join("first.pem").to_str().unwrap()]).0, 0);
    assert_ne!(renew(), first);
}

/// Polls every millisecond for up to two minutes, to catch a short-lived order step.
fn poll_fast<T>(mut poll: impl FnMut() -> Option<T>) -> T {
    let found = (0..120_000).find_map(|_| {
        sleep(Duration::from_millis(1));
        poll()
    });
    found.expect("no agent orders a certificate")
}

/// Extracts the first and last timestamp of each order from an agent's log.
fn orders(log: &str) -> Vec<(String, String)> {
    let mut orders: Vec<(String, String)> = Vec::new();
    for line in log.lines() {
        let Some(time) = line.split_whitespace().next().map(str::to_owned) else { continue };
        if line.contains("certificate_ordered") {
            orders.push((time.clone(), time));
        } else if line.contains("order_advanced") || line.contains("certificate_shared") {
            orders.last_mut().unwrap().1 = time;
        }
    }
    orders
}
