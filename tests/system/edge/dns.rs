//! DNS updates against Knot, BIND and PowerDNS, with concurrent writers and server crashes.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::thread::{scope, sleep};
use std::time::Duration;

use tempfile::TempDir;
use tidings_edge::dns::{ChangeSet, DnsError, DnsServer, DnsSettings};
use tidings_edge::plans::{DesiredState, Plan, PopChange, SavedState};
use tidings_testkit::binary::{command, edge_binary, edge_command};
use tidings_testkit::figures::{Figures, choose};
use tidings_testkit::namespace::Namespace;
use tidings_testkit::process::{Process, Run};
use tidings_testkit::traffic::SetOnDrop;
use tidings_testkit::wait::wait_until;

use super::name_servers::{A, AAAA, Lookup, SECRET, Server, settings};

pub fn dns(settings: &Path, arguments: &[&str]) -> (i32, String) {
    edge_command().arg("dns").args(arguments).arg("--config").arg(settings).outcome()
}

#[test]
#[ignore = "needs root, knotd, named, pdns_server, pdnsutil, python3, setpriv"]
fn updates_never_leave_name_without_address() {
    let temporary = TempDir::new().unwrap();
    let dir = temporary.path();
    File::create(dir.join("empty")).unwrap();
    let servers: Vec<Server> = (0..4).map(|number| Server::new(dir, number)).collect();
    let four = ["192.0.2.1", "192.0.2.2", "192.0.2.3", "192.0.2.4"];
    let six = ["2001:db8::1", "2001:db8::2"];
    let make =
        |name: &str, four: &[&str], six: &[&str]| settings(dir, name, &servers, &[four, six].concat(), SECRET, "us");
    let all = make("all", &four, &six);
    let three = make("three", &four[1..], &six);

    let (code, text) = dns(&all, &["plan"]);
    assert!(code == 0 && text.contains("+ 192.0.2.1") && servers[0].addresses() == Some(0), "{text}");
    let (code, text) = dns(&all, &["apply"]);
    assert_eq!((code, text.matches(" updated:").count()), (0, 4), "{text}");
    assert!(servers.iter().all(|server| (server.count(A), server.count(AAAA)) == (Some(4), Some(2))));
    assert_eq!(dns(&all, &["apply"]).1.matches("is up to date").count(), 4);

    let mut figures = Figures::default();
    let stop = AtomicBool::new(false);
    let empty = AtomicU64::new(0);
    let queried = AtomicU64::new(0);
    let watch = |server: &Server| {
        while !stop.load(Relaxed) {
            for kind in [A, AAAA] {
                match server.lookup(kind) {
                    Lookup::Unavailable => continue,
                    Lookup::Records(1..) => {}
                    Lookup::Records(0) => {
                        println!("{} has no record of type {kind}", server.addr);
                        empty.fetch_add(1, Relaxed);
                    }
                    Lookup::Error { rcode } => {
                        println!("{} returned RCODE {rcode} for type {kind}", server.addr);
                        empty.fetch_add(1, Relaxed);
                    }
                }
                queried.fetch_add(1, Relaxed);
            }
            sleep(Duration::from_millis(5));
        }
    };
    let rounds = choose(8, 100);
    scope(|threads| {
        let _finally = SetOnDrop(&stop);
        for server in servers.iter() {
            threads.spawn(|| watch(server));
        }
        // Two operators apply different records at the same time.
        for round in 0..rounds {
            let outputs = [&all, &three].map(|settings| threads.spawn(|| dns(settings, &["apply"])));
            for output in outputs {
                let (code, text) = output.join().unwrap();
                assert_eq!(code, 0, "round {round}: {text}");
            }
        }
        assert_eq!(dns(&all, &["apply"]).0, 0);
        assert_rejections(dir, &servers, &all);
        assert_stale_changes_conflict(&three, &all);

        // Each server is killed while its records change, and is repaired afterwards.
        for (at, server) in servers.iter().enumerate() {
            let other = if at % 2 == 0 { &three } else { &all };
            let change = threads.spawn(|| dns(other, &["apply"]));
            sleep(Duration::from_millis(10 + 10 * at as u64));
            server.kill();
            let (code, text) = change.join().unwrap();
            println!("{} was killed: {code:?} {text}", server.addr);
            server.start();
            wait_until("the restarted server is updated", || {
                let (code, text) = dns(other, &["apply"]);
                print!("{text}");
                code == 0
            });
            assert!(same_records(other), "{at}");
        }
    });
    println!("{} responses", queried.load(Relaxed));
    assert!(queried.load(Relaxed) > rounds * 40);
    figures.zero("responses without an address", empty.load(Relaxed));
    figures.assert_passed();
}

