//! A live stream over three nodes, behind an nginx that is configured as the guide shows.

use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use parking_lot::MutexGuard;
use rustix::process::Signal;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::figures::{Figures, choose};
use tidings_testkit::process::{Process, raise_descriptor_limit};
use tidings_testkit::tls;
use tidings_testkit::wait::{WAIT_TIMEOUT, assert_converges, wait_until};
use tidings_testkit::websocket_client::Client;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;

use super::ENABLED;
use super::audience::{Audience, INFO_HASH, State, TRACKER_NAME};

const GUIDE: &str = include_str!("../../../docs/guide/webtorrent.md");
const NODES: [&str; 3] = ["eu-1", "eu-2", "eu-3"];
const ONE_URL: &[&str] = &["/tracker/socket"];
const TWO_URLS: &[&str] = &["/tracker/a", "/tracker/b"];
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// Each time, one viewer leaves and another arrives.
const TURNOVER_INTERVAL: Duration = Duration::from_secs(1);
/// A node that stops removes its peers first. Those of one that crashes stay until its leases end.
const CRASH_DETECTION_TIME: Duration = Duration::from_secs(5);
/// Announces wait about 3 s for a new owner, and viewers that announce every second are offered to soon after.
const RESTART_BOUND: Duration = Duration::from_secs(6);

struct Stream {
    /// Dropped first, so that the viewers do not see the rest end.
    runtime: Runtime,
    audience: Arc<Audience>,
    /// Checks that the viewers form one swarm.
    sampler: JoinHandle<()>,
    _nginx: Process,
    cluster: Cluster,
}

impl Stream {
    /// `speed` divides the time that viewers wait before they reconnect.
    fn start(paths: &'static [&'static str], speed: u32, settings: &[&str]) -> Self {
        raise_descriptor_limit();
        let behind_nginx = [ENABLED, "announce.trusted_proxies=[\"127.0.0.1\"]"];
        let cluster = Cluster::start(&NODES, &[&behind_nginx, settings].concat());

        let directory = cluster.dir.path();
        tls::self_signed(directory, TRACKER_NAME);
        let proxy = SocketAddr::from((cluster.network.ip("eu-200"), 8443));
        fs::write(directory.join("nginx.conf"), nginx_config(&cluster, proxy)).unwrap();
        let mut command = cluster.network.command("eu", Path::new("nginx"));
        command.args(["-g", "daemon off; master_process off; pid nginx.pid;", "-e", "stderr", "-c", "nginx.conf"]);
        command.arg("-p").arg(directory);
        let nginx = Process::start("nginx", command);
        wait_until("nginx listens", || TcpStream::connect(proxy).is_ok());

        let tls = Arc::new(tls::trusting(&directory.join("cert.pem"))).into();
        let audience = Arc::new(Audience { proxy, tls, paths, speed, state: Default::default() });
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let sampler = repeat(&runtime, &audience, SAMPLE_INTERVAL, |audience| audience.state.lock().check_connected());
        Self { runtime, audience, sampler, _nginx: nginx, cluster }
    }

    /// Fails if anything has gone wrong so far.
    #[track_caller]
    fn state(&self) -> MutexGuard<'_, State> {
        assert!(!self.sampler.is_finished(), "the sampler has failed");
        let state = self.audience.state.lock();
        let errors = &state.errors;
        assert!(errors.is_empty(), "{} errors: {:#?}", errors.len(), &errors[..errors.len().min(10)]);
        state
    }

    /// Lets viewers arrive, and waits until each has all its sockets.
    fn fill(&self, viewers: usize) {
        // More TLS handshakes at once could starve the other viewers, which share one thread.
        const BATCH: usize = 20;
        let _context = self.runtime.enter();
        for arrived in 1..=viewers {
            self.audience.arrive();
            if arrived % BATCH == 0 || arrived == viewers {
                assert_converges("viewers that lack a socket", 0, || self.count_lacking());
            }
        }
    }

    fn count_lacking(&self) -> usize {
        self.state().viewers.values().filter(|viewer| viewer.sockets < self.audience.paths.len()).count()
    }

    /// Lets the stream run.
    #[track_caller]
    fn watch(&self, time: Duration) {
        sleep(time);
        drop(self.state());
    }

    fn stop(&mut self, node: &str, signal: Signal) {
        let sockets = self.cluster.metric(node, "tidings_webtorrent_sockets", &[]);
        println!("{node} gets {signal:?} with {sockets} sockets, after {} arrivals", self.state().arrivals);
        assert!(sockets > 0.0, "{node} has no viewers to lose");
        self.state().detection_time = if signal == Signal::KILL { CRASH_DETECTION_TIME } else { Duration::ZERO };
        self.cluster.signal(node, signal);
        if signal != Signal::KILL {
            assert!(self.cluster.wait_for_exit(node).success());
        }
    }

    fn start_again(&mut self, node: &str) {
        self.cluster.start_node(node);
        self.cluster.wait_ready();
    }

    /// Waits until each viewer gets another offer. Returns the longest time that one was without any since `began`.
    fn wait_for_offers(&self, began: Instant) -> Duration {
        let now = Instant::now();
        assert_converges("viewers without a new offer", 0, || {
            self.state().viewers.values().filter(|viewer| viewer.offered.last() < Some(&now)).count()
        });
        let state = self.state();
        let gaps = state.viewers.values().flat_map(|viewer| viewer.offered.windows(2));
        gaps.filter(|pair| pair[1] > began).map(|pair| pair[1] - pair[0].max(began)).max().unwrap()
    }

    /// Expects every node to count exactly these viewers.
    fn assert_counts(&self, viewers: usize) {
        for node in NODES {
            let headers = [("x-forwarded-for", "192.0.2.1")];
            let mut observer = Client::connect_with(self.cluster.announce(node), &headers).unwrap();
            assert_converges(&format!("the swarm at {node}"), [0, viewers as u64], || observer.scrape(INFO_HASH));
        }
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for node in NODES {
                let metrics = self.cluster.get(node, "/metrics").unwrap_or_default();
                let outcomes = metrics.lines().filter(|line| line.starts_with("tidings_requests_total"));
                for line in outcomes.filter(|line| line.contains("websocket") && !line.ends_with(" 0")) {
                    println!("{node}: {line}");
                }
            }
        }
    }
}

