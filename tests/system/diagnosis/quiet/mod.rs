//! A healthy cluster raises no false alarm: uneven traffic, scanners, a rolling restart and a rotation of its keys.

mod clients;
mod net;
mod scanners;
mod watch;

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use tidings_testkit::cluster::Cluster;
use tidings_testkit::figures::{Figures, choose};
use tidings_testkit::namespace::enter;
use tidings_testkit::network::{Namespaces, Network};
use tidings_testkit::tls;
use tidings_testkit::traffic::SetOnDrop;
use tidings_testkit::wait::wait_for_ok;

use self::clients::{Clients, connection_id_lifetime};
use self::net::Internet;
use self::scanners::Scanners;
use self::watch::Watch;
use super::operator::{FOUR_NODES, HttpsFiles, OfflineCa};

/// The namespace of the clients, the scanners and the operator.
const OUTSIDE: &str = "ap";
/// The public addresses of the clients and the scanners (RFC 2544).
const PUBLIC_NETWORK: &str = "198.18.0.0/15";

/// The time since the traffic has started, and whether it still runs.
struct Run {
    started: Instant,
    is_over: AtomicBool,
}

impl Run {
    fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    fn wait_until(&self, time: Duration) {
        sleep(time.saturating_sub(self.elapsed()));
    }

    /// Calls `step` once per `interval` until the run is over. Time that a slow step has lost is not made up for.
    fn repeat(&self, interval: Duration, mut step: impl FnMut()) {
        while !self.is_over.load(Relaxed) {
            let next = self.elapsed() + interval;
            step();
            self.wait_until(next);
        }
    }

    fn log(&self, event: &str) {
        println!("{:7.1} s  {event}", self.elapsed().as_secs_f64());
    }
}

fn seconds(quick: u64, full: u64) -> Duration {
    Duration::from_secs(choose(quick, full))
}

fn network() -> Network {
    let namespaces = Namespaces::new(&["eu", "us", OUTSIDE]);
    namespaces.region(OUTSIDE).ip(&["route", "add", "local", PUBLIC_NETWORK, "dev", "lo"]);
    for region in ["eu", "us"] {
        // Not a default route, whose gateway the nodes would take for a NAT.
        namespaces.region(region).ip(&["route", "add", PUBLIC_NETWORK, "via", "10.77.3.1"]);
    }
    Network::Namespaces(namespaces)
}

/// Follows "Settings file" in docs/guide/configuration.md.
fn change_setting(cluster: &mut Cluster, watch: &Watch<'_>, run: &Run) {
    let changed = ["announce.max_numwant=150".to_owned()];
    for node in FOUR_NODES {
        wait_for_ok("all nodes are up", || watch.shows_all_up(node));
        run.log(&format!("{node} restarts"));
        watch.begin_restart(node);
        cluster.relaunch(node, &changed);
        wait_for_ok(&format!("{node} is back"), || watch.shows_all_up(node));
        watch.end_restart();
        run.log(&format!("{node} is back"));
        // The operator moves on to the next host.
        sleep(seconds(2, 20));
    }
}

/// Follows docs/guide/keys.md.
fn rotate_keys(cluster: &mut Cluster, run: &Run) {
    let authority = OfflineCa::of(cluster);
    for key in ["connection-ids", "gossip", "authority"] {
        for step in ["add", "use", "drop"] {
            if key == "connection-ids" && step == "drop" {
                // Three minutes at full scale.
                sleep(connection_id_lifetime() * 3);
            }
            run.log(&format!("rotation of {key}: {step}"));
            authority.rotate(key);
            for node in FOUR_NODES {
                authority.deliver(cluster, node);
                sleep(Duration::from_millis(choose(250, 10_000)));
            }
        }
    }
    run.log("all keys are rotated");
}

#[test]
#[ignore = "needs root, ip"]
fn routine_operations_and_scanners_raise_no_alarm() {
    let https = HttpsFiles::new();
    let mut cluster = https.cluster(network());
    cluster.launch_nodes(&FOUR_NODES);
    let outside = cluster.network.namespaces().region(OUTSIDE).file();
    let tls = tls::trusting(&https.path("root.pem")).into();
    let internet = Internet { nodes: FOUR_NODES.map(|node| cluster.announce(node)), tls };
    let clients = Clients::default();
    let scanners = Scanners::default();
    let run = Run { started: Instant::now(), is_over: AtomicBool::new(false) };
    let watch = Watch::new(&cluster, &outside, &run);
    wait_for_ok("the new cluster has no condition", || watch.shows_no_condition());
    let began = run.elapsed();

    let mut figures = Figures::default();
    scope(|threads| {
        let _end = SetOnDrop(&run.is_over);
        threads.spawn(|| enter(&outside, || clients.run(&internet, &run)));
        threads.spawn(|| enter(&outside, || scanners.run(&internet, &run)));
        threads.spawn(|| watch.run());

        run.wait_until(began + seconds(15, 5 * 60));
        change_setting(&mut cluster, &watch, &run);
        run.wait_until(began + seconds(45, 20 * 60));
        rotate_keys(&mut cluster, &run);
        run.wait_until(began + seconds(120, 60 * 60));

        // With the traffic still on. The short form may end within the window of a rule that a restart has triggered.
        let ended = Instant::now();
        let last = watch.wait_for_no_condition();
        figures.check("conditions at the end", last.clone().err().unwrap_or("none".into()), "none", last.is_ok());
        figures.within("time to confirm that", ended.elapsed(), Duration::from_secs(10));
    });

    let duration = run.elapsed() - began;
    figures.note("duration", format!("{duration:.0?}"));
    watch.check(&mut figures, duration);
    clients.check(&mut figures, duration);
    scanners.check(&mut figures);
    for node in FOUR_NODES {
        for outcome in ["ok", "invalid"] {
            let count = cluster.metric(node, "tidings_requests_total", &[&format!("outcome=\"{outcome}\"")]);
            figures.check(&format!("{outcome} requests at {node} since its restart"), count, "≥ 10", count >= 10.0);
        }
    }
    figures.assert_passed();
}
