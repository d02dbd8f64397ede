//! Removing any one charge fails a check of the floods. Each attack concentrates on what its charge guards against.

use std::time::Duration;

use tidings_common::faults::FREE_VAR;
use tidings_testkit::figures::Figures;

use super::nodes::{self, NODES};
use super::trial::{Attack, Observed, SMALL_BUDGET};
use super::{in_slash_48, with_public_addresses};
use tidings_testkit::hostile::inputs::{Http, Kind, Udp, WebSocket};

const CONTROL_TIME: Duration = Duration::from_secs(4);

struct Case {
    settings: &'static [&'static str],
    /// The reason with which the node counts what it refuses of the attack.
    refusal: Option<&'static str>,
    attack: Attack<'static>,
}

/// More work than a core can do. The budget is off, since it would end the attack too.
const WORK: Case = Case {
    settings: &["rate_limit.requests_per_second=0"],
    refusal: None,
    attack: Attack {
        mix: &[(Kind::Http(Http::PipelinedRoot), 300, 16_384), (Kind::WebSocket(WebSocket::Pings), 300, 16_384)],
        source: in_slash_48,
        mbit_per_second: 200,
    },
};

/// 120 MiB of messages that never end.
const MEMORY: Case = Case {
    settings: &[],
    refusal: Some("evicted"),
    attack: Attack {
        mix: &[(Kind::WebSocket(WebSocket::UnfinishedMessages), 2000, 65_536)],
        source: in_slash_48,
        mbit_per_second: 600,
    },
};

/// Each transport alone exceeds the budget of the prefix, but the hosts are too many for their own budgets to matter.
const REQUESTS: Case = Case {
    settings: &SMALL_BUDGET,
    refusal: Some("client_rate_limit"),
    attack: Attack {
        mix: &[
            (Kind::Udp(Udp::Announces), 200, 1024),
            (Kind::Http(Http::PipelinedRoot), 200, 512),
            (Kind::WebSocket(WebSocket::Pings), 200, 256),
        ],
        source: in_slash_48,
        mbit_per_second: 2,
    },
};

impl Case {
    /// Attacks with every charge in place until the node has refused something, and expects all checks to pass.
    fn control(&self, check: fn(&Observed, &mut Figures)) {
        with_public_addresses(|| {
            let (cluster, targets) = nodes::start(self.settings, &[]);
            let is_counted =
                |reason| cluster.metric(NODES[0], "tidings_requests_total", &[&format!("reason=\"{reason}\"")]) > 0.0;
            let is_over = |observed: &Observed| observed.elapsed >= CONTROL_TIME && self.refusal.is_none_or(is_counted);
            let observed = self.attack.run(&cluster, &targets[0], is_over);
            let mut figures = Figures::default();
            observed.check(&mut figures);
            check(&observed, &mut figures);
            figures.assert_passed();
        });
    }

    /// Attacks without a charge until `holds` is false.
    fn fails_without(&self, charge: &'static str, holds: fn(&Observed) -> bool) {
        with_public_addresses(|| {
            let (cluster, targets) = nodes::start(self.settings, &[(FREE_VAR, charge)]);
            println!("{:?}", self.attack.run(&cluster, &targets[0], |observed| !holds(observed)));
        });
    }
}

#[test]
#[ignore = "needs root, ip, fault-injection"]
fn turns_keep_udp_served() {
    WORK.control(|_, _| {});
}

#[test]
#[ignore = "needs root, ip, fault-injection"]
fn detects_free_turns() {
    WORK.fails_without("turns", Observed::has_fair_turns);
}

#[test]
#[ignore = "needs root, ip, fault-injection"]
fn memory_charge_bounds_memory() {
    MEMORY.control(|_, _| {});
}

#[test]
#[ignore = "needs root, ip, fault-injection"]
fn detects_free_memory() {
    MEMORY.fails_without("memory", Observed::has_bounded_memory);
}

#[test]
#[ignore = "needs root, ip, fault-injection"]
fn budget_bounds_the_requests_of_a_prefix() {
    REQUESTS.control(Observed::check_budget);
}

#[test]
#[ignore = "needs root, ip, fault-injection"]
fn detects_free_requests() {
    REQUESTS.fails_without("requests", Observed::is_within_budget);
}

#[test]
#[ignore = "needs root, ip, fault-injection"]
fn detects_free_prefix() {
    REQUESTS.fails_without("prefix", Observed::is_within_budget);
}
