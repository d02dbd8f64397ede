//! When the address moves, and how long that takes.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::thread::sleep;
use std::time::Duration;

use rustix::process::Signal;
use tidings_testkit::figures::Figures;
use tidings_testkit::traffic;
use tidings_testkit::wait::wait_until;

use super::MAX_OUTAGE;
use super::region::{CONFIG, Fault, Region};
use super::requests::Requests;

const ROUNDS: u32 = 5;
/// Time from SIGTERM until the address has moved, well before the node stops.
const MAX_HANDOVER_TIME: Duration = Duration::from_secs(3);

#[test]
#[ignore = "acceptance"]
fn moves_after_each_fault_and_does_not_fail_back() {
    traffic::concurrently([Fault::Kill, Fault::Pause, Fault::Cut], repeat);
}

fn repeat(fault: Fault) {
    let mut region = Region::start(CONFIG, &[]);
    let mut figures = Figures::default();
    for round in 0..ROUNDS {
        // Varies the time until the next health check.
        sleep(Duration::from_secs(1) * round / ROUNDS);
        let holder = region.holder();
        let takeovers = region.takeovers();
        let outage = Requests::around(&mut region, |region| region.inject(fault, holder)).expect_outage();
        figures.within(&format!("{fault:?} {round}: outage"), outage, MAX_OUTAGE);
        let repair = Requests::around(&mut region, |region| region.repair(fault, holder));
        region.settle();
        if fault == Fault::Cut {
            // Both hosts hold the address, and VRRP keeps it on the one whose own address is higher.
            figures.within(&format!("{fault:?} {round}: outage on return"), repair.outage(), MAX_OUTAGE);
        } else {
            let failed = repair.failed().iter().sum::<usize>() as u64;
            figures.zero(&format!("{fault:?} {round}: failed requests on return"), failed);
            assert_eq!((region.holder(), region.takeovers()), (1 - holder, takeovers + 1), "the address failed back");
        }
    }
    figures.assert_passed();
}

/// Stops the holder gracefully and restarts it.
fn stop_holder(region: &mut Region) -> Requests {
    let holder = region.holder();
    let requests = Requests::around(region, |region| {
        region.nodes[holder].signal(Signal::TERM);
        sleep(MAX_HANDOVER_TIME);
        assert_eq!(region.holds(holder), [false; 2], "the stopping node still holds the address");
        assert!(region.get(holder, "/healthz").is_some(), "the node did not delay its shutdown");
        region.nodes[holder].wait();
    });
    assert_eq!(region.holder(), 1 - holder);
    region.restart(holder);
    region.settle();
    requests
}

#[test]
#[ignore = "acceptance"]
fn planned_stop_gives_up_the_address_first() {
    let mut region = Region::start(CONFIG, &["node.shutdown_delay=5s"]);
    let mut figures = Figures::default();
    for round in 0..ROUNDS {
        let requests = stop_holder(&mut region);
        // VRRP does not drain: once the address has moved, the old holder cannot reply to a request in flight.
        let failed = requests.failed();
        let sent = requests.sent();
        let last = requests.outage();
        let value = format!("{failed:?} of {sent}, none after {last:.1?}");
        let only_in_flight = failed.iter().all(|count| *count <= 1) && last <= MAX_HANDOVER_TIME;
        let bound = format!("one in flight per transport and family, none after {MAX_HANDOVER_TIME:?}");
        figures.check(&format!("planned stop {round}: failed requests"), value, bound, only_in_flight);
    }
    figures.assert_passed();
}

#[test]
#[ignore = "acceptance"]
fn prefers_ready_nodes_but_always_has_a_holder() {
    let mut region = Region::start(CONFIG, &[]);
    let mut figures = Figures::default();
    // Blocks only the node's checks of its own listener, so that it keeps serving clients.
    let make_unready = |region: &Region, node: usize| {
        region.hosts[node].iptables(&["-A", "INPUT", "-i", "lo", "-p", "udp", "--dport", "6969", "-j", "DROP"]);
        wait_until("the node is unready", || !region.is_ready(node));
    };
    let first = region.holder();
    let second = 1 - first;
    make_unready(&region, first);
    wait_until("the address leaves the unready node", || region.holds(first) == [false; 2]);

    let requests = Requests::around(&mut region, |region| make_unready(region, second));
    figures.zero("no node is ready: failed requests", requests.failed().iter().sum::<usize>() as u64);
    assert_eq!(region.holder(), second);

    let outage = Requests::around(&mut region, |region| region.inject(Fault::Kill, second)).expect_outage();
    figures.within("the holder is killed and the other node is unready: outage", outage, MAX_OUTAGE);
    assert_eq!(region.holder(), first);
    figures.assert_passed();
}

#[test]
#[ignore = "acceptance"]
fn works_with_unicast_peers_and_notifies_the_provider() {
    let directory = tempfile::tempdir().unwrap();
    let [config, script, claims] = ["keepalived.conf", "claim", "claims"].map(|name| directory.path().join(name));
    fs::write(&script, format!("#!/bin/sh\nip netns identify >>{}\n", claims.display())).unwrap();
    fs::set_permissions(&script, fs::Permissions::from_mode(0o700)).unwrap();
    let mut text = fs::read_to_string(CONFIG).unwrap();
    for option in ["unicast_peer", "    @", "}", "notify_master"] {
        text = text.replace(&format!("# {option}"), option);
    }
    fs::write(&config, text.replace("/etc/keepalived/claim-address", script.to_str().unwrap())).unwrap();

    let mut region = Region::start(config.to_str().unwrap(), &[]);
    let mut figures = Figures::default();
    for host in region.hosts.iter() {
        host.iptables(&["-A", "INPUT", "-d", "224.0.0.0/4", "-j", "DROP"]);
    }
    region.settle();
    let holder = region.holder();
    fs::write(&claims, "").unwrap();
    let outage = Requests::around(&mut region, |region| region.inject(Fault::Kill, holder)).expect_outage();
    figures.within("unicast: outage", outage, MAX_OUTAGE);
    assert_eq!(fs::read_to_string(&claims).unwrap().trim(), region.hosts[1 - holder].name());
    figures.assert_passed();
}