/// Calls `action` in the background, until the task is aborted.
fn repeat(
    runtime: &Runtime,
    audience: &Arc<Audience>,
    interval: Duration,
    action: fn(&Arc<Audience>),
) -> JoinHandle<()> {
    let audience = audience.clone();
    runtime.spawn(async move {
        loop {
            tokio::time::sleep(interval).await;
            action(&audience);
        }
    })
}

/// Returns the guide's configuration and its addition for two URLs, with the addresses and directory of this cluster.
fn nginx_config(cluster: &Cluster, proxy: SocketAddr) -> String {
    let blocks: Vec<&str> = GUIDE.split("```nginx\n").skip(1).map(|rest| rest.split_once("```").unwrap().0).collect();
    let [complete, addition] = blocks[..] else { panic!("the guide has {} nginx blocks", blocks.len()) };
    let (upstreams, locations) = addition.split_once("# In the server block:").unwrap();
    // The default paths need root.
    let paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|kind| format!("{kind}_temp_path {kind};"));
    let mut edits = vec![
        ("http {".to_owned(), format!("http {{ access_log off; {}\n{upstreams}", paths.concat())),
        ("server {".to_owned(), format!("server {{{locations}")),
        ("listen 443".to_owned(), format!("listen {proxy}")),
        ("/etc/ssl/tracker".to_owned(), cluster.dir.path().display().to_string()),
    ];
    for (number, node) in (1..).zip(NODES) {
        edits.push((format!("10.0.0.{number}:6969"), cluster.announce(node).to_string()));
    }
    let mut config = complete.to_owned();
    for (from, to) in edits {
        assert!(config.contains(&from), "the guide lacks {from:?}");
        config = config.replace(&from, &to);
    }
    config
}

