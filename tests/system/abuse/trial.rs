//! Runs an attack on the first node, and watches the cluster meanwhile.

use std::net::IpAddr;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use tidings_protocol::HOSTS_PER_PREFIX;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::figures::Figures;
use tidings_testkit::hostile::{Generator, Part, Target};
use tidings_testkit::http;
use tidings_testkit::traffic::SetOnDrop;
use tidings_testkit::udp_client::{CONNECT, CONNECT_MAGIC, Client, head};
use tidings_testkit::wait::WAIT_TIMEOUT;

use super::honest::MAX_LATENCY;
use super::honest_ipv4;
use super::nodes::NODES;
use crate::attack::throttle::serving_cpu_time;

/// Settings with a budget that an attack exceeds even on a slow machine.
pub const SMALL_BUDGET: [&str; 2] = ["rate_limit.requests_per_second=10", "rate_limit.burst=1s"];

const MAX_GROWTH_MIB: u64 = 64;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// A single long wait may be due to a stall of the test itself.
const PROBES_IN_A_ROW: usize = 3;

pub struct Attack<'a> {
    pub mix: &'a [Part],
    /// Returns the address of each socket by its number.
    pub source: fn(usize) -> IpAddr,
    pub mbit_per_second: u64,
}

/// What has been seen since an attack began.
#[derive(Debug, Default)]
pub struct Observed {
    pub elapsed: Duration,
    /// The rate really sent. Known only at the end.
    pub mbit_per_second: f64,
    /// A lower bound of the attacker's requests that were served.
    served: u64,
    /// The peak resident memory of each node, over that before the attack.
    growth_mib: [u64; 2],
    failed_readiness_checks: u64,
    /// The CPU time that the serving thread used while each UDP probe waited. Unlike a latency, it does not grow on a
    /// busy machine.
    waits: Vec<Duration>,
}

impl Attack<'_> {
    /// Attacks until `is_over`. Panics if that takes longer than [`WAIT_TIMEOUT`].
    pub fn run(&self, cluster: &Cluster, target: &Target, is_over: impl Fn(&Observed) -> bool) -> Observed {
        let baseline = NODES.map(|node| cluster.process(node).status().unwrap().vmrss.unwrap() * 1024);
        let cpu_time = serving_cpu_time(cluster.pid(NODES[0]));
        let probe = Client::from_address(target.frontends[0], honest_ipv4(0));
        probe.socket.set_read_timeout(Some(PROBE_TIMEOUT)).unwrap();
        let generator = Generator::new(target, self.mix, self.source);
        let served = generator.served();
        let mbit_per_second = self.mbit_per_second;
        let done = &AtomicBool::new(false);
        let mut observed = Observed::default();
        let start = Instant::now();
        let (sent, seconds) = scope(|scope| {
            let guard = SetOnDrop(done);
            let generator = scope.spawn(move || generator.run(mbit_per_second, done));
            while observed.waits.len() < PROBES_IN_A_ROW || !is_over(&observed) {
                assert!(observed.elapsed < WAIT_TIMEOUT, "the attack had no effect: {observed:?}");
                sleep(SAMPLE_INTERVAL);
                let before = cpu_time();
                // A connect involves no other node. If it times out, it has waited at least this long.
                probe.request(&head(CONNECT_MAGIC, CONNECT, 1));
                observed.waits.push(cpu_time() - before);
                for (index, node) in NODES.into_iter().enumerate() {
                    observed.failed_readiness_checks += u64::from(!http::is_ok(cluster.admin(node), "/readyz"));
                    observed.growth_mib[index] = cluster.peak_memory(node).saturating_sub(baseline[index]) >> 20;
                }
                observed.served = served.load(Relaxed);
                observed.elapsed = start.elapsed();
            }
            drop(guard);
            let seconds = start.elapsed().as_secs_f64();
            (generator.join().unwrap(), seconds)
        });
        for (kind, bytes) in sent {
            let rate = bytes as f64 * 8e-6 / seconds;
            Figures::default().note(&format!("sent as {kind:?}"), format!("{rate:.3} Mbit/s"));
            observed.mbit_per_second += rate;
        }
        observed
    }
}

impl Observed {
    /// Returns the longest wait that [`PROBES_IN_A_ROW`] all had.
    fn sustained_wait(&self) -> Duration {
        self.waits.windows(PROBES_IN_A_ROW).filter_map(|waits| waits.iter().copied().min()).max().unwrap_or_default()
    }

    pub fn has_fair_turns(&self) -> bool {
        self.sustained_wait() <= MAX_LATENCY
    }

    pub fn has_bounded_memory(&self) -> bool {
        self.growth_mib.iter().all(|growth| *growth <= MAX_GROWTH_MIB)
    }

    /// Returns how many requests of one prefix may have been served by now, with [`SMALL_BUDGET`].
    fn budget(&self) -> u64 {
        u64::from(HOSTS_PER_PREFIX) * 10 * (self.elapsed.as_secs() + 2)
    }

    pub fn is_within_budget(&self) -> bool {
        self.served <= self.budget()
    }

    pub fn check_budget(&self, figures: &mut Figures) {
        let bound = format!("1 to {}", self.budget());
        figures.check("attacker's requests served", self.served, bound, self.served > 0 && self.is_within_budget());
    }

    /// Checks what must hold under any attack.
    pub fn check(&self, figures: &mut Figures) {
        figures.note("sent in all", format!("{:.1} Mbit/s", self.mbit_per_second));
        let wait = format!("{:.1?}", self.sustained_wait());
        figures.check("CPU time before UDP replies", wait, format!("≤ {MAX_LATENCY:?}"), self.has_fair_turns());
        let growth = format!("{:?} MiB", self.growth_mib);
        figures.check("memory growth by node", growth, format!("≤ {MAX_GROWTH_MIB} MiB"), self.has_bounded_memory());
        // A node is rightly not ready while other programs starve it.
        figures.timing("failed readiness checks", self.failed_readiness_checks, "0", self.failed_readiness_checks == 0);
    }
}