#[test]
#[ignore = "needs root, ip, iptables, knotd, setpriv"]
fn address_stays_until_all_live_agents_agree() {
    let namespace = Namespace::with_loopback();
    namespace.enter(|| {
        let dir = TempDir::new().unwrap();
        let dir = dir.path();
        let servers = [Server::new(dir, 0)];
        let addresses = ["127.0.0.11", "127.0.0.12"];
        let settings = settings(dir, "dns", &servers, &addresses, SECRET, "us");
        let mut tracker = command(None);
        tracker.args(["serve", "--set", "node.data_dir=off"]);
        let _tracker = Process::logging_to(tracker, &dir.join("tracker.log"));
        // The group of an agent stands for its site.
        let [_first, second] = ["11", "12"].map(|group| {
            let mut agent = Command::new("setpriv");
            agent.args(["--regid", group, "--keep-groups"]).arg(edge_binary());
            agent.args(["dns", "run", "--interval", "1s", "--config"]).arg(&settings);
            Process::logging_to(agent, &dir.join(format!("agent-{group}.log")))
        });
        wait_until("both addresses are published", || servers[0].addresses() == Some(2));

        for (group, other) in [("11", addresses[1]), ("12", addresses[0])] {
            namespace.iptables(&["-A", "OUTPUT", "-d", other, "-m", "owner", "--gid-owner", group, "-j", "DROP"]);
        }
        for _ in 0..choose(250, 1650) {
            assert_eq!(servers[0].addresses(), Some(2));
            sleep(Duration::from_millis(100));
        }
        drop(second);
        wait_until("the address of the dead site is removed", || servers[0].addresses() == Some(1));
    });
}

/// Unsafe and unauthorized changes must be rejected with a specific reason.
fn assert_rejections(dir: &Path, servers: &[Server], all: &Path) {
    let make = |name: &str, addresses: &[&str]| settings(dir, name, servers, addresses, SECRET, "us");
    let four = ["192.0.2.1", "192.0.2.2", "192.0.2.3", "192.0.2.4"];
    let six = ["2001:db8::1", "2001:db8::2"];
    for (name, addresses, reason) in [
        ("half", [&four[..2], &six].concat(), "would remove 2 of 4 addresses"),
        ("none", vec![], "at least one region address"),
        ("family", six.to_vec(), "without any A record"),
    ] {
        let (found, text) = dns(&make(name, &addresses), &["apply"]);
        assert!(found == 2 && text.contains(reason), "{name}: {found:?} {text}");
    }
    let wrong = settings(dir, "wrong", servers, &four[1..], "d3Jvbmc=", "us");
    let (code, text) = dns(&wrong, &["apply", "--max-remove", "100"]);
    let refused = (text.matches("update rejected").count(), text.matches("API returned 401").count());
    assert!(code == 1 && refused == (3, 1), "{text}");
    let foreign = settings(dir, "foreign", servers, &four[1..], SECRET, "them");
    let (code, text) = dns(&foreign, &["apply"]);
    assert!(code == 2 && text.contains("managed by us") && text.contains("--adopt"), "{text}");

    // 4 of 13 addresses are 31 %.
    let many: Vec<String> = (1..=13).map(|number| format!("192.0.2.{number}")).collect();
    let many: Vec<&str> = many.iter().map(String::as_str).collect();
    let apply = |name: &str, addresses: &[&str]| dns(&make(name, &[addresses, &six].concat()), &["apply"]);
    assert_eq!(apply("thirteen", &many).0, 0);
    let (code, text) = apply("nine", &many[4..]);
    assert!(code == 2 && text.contains("would remove 4 of 13 addresses"), "{text}");
    assert_eq!(apply("ten", &many[3..]).0, 0);
    assert_eq!(dns(all, &["apply", "--max-remove", "90"]).0, 0);
}

