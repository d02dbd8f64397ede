//! What a client of a shared address notices when a site fails, is drained, or loses the agent that steers its traffic.

use std::fs;
use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::process::Signal;

use super::client::{Client, socket};
use super::sites::{SITES, Site, Sites, turn};
use tidings_testkit::figures::Figures;
use tidings_testkit::namespace;
use tidings_testkit::skipped::{missing_program, skipped};
use tidings_testkit::wait::wait_until;

const SERVICES: [&str; 2] = ["198.51.100.1", "2001:db8:5::1"];
/// The most time from a failure of a tracker or of BIRD until another site answers, and from the repair until clients are back.
const TRACKER: Duration = Duration::from_millis(2500);
const ROUTER: Duration = Duration::from_secs(1);
const RECOVERY: Duration = Duration::from_secs(10);
/// What the router logs when it loses the BIRD of a site.
const SESSION_CLOSED: &str = "BGP session closed";

/// The longest gap of a client of each family, from an event until the site `chosen` serves them, and when that began for each.
fn gap(
    clients: &[Client; 2],
    sites: &mut Sites,
    chosen: usize,
    event: impl FnOnce(&mut Sites),
) -> (Duration, [Duration; 2]) {
    let began = clients.each_ref().map(Client::now);
    event(sites);
    SERVICES.iter().for_each(|service| sites.wait_chosen(service, chosen));
    let switched = clients.each_ref().map(Client::now);
    for (client, switched) in clients.iter().zip(switched) {
        wait_until("the client is served", || client.is_served_since(switched));
    }
    let gaps = clients.iter().zip(began).map(|(client, began)| client.gap_since(began));
    (gaps.max().unwrap_or_default(), began)
}

/// The announces of both clients that were lost since these times.
fn lost(clients: &[Client; 2], since: [Duration; 2]) -> u64 {
    clients.iter().zip(since).map(|(client, since)| client.lost_since(since) as u64).sum()
}

#[test]
fn clients_of_a_shared_address_move_to_another_site_and_back() {
    let missing = namespace::missing().or_else(|| missing_program("bird"));
    if let Some(missing) = missing {
        return skipped("clients_of_a_shared_address_move_to_another_site_and_back", &missing);
    }
    let _turn = turn();
    let mut sites = Sites::start();
    sites.wait_preferred();
    SERVICES.iter().for_each(|service| sites.wait_chosen(service, 1));
    let clients = sites.router.enter(|| {
        [("10.98.250.1:0", "198.51.100.1:6969"), ("[fd98:250::1]:0", "[2001:db8:5::1]:6969")]
            .map(|(own, service)| Client::start(socket(own.parse().unwrap(), service.parse().unwrap())))
    });
    sleep(Duration::from_secs(2));
    let mut figures = Figures::default();
    let calm = Duration::from_millis(500);
    figures.within("longest gap while nothing happens", clients[0].gap_since(calm), calm);
    assert_eq!(lost(&clients, [calm; 2]), 0, "{}", sites.logs());

    let (took, _) = gap(&clients, &mut sites, 2, |sites| sites.sites[0].tracker.signal(Signal::KILL));
    figures.within("longest gap when the tracker of a site is killed", took, TRACKER);
    let back = |figures: &mut Figures, sites: &mut Sites, what: &str, event: fn(&mut Site)| {
        let before = Instant::now();
        gap(&clients, sites, 1, |sites| event(&mut sites.sites[0]));
        figures.within(&format!("until clients are back after {what}"), before.elapsed(), RECOVERY);
    };
    back(&mut figures, &mut sites, "the tracker was killed", Site::restart_tracker);

    let (took, began) = gap(&clients, &mut sites, 2, |sites| sites.sites[0].edge("drain"));
    figures.none("announces lost when a site is drained", lost(&clients, began));
    println!("longest gap meanwhile: {took:?}");
    gap(&clients, &mut sites, 1, |sites| sites.sites[0].edge("resume"));

    let (took, _) = gap(&clients, &mut sites, 2, |sites| sites.sites[0].bird.signal(Signal::KILL));
    figures.within("longest gap when the BIRD of a site is killed", took, ROUTER);
    back(&mut figures, &mut sites, "BIRD was killed", Site::restart_bird);
    let (took, _) = gap(&clients, &mut sites, 2, |sites| sites.sites[0].bird.signal(Signal::STOP));
    figures.within("longest gap when it hangs", took, ROUTER);
    back(&mut figures, &mut sites, "BIRD hung", |site| site.bird.signal(Signal::CONT));

    // A restarted agent changes no routes. It has also forgotten the first failure, after which a second one would keep the site
    // out of service for two minutes.
    let (took, began) = gap(&clients, &mut sites, 1, |sites| {
        let logs = [("site1.agent.log", "site_unhealthy"), ("router.bird.log", SESSION_CLOSED)];
        let dir = sites.dir().to_owned();
        let excuses = || logs.map(|(log, line)| fs::read_to_string(dir.join(log)).unwrap().matches(line).count());
        let before = excuses();
        assert!(before[1] > 0, "BIRD was stopped, but the router has lost no session");
        sites.sites[0].agent.signal(Signal::KILL);
        sites.sites[0].restart_agent();
        let moved = (0..100).filter(|_| {
            sleep(Duration::from_millis(30));
            SERVICES.iter().any(|service| sites.chosen(service) != Some(1))
        });
        let moved = moved.count();
        // On a busy machine, the agent's checks may fail, and BIRD may answer too late.
        assert!(moved == 0 || excuses() != before, "traffic moves because an agent starts: {}", sites.logs());
    });
    figures.none("announces lost when an agent starts again", lost(&clients, began));
    println!("longest gap meanwhile: {took:?}");
    let (took, _) = gap(&clients, &mut sites, 2, |sites| sites.sites[0].tracker.signal(Signal::STOP));
    figures.within("longest gap when the tracker of a site hangs", took, TRACKER);
    back(&mut figures, &mut sites, "the tracker hung", |site| site.tracker.signal(Signal::CONT));
    gap(&clients, &mut sites, 2, |sites| sites.sites[0].tracker.signal(Signal::KILL));

    // The address keeps its routes without any agent, and without any tracker.
    let (took, began) = gap(&clients, &mut sites, 2, |sites| {
        sites.sites.iter_mut().for_each(|site| site.agent.signal(Signal::KILL));
        sleep(Duration::from_secs(3));
    });
    figures.none("announces lost when all agents die", lost(&clients, began));
    println!("longest gap meanwhile: {took:?}");
    sites.sites.iter_mut().for_each(|site| site.restart_agent());
    sites.sites.iter_mut().skip(1).for_each(|site| site.tracker.signal(Signal::KILL));
    let mut absent = 0;
    for _ in 0..100 {
        absent += SERVICES.iter().filter(|service| sites.chosen(service).is_none()).count() as u64;
        sleep(Duration::from_millis(50));
    }
    figures.none("times that the address had no route while no site worked", absent);
    sites.sites[SITES - 1].restart_tracker();
    SERVICES.iter().for_each(|service| sites.wait_chosen(service, SITES));
    figures.verdict();
}