#[test]
#[ignore = "needs nginx"]
fn viewers_stay_one_swarm_through_a_rolling_restart_and_a_kill() {
    let viewers = choose(300, 2000);
    let speed = choose(10, 1);
    let mut stream = Stream::start(ONE_URL, speed, choose(&["announce.webtorrent_interval=12s"], &[]));
    let seconds = |at_full_scale| Duration::from_secs(at_full_scale) / speed;
    stream.fill(viewers);
    let turnover = repeat(&stream.runtime, &stream.audience, TURNOVER_INTERVAL, |audience| {
        audience.state.lock().remove_one();
        audience.arrive();
    });

    // Far quicker than viewers return, so that most of them are without a tracker at once.
    for node in NODES {
        stream.watch(seconds(20));
        stream.stop(node, Signal::TERM);
        stream.start_again(node);
    }
    stream.watch(seconds(50));
    stream.stop("eu-3", Signal::KILL);
    stream.watch(seconds(60));
    stream.start_again("eu-3");
    let deadline = Instant::now() + seconds(310) + WAIT_TIMEOUT;
    while stream.count_lacking() > 0 {
        assert!(Instant::now() < deadline, "{} viewers have not returned", stream.count_lacking());
        sleep(SAMPLE_INTERVAL);
    }

    turnover.abort();
    stream.runtime.block_on(turnover).unwrap_err();
    assert_converges("viewers that lack a socket", 0, || stream.count_lacking());
    stream.assert_counts(viewers);
    for gauge in ["tidings_webtorrent_sockets", "tidings_webtorrent_peers"] {
        let total = || NODES.iter().map(|node| stream.cluster.metric(node, gauge, &[])).sum::<f64>();
        assert_converges(gauge, viewers as f64, total);
    }

    let mut state = stream.state();
    assert!(state.outages.len() > viewers / 2, "only {} sockets were lost and replaced", state.outages.len());
    let figures = Figures::default();
    figures.note("viewers at a time, and in all", format!("{viewers}, {}", state.arrivals));
    figures.note("offers answered", format!("{} of {}", state.answers, state.offers_sent));
    figures.note("time to a first connection", median_and_maximum(&mut state.joins));
    figures.note("newcomers whose socket or offers were lost with a node", state.stranded);
    figures.note("sockets lost and replaced", state.outages.len());
    figures.note("time without a tracker", median_and_maximum(&mut state.outages));
}

fn median_and_maximum(times: &mut [Duration]) -> String {
    times.sort_unstable();
    format!("median {:.1?}, maximum {:.1?}", times[times.len() / 2], times[times.len() - 1])
}

/// Stops a node that has one of the two sockets of each viewer, and bounds the time in which a viewer gets no offer.
fn check_two_urls(signal: Signal, bound: Duration) {
    const VIEWERS: usize = 20;
    // Each viewer gets about five offers a second. Those that lose a socket take up to five minutes to replace it.
    let mut stream = Stream::start(TWO_URLS, 1, &["announce.webtorrent_interval=1s"]);
    stream.fill(VIEWERS);
    let sockets = NODES.map(|node| stream.cluster.metric(node, "tidings_webtorrent_sockets", &[]) as usize);
    assert_eq!(sockets, [VIEWERS, VIEWERS, 0]);
    stream.wait_for_offers(Instant::now());
    stream.state().smallest_swarm = None;

    let mut figures = Figures::default();
    let began = Instant::now();
    stream.stop("eu-1", signal);
    figures.within("longest time without an offer, as the node stops", stream.wait_for_offers(began), bound);
    let began = Instant::now();
    stream.start_again("eu-1");
    figures.within("longest time without an offer, as it returns", stream.wait_for_offers(began), RESTART_BOUND);
    stream.assert_counts(VIEWERS);
    assert_eq!(stream.state().smallest_swarm, Some(VIEWERS as u64), "viewers were missing from the swarm");
    figures.assert_passed();
}

#[test]
#[ignore = "needs nginx"]
fn viewers_with_two_urls_get_offers_throughout_a_restart() {
    check_two_urls(Signal::TERM, RESTART_BOUND);
}

#[test]
#[ignore = "needs nginx"]
fn viewers_with_two_urls_get_offers_soon_after_a_kill() {
    check_two_urls(Signal::KILL, Duration::from_secs(10));
}