/// Calls `call` with clients for the servers in a settings file.
fn with_servers<T>(file: &Path, call: impl AsyncFnOnce(&DnsSettings, &[Box<dyn DnsServer>]) -> T) -> T {
    let settings = DnsSettings::load(file).unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async { call(&settings, &settings.servers().unwrap()).await })
}

/// A change set must conflict once the records that it was computed from have changed.
fn assert_stale_changes_conflict(from: &Path, to: &Path) {
    assert_eq!(dns(from, &["apply"]).0, 0);
    with_servers(to, async |settings, servers| {
        let addresses: Vec<_> = settings.addresses().collect();
        for server in servers {
            let current = server.read(&settings.names()).await.unwrap();
            let plan = ChangeSet::new(
                &current,
                &settings.records(&addresses, &DesiredState::default(), server.supports_weights()),
            );
            assert!(!plan.is_empty());
            server.update(&plan, server.serial().await.unwrap() + 1).await.unwrap();
            let again = server.update(&plan, server.serial().await.unwrap() + 1).await;
            assert!(matches!(again, Err(DnsError::Conflict)), "{}: {again:?}", server.name());
        }
    });
    assert!(same_records(to));
}

/// Whether all servers have the same records.
fn same_records(file: &Path) -> bool {
    with_servers(file, async |settings, servers| {
        let mut all = Vec::new();
        for server in servers {
            all.push(server.read(&settings.names()).await.unwrap());
        }
        all.iter().all(|records| !records.is_empty() && *records == all[0])
    })
}

#[test]
#[ignore = "acceptance"]
fn powerdns_splits_traffic_by_weight() {
    let temporary = TempDir::new().unwrap();
    let dir = temporary.path();
    let server = Server::new(dir, 3);
    fs::write(dir.join("key"), SECRET).unwrap();
    let settings = two_regions(dir, &format!("powerdns = \"http://{}\"", server.api));
    let apply = || {
        let (code, text) = dns(&settings, &["apply"]);
        assert_eq!(code, 0, "{text}");
        text
    };
    apply();
    assert_eq!(server.addresses(), Some(2), "equal weights must return both addresses");

    set_weights(dir, [90, 10]);
    assert!(apply().contains("+ 192.0.2.1 (weight 90)"));
    let answers = (0..300).map(|_| server.query(A).unwrap());
    let of_eu = answers.filter(|answer| answer.ends_with(&[192, 0, 2, 1])).count();
    assert!((240..=294).contains(&of_eu), "{of_eu} of 300 clients go to a region with 90 % of the weight");
    assert!(apply().contains("is up to date"));
    set_weights(dir, [50, 50]);
    apply();
    assert_eq!(server.addresses(), Some(2));
}

/// Writes settings for two regions and one server, whose secret is in `dir/key`.
pub fn two_regions(dir: &Path, server: &str) -> PathBuf {
    let settings = dir.join("dns.toml");
    let text = format!(
        "zone = \"tracker.test\"\nname = \"announce.tracker.test\"\nttl = \"30s\"\nmanaged_by = \"us\"\n\
         services = [\"UDP:6969\"]\nstate_file = {:?}\n\
         [[region]]\nname = \"eu\"\naddresses = [\"192.0.2.1\"]\n\
         [[region]]\nname = \"us\"\naddresses = [\"192.0.2.2\"]\n\
         [[server]]\n{server}\nsecret_file = {:?}\n",
        dir.join("state.json"),
        dir.join("key")
    );
    fs::write(&settings, text).unwrap();
    settings
}

/// Writes the state file that results from a plan with these weights for eu and us.
pub fn set_weights(dir: &Path, weights: [u8; 2]) {
    let mut state = DesiredState::default();
    let pops = ["eu", "us"].map(str::to_owned);
    let change = |weight| PopChange { routes: None, weight: Some(weight) };
    let plan = Plan {
        author: "ann".into(),
        reason: "a test".into(),
        changes: pops.clone().into_iter().zip(weights.map(change)).collect(),
        pops: pops.into(),
        emergency: 0,
        break_glass: false,
        after: String::new(),
        nonce: "1".into(),
        created: 0,
        expires: 1,
    };
    state.execute(&plan.text(), 0, &["ann", "bob"].map(str::to_owned).into()).unwrap();
    fs::write(dir.join("state.json"), serde_json::to_vec(&SavedState { state, ..SavedState::default() }).unwrap())
        .unwrap();
}
