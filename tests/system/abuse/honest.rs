//! Honest clients on every transport, from many prefixes. They never retry, and any failure over TCP is a panic.

use std::thread::sleep;
use std::time::Duration;

use anyhow::Result;
use rustls::StreamOwned;
use tidings_testkit::figures::{Figures, choose};
use tidings_testkit::hostile::{Target, WEBRTC_SWARMS, swarm};
use tidings_testkit::http;
use tidings_testkit::route::Route;
use tidings_testkit::traffic::{self, Announcer, Sample};
use tidings_testkit::udp_client::{Announce, leecher};
use tidings_testkit::websocket_client::announce;

use super::{connect, honest_host, honest_ipv4, upgrade};

pub const MAX_LATENCY: Duration = Duration::from_millis(100);
const UDP_HOSTS: usize = 500;
/// The pause between the rounds of an HTTP or WebSocket client.
const PAUSE: Duration = Duration::from_millis(50);

/// What a client does in the round with a given number.
type Round<'a> = Box<dyn FnMut(usize) -> Result<()> + Send + 'a>;

fn renewal(number: usize) -> Announce {
    Announce { info_hash: swarm(number), event: 0, ..leecher(6881) }
}

/// Calls `attack` once the clients have warmed up the nodes, and checks how they are served until it returns.
pub fn beside<T>(targets: &[Target; 2], figures: &mut Figures, attack: impl FnOnce() -> T) -> T {
    let [attacked, other] = targets;
    let routes = (0..UDP_HOSTS).map(|host| Route::to(attacked.frontends[0]).source(honest_ipv4(host)));
    let udp = Announcer::start(routes, choose(500, 5000), renewal);
    let open = |round| connect(honest_host(round), &attacked.frontends);
    let clients: [(&str, Round<'_>); 5] = [
        ("HTTP announces", Box::new(|round| Ok(http::announce_on(open(round)?, &renewal(round))?))),
        (
            "HTTPS announces",
            Box::new(|round| Ok(http::announce_on(StreamOwned::new(attacked.tls(), open(round)?), &renewal(round))?)),
        ),
        ("relays on the node", relay(0, attacked, attacked)),
        ("relays from the node", relay(1, other, attacked)),
        ("relays to the node", relay(2, attacked, other)),
    ];
    let clients = clients.map(|(name, mut round)| {
        let mut numbers = 0..;
        move || round(numbers.next().unwrap()).expect(name)
    });
    traffic::beside(PAUSE, clients, || {
        sleep(Duration::from_secs(choose(1, 5)));
        let start = udp.now();
        let result = attack();
        check_udp(figures, &udp.samples_since(start, MAX_LATENCY));
        result
    })
}

/// Has newcomers exchange an offer and an answer with a seeder that stays connected.
fn relay<'a>(swarm: usize, seeder_node: &Target, newcomer_node: &'a Target) -> Round<'a> {
    let torrent = WEBRTC_SWARMS[swarm];
    let mut seeder = upgrade(connect(honest_host(swarm), &seeder_node.frontends).unwrap(), &[]).unwrap();
    Box::new(move |round| {
        seeder.join(&announce(torrent, "seeder", 0, 0))?;
        let source = honest_host(WEBRTC_SWARMS.len() + round % 500);
        let mut newcomer = upgrade(connect(source, &newcomer_node.frontends)?, &[])?;
        newcomer.meet(&announce(torrent, &format!("newcomer {round}"), 1, 10), &mut seeder, "seeder")?;
        Ok(())
    })
}

fn check_udp(figures: &mut Figures, samples: &[Sample]) {
    let timely = samples.iter().filter(|sample| sample.latency() <= MAX_LATENCY).count();
    let late = samples.iter().filter(|sample| sample.still_missing > sample.sent + MAX_LATENCY).count();
    let answered = samples.iter().filter(|sample| sample.answered.is_some()).count();
    figures.check(
        "UDP announces answered",
        format!("{answered} of {}", samples.len()),
        "most",
        2 * answered > samples.len(),
    );
    let percent = 100.0 * timely as f64 / (timely + late) as f64;
    figures.timing("UDP announces answered within 100 ms", format!("{percent:.3} %"), "≥ 99.9 %", percent >= 99.9);
    // The others were read too late to tell. Such a stall of the clients could hide one of the node.
    let unknown = samples.len() - timely - late;
    figures.timing("UDP announces of unknown latency", unknown, "≤ 0.1 %", 1000 * unknown <= samples.len());
    let gaps = samples.windows(2).map(|pair| pair[1].sent - pair[0].sent);
    figures.within("longest stall of the UDP clients", gaps.max().unwrap_or_default(), MAX_LATENCY);
}
