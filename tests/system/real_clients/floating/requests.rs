//! Announces to the floating address at a fixed rate and without retries, to measure its outages.

use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use tidings_testkit::namespace::enter;
use tidings_testkit::route::Route;
use tidings_testkit::udp_client::{Client, leecher};
use tidings_testkit::{http, traffic};

use super::lan::tracker;
use super::region::Region;

const INTERVAL: Duration = Duration::from_millis(50);
const TIMEOUT: Duration = Duration::from_secs(1);
/// Time for which requests are sent before and after the event. The latter outlasts a planned stop.
const BEFORE: Duration = Duration::from_millis(500);
const AFTER: Duration = Duration::from_secs(9);

/// The outcomes over UDP and HTTP, for IPv4 and IPv6.
pub struct Requests {
    /// Like all times, it counts from the first request.
    event: Duration,
    /// For each transport and family, the times of the replies in the order of the requests. `None` is a failure.
    replies: [Vec<Option<Duration>>; 4],
}

impl Requests {
    /// Sends requests from shortly before `event` until several seconds after it.
    pub fn around(region: &mut Region, event: impl FnOnce(&mut Region)) -> Self {
        let observer = &region.lan.observer.file();
        let [ipv4, ipv6] = tracker();
        let [udp, http]: [fn(Route) -> bool; 2] = [announce_udp, announce_http];
        let start = Instant::now();
        let repeat = |announce: fn(Route) -> bool, address| {
            let request = |_| announce(Route::to(address).timeout(TIMEOUT));
            traffic::open_loop(start, INTERVAL, BEFORE + AFTER, request)
                .iter()
                .map(|it| it.answered)
                .collect::<Vec<_>>()
        };
        let requests = scope(|scope| {
            let senders = [(udp, ipv4), (udp, ipv6), (http, ipv4), (http, ipv6)]
                .map(|(announce, address)| scope.spawn(move || enter(observer, || repeat(announce, address))));
            sleep(BEFORE);
            let began = start.elapsed();
            event(region);
            Self { event: began, replies: senders.map(|sender| sender.join().unwrap()) }
        });
        assert!(requests.replies.iter().all(|replies| !replies.is_empty()));
        requests
    }

    pub fn sent(&self) -> usize {
        self.replies.iter().map(Vec::len).sum()
    }

    /// Returns the number of failures for each transport and family.
    pub fn failed(&self) -> [usize; 4] {
        self.replies.each_ref().map(|replies| replies.iter().filter(|reply| reply.is_none()).count())
    }

    /// Returns the time from the event until the first reply after the last failure, or [`Duration::MAX`] if there is
    /// no such reply.
    pub fn outage(&self) -> Duration {
        let outage = |replies: &Vec<Option<Duration>>| {
            let Some(last) = replies.iter().rposition(Option::is_none) else { return Duration::ZERO };
            replies[last..].iter().flatten().min().map_or(Duration::MAX, |reply| reply.saturating_sub(self.event))
        };
        self.replies.iter().map(outage).max().unwrap()
    }

    /// Returns the outage after asserting that every transport and family answered at first, and then had one.
    pub fn expect_outage(&self) -> Duration {
        assert!(self.replies.iter().all(|replies| replies[0].is_some()), "no reply before the fault");
        assert!(!self.failed().contains(&0), "the fault had no effect: {:?}", self.failed());
        self.outage()
    }
}

fn announce_udp(route: Route) -> bool {
    Client::over(route).is_some_and(|client| client.is_served(&leecher(6881)))
}

fn announce_http(route: Route) -> bool {
    route.tcp().and_then(|stream| http::announce_on(stream, &leecher(6881))).is_ok()
}
