//! Anycast failover at providers that prefer their customer's route, however it is marked, and that offer no BFD.

use std::fs;
use std::thread::sleep;
use std::time::Duration;

use rustix::process::Signal;
use tidings_testkit::figures::Figures;
use tidings_testkit::http;
use tidings_testkit::process::Run;
use tidings_testkit::torrent::{self, Torrent};
use tidings_testkit::wait::wait_until;

use super::pops::{Pop, Pops, client, exclusive};
use super::routers::Provider;
use crate::real_clients::client::Client;

const SERVICE: &str = "198.51.100.1";
const CLIENT: &str = "10.98.250.1";
/// The numbers of the real clients' networks.
const HOMES: [usize; 3] = [11, 12, 13];

/// Runs `check` at each provider, once PoP 1 has the clients.
fn at_each_provider(check: impl Fn(&mut Pops)) {
    let _guard = exclusive();
    for provider in [Provider::Frr, Provider::OpenBgpd] {
        println!("{provider:?}");
        let mut pops = Pops::start_at(provider);
        pops.wait_preferred();
        pops.wait_chosen(SERVICE, 1);
        check(&mut pops);
    }
}

/// Checks the longest time without a response, from the `fault` until another PoP serves the clients.
fn assert_outage(pops: &mut Pops, max_seconds: u64, fault: impl FnOnce(&mut Pops)) {
    let client = pops.router.enter(|| client(CLIENT, SERVICE));
    wait_until("the client is served", || client.is_served_since(Duration::ZERO));
    let started = client.now();
    fault(pops);
    wait_until("the clients go to another PoP", || pops.chosen(SERVICE).is_some_and(|pop| pop != 1));
    let switched = client.now();
    wait_until("the client is served", || client.is_served_since(switched));
    // A route might go again.
    sleep(Duration::from_secs(5));
    let mut figures = Figures::default();
    figures.within("longest gap", client.gap_since(started), Duration::from_secs(max_seconds));
    figures.assert_passed();
}

#[test]
#[ignore = "needs root, ip, bird, zebra, libtorrent"]
fn dead_tracker_loses_its_clients() {
    at_each_provider(|pops| {
        let torrent = Torrent::new(&format!("http://{SERVICE}:6969/announce"), true);
        let dir = pops.dir().to_owned();
        torrent.write(&dir.join("it.torrent"));
        let folders = ["seeds", "first", "second"].map(|name| dir.join(name));
        for folder in &folders {
            fs::create_dir(folder).unwrap();
        }
        fs::write(folders[0].join(torrent::NAME), &torrent.content).unwrap();
        let homes = HOMES.map(|number| (pops.add_network(number), format!("10.98.{number}.1").parse().unwrap()));
        let mut clients = Vec::new();
        assert_outage(pops, 10, |pops| {
            pops.pops[0].tracker.signal(Signal::KILL);
            for ((folder, (home, address)), port) in folders.iter().zip(&homes).zip(6881..) {
                clients.push(Client::Libtorrent.start(home, &dir, folder, (*address, port)));
            }
        });
        for folder in &folders {
            let is_complete = || fs::read(folder.join(torrent::NAME)).is_ok_and(|found| found == torrent.content);
            wait_until("the download is complete", is_complete);
        }
    });
}

#[test]
#[ignore = "needs root, ip, bird, zebra"]
fn sites_that_are_held_down_take_over() {
    let interrupt = |pop: &Pop, afterwards| {
        pop.tracker.signal(Signal::STOP);
        pop.wait_for_status("Tracker: unhealthy");
        pop.tracker.signal(Signal::CONT);
        pop.wait_for_status(afterwards);
    };
    at_each_provider(|pops| {
        for pop in &pops.pops[1..] {
            interrupt(pop, "Routes:  preferred");
            interrupt(pop, "held down");
        }
        assert_outage(pops, 10, |pops| pops.pops[0].tracker.signal(Signal::KILL));
    });
}

#[test]
#[ignore = "needs root, ip, bird, zebra"]
fn host_without_power_loses_its_clients() {
    at_each_provider(|pops| assert_outage(pops, 12, |pops| pops.pops[0].lose_power()));
}

#[test]
#[ignore = "needs root, ip, bird, zebra"]
fn drain_moves_the_clients_of_a_quiet_tracker() {
    at_each_provider(|pops| {
        let output = pops.pops[0].edge_command(&["drain"]).succeed();
        assert!(output.contains("PoP drained"), "{output}");
        assert!(pops.chosen(SERVICE).is_some_and(|pop| pop != 1));
    });
}

#[test]
#[ignore = "needs root, ip, bird, zebra"]
fn checks_that_fail_everywhere_leave_a_route() {
    at_each_provider(|pops| {
        for pop in &pops.pops {
            pop.tracker.signal(Signal::STOP);
        }
        for _ in 0..200 {
            assert!(pops.chosen(SERVICE).is_some());
            sleep(Duration::from_millis(30));
        }
    });
}

#[test]
#[ignore = "needs root, ip, bird, zebra"]
fn site_without_a_session_is_not_preferred() {
    at_each_provider(|pops| {
        pops.pops[1].birdc(&["disable", "upstream"]);
        assert_eq!(pops.pops[1].wait_for_status("no BGP session is up"), 1);
        let metrics = pops.pops[1].enter(|| http::get("127.0.0.1:7081".parse().unwrap(), "/metrics").text());
        assert!(metrics.contains("\ntidings_edge_bgp_sessions{state=\"up\"} 0"), "{metrics}");
        assert!(metrics.contains("\ntidings_edge_preferred 0"), "{metrics}");
        pops.pops[0].wait_for_status("10.98.2.1:7081 offers none");
    });
}
