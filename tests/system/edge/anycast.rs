//! Client impact of anycast failover: PoP failures, drains and agent restarts.

use std::fs;
use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use tidings_testkit::figures::Figures;
use tidings_testkit::traffic::Announcer;
use tidings_testkit::wait::wait_until;

use super::pops::{POPS, Pop, Pops, client, exclusive};

const SERVICES: [&str; 2] = ["198.51.100.1", "2001:db8:5::1"];
/// Maximum gap in responses after a tracker failure.
const MAX_TRACKER_FAILOVER: Duration = Duration::from_millis(2500);
/// Maximum gap in responses after a BIRD failure.
const MAX_BGP_FAILOVER: Duration = Duration::from_secs(1);
/// Maximum time from a repair until traffic returns.
const MAX_FAILBACK: Duration = Duration::from_secs(10);

/// An announce without a response after this long counts as lost.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(250);

/// Runs `event` and waits until PoP `chosen` serves both clients. Returns the longest gap and each start time.
fn gap(
    clients: &[Announcer; 2],
    pops: &mut Pops,
    chosen: usize,
    event: impl FnOnce(&mut Pops),
) -> (Duration, [Duration; 2]) {
    let started = clients.each_ref().map(Announcer::now);
    event(pops);
    for service in SERVICES {
        pops.wait_chosen(service, chosen);
    }
    let switched = clients.each_ref().map(Announcer::now);
    for (client, switched) in clients.iter().zip(switched) {
        wait_until("the client is served", || client.is_served_since(switched));
    }
    let gaps = clients.iter().zip(started).map(|(client, started)| client.gap_since(started));
    (gaps.max().unwrap_or_default(), started)
}

/// Counts the announces that both clients lost since the given times.
fn lost(clients: &[Announcer; 2], since: [Duration; 2]) -> u64 {
    let samples = clients.iter().zip(since).flat_map(|(client, since)| client.samples_since(since, RESPONSE_TIMEOUT));
    samples.filter(|sample| sample.answered.is_none()).count() as u64
}

#[test]
#[ignore = "needs root, ip, bird"]
fn clients_fail_over_and_back() {
    let _guard = exclusive();
    let mut pops = Pops::start();
    pops.wait_preferred();
    for service in SERVICES {
        pops.wait_chosen(service, 1);
    }
    let clients = pops.router.enter(|| [client("10.98.250.1", SERVICES[0]), client("fd98:250::1", SERVICES[1])]);
    sleep(Duration::from_secs(2));
    let mut figures = Figures::default();
    let warmup = Duration::from_millis(500);
    let max_gap = Duration::from_millis(500);
    figures.within("longest gap, steady state", clients[0].gap_since(warmup), max_gap);
    assert_eq!(lost(&clients, [warmup; 2]), 0);

    let (elapsed, _) = gap(&clients, &mut pops, 2, |pops| pops.pops[0].tracker.signal(Signal::KILL));
    figures.within("longest gap, tracker killed", elapsed, MAX_TRACKER_FAILOVER);
    let back = |figures: &mut Figures, pops: &mut Pops, fault: &str, event: fn(&mut Pop)| {
        let before = Instant::now();
        gap(&clients, pops, 1, |pops| event(&mut pops.pops[0]));
        figures.within(&format!("failback time after {fault}"), before.elapsed(), MAX_FAILBACK);
    };
    back(&mut figures, &mut pops, "the tracker was killed", Pop::restart_tracker);

    let (elapsed, started) = gap(&clients, &mut pops, 2, |pops| pops.pops[0].edge("drain"));
    figures.zero("announces lost when a PoP is drained", lost(&clients, started));
    println!("longest gap: {elapsed:?}");
    gap(&clients, &mut pops, 1, |pops| pops.pops[0].edge("resume"));

    let (elapsed, _) = gap(&clients, &mut pops, 2, |pops| pops.pops[0].bird.signal(Signal::KILL));
    figures.within("longest gap, BIRD killed", elapsed, MAX_BGP_FAILOVER);
    back(&mut figures, &mut pops, "BIRD was killed", Pop::restart_bird);
    let (elapsed, _) = gap(&clients, &mut pops, 2, |pops| pops.pops[0].bird.signal(Signal::STOP));
    figures.within("longest gap, BIRD paused", elapsed, MAX_BGP_FAILOVER);
    // The router has replaced its BFD sessions by now, and BIRD finds their first packets when it resumes.
    sleep(Duration::from_millis(1200));
    let router_log = pops.dir().join("router.bird.log");
    let mismatches = || fs::read_to_string(&router_log).unwrap().matches("mismatched remote id").count() as u64;
    let before = mismatches();
    back(&mut figures, &mut pops, "BIRD hung", |pop| pop.bird.signal(Signal::CONT));
    figures.zero("BFD packets that the router rejected after BIRD hung", mismatches() - before);

    // An agent restart must not move traffic. It also resets flap damping, which would otherwise hold the PoP down
    // for two minutes after the next failure.
    let (elapsed, started) = gap(&clients, &mut pops, 1, |pops| {
        let log = pops.dir().join("pop1.agent.log");
        let count = |event| fs::read_to_string(&log).unwrap().matches(event).count();
        let healthy = count("site_healthy");
        let unhealthy = count("site_unhealthy");
        pops.pops[0].agent.signal(Signal::KILL);
        pops.pops[0].restart_agent();
        let moved = (0..100).filter(|_| {
            sleep(Duration::from_millis(30));
            SERVICES.iter().any(|service| pops.chosen(service) != Some(1))
        });
        assert_eq!(moved.count(), 0, "an agent restart moved traffic");
        assert_eq!(count("site_unhealthy"), unhealthy, "false unhealthy verdict");
        assert_eq!(count("site_healthy"), healthy + 1, "the new agent reached no verdict");
    });
    figures.zero("announces lost when an agent restarts", lost(&clients, started));
    println!("longest gap: {elapsed:?}");
    let (elapsed, _) = gap(&clients, &mut pops, 2, |pops| pops.pops[0].tracker.signal(Signal::STOP));
    figures.within("longest gap, tracker paused", elapsed, MAX_TRACKER_FAILOVER);
    back(&mut figures, &mut pops, "the tracker hung", |pop| pop.tracker.signal(Signal::CONT));
    gap(&clients, &mut pops, 2, |pops| pops.pops[0].tracker.signal(Signal::KILL));

    // Routes must survive the loss of all agents, and then of all trackers.
    let (elapsed, started) = gap(&clients, &mut pops, 2, |pops| {
        for pop in pops.pops.iter_mut() {
            pop.agent.signal(Signal::KILL);
        }
        sleep(Duration::from_secs(3));
    });
    figures.zero("announces lost when all agents die", lost(&clients, started));
    println!("longest gap: {elapsed:?}");
    for pop in pops.pops.iter_mut() {
        pop.restart_agent();
    }
    for pop in pops.pops.iter_mut().skip(1) {
        pop.tracker.signal(Signal::KILL);
    }
    let mut absent = 0;
    for _ in 0..100 {
        absent += SERVICES.iter().filter(|service| pops.chosen(service).is_none()).count() as u64;
        sleep(Duration::from_millis(50));
    }
    figures.zero("samples without a route while all trackers are down", absent);
    pops.pops[POPS - 1].restart_tracker();
    for service in SERVICES {
        pops.wait_chosen(service, POPS);
    }
    figures.assert_passed();
}
