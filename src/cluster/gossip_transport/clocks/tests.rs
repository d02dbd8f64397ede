use super::*;

const WALL: u64 = 1_700_000_000_000;

fn now(seconds: u64) -> Now {
    Now { uptime: Uptime::from_secs(seconds), wall_millis: WALL + seconds * 1000 }
}

/// A header from node "b", whose clock is `ahead` seconds fast, sent at local uptime `at`.
fn sealed(session: u64, counter: u64, ahead: i64, at: u64) -> SealHeader {
    let wall = now(at).wall_millis.saturating_add_signed(ahead * 1000);
    SealHeader { session, counter, wall, node: "b".into(), established: false, starved: false }
}

fn seconds(clocks: &Clocks, at: u64) -> Option<i64> {
    clocks.readings(Uptime::from_secs(at)).first().map(|reading| reading.millis / 1000)
}

#[test]
fn least_delayed_recent_datagram_wins() {
    let clocks = Clocks::default();
    // Delayed by 2 s, undelayed, then delayed by 5 s.
    clocks.measure(&sealed(1, 0, 5, 0), now(2));
    assert_eq!(seconds(&clocks, 2), Some(3));
    clocks.measure(&sealed(1, 1, 5, 3), now(3));
    assert_eq!(seconds(&clocks, 3), Some(5));
    clocks.measure(&sealed(1, 2, 5, 1), now(6));
    assert_eq!(seconds(&clocks, 6), Some(5));
    // The sender's clock is stepped.
    clocks.measure(&sealed(1, 3, -70, 14), now(14));
    assert_eq!(seconds(&clocks, 14), Some(-70));
    assert!(clocks.readings(Uptime::from_secs(14))[0].exceeds_max_skew());
    assert_eq!(seconds(&clocks, 75), None, "the reading expires after a minute");
}

#[test]
fn replays_do_not_override_valid_reading() {
    let clocks = Clocks::default();
    clocks.measure(&sealed(2, 9, 0, 1000), now(1000));
    // Replays from the current and from an earlier session.
    clocks.measure(&sealed(2, 3, 0, 500), now(1001));
    clocks.measure(&sealed(1, 99, 0, 100), now(1001));
    assert_eq!(seconds(&clocks, 1001), Some(0));
    // A replay from a silent node is measured only once, and not at all after the node returns.
    let silent = 2000;
    clocks.measure(&sealed(2, 10, 0, 900), now(silent));
    assert_eq!(seconds(&clocks, silent), Some(-1100));
    clocks.measure(&sealed(2, 10, 0, 900), now(silent + 61));
    assert_eq!(seconds(&clocks, silent + 61), None);
    clocks.measure(&sealed(3, 0, 1, silent), now(silent));
    clocks.measure(&sealed(2, 11, 0, 900), now(silent));
    assert_eq!(seconds(&clocks, silent), Some(1));
}

#[test]
fn tracked_nodes_are_bounded() {
    let clocks = Clocks::default();
    let node = |at: usize| SealHeader { node: format!("n{at}").as_str().into(), ..sealed(at as u64, 0, 0, 0) };
    for at in 0..MAX_NODES + 9 {
        clocks.measure(&node(at), now(0));
    }
    assert_eq!(clocks.readings(Uptime::ZERO).len(), MAX_NODES);
    clocks.measure(&node(MAX_NODES + 1), now(61));
    assert_eq!(clocks.readings(Uptime::from_secs(61)).len(), 1);
}

#[test]
fn warns_once_per_skew_level() {
    let clocks = Clocks::default();
    let warned = || clocks.known.lock()[&NodeId::from("b")].warned;
    let steps = [
        (29, SkewLevel::Normal),
        (31, SkewLevel::High),
        (29, SkewLevel::High),
        (61, SkewLevel::Excessive),
        (45, SkewLevel::Excessive),
        (14, SkewLevel::Normal),
        (-31, SkewLevel::High),
        (-61, SkewLevel::Excessive),
    ];
    for (counter, (ahead, level)) in (0..).zip(steps) {
        // Spaced so that each reading replaces the previous one.
        let at = 1000 + counter * 10;
        clocks.measure(&sealed(1, counter, ahead, at), now(at));
        assert_eq!(warned(), level, "{ahead}");
    }
}

#[test]
fn restart_with_a_slow_clock_shows_only_in_the_latest_readings() {
    let clocks = Clocks::default();
    let latest = |at| clocks.latest_readings(Uptime::from_secs(at)).first().map(|reading| reading.millis / 1000);
    clocks.measure(&sealed(1, 9, 0, 1000), now(1000));
    clocks.measure(&sealed(2, 0, -420, 1001), now(1001));
    assert_eq!(latest(1001), Some(0), "the first session may still be running");
    clocks.measure(&sealed(2, 1, -420, 1005), now(1005));
    assert_eq!((seconds(&clocks, 1005), latest(1005)), (Some(0), Some(-420)));
    clocks.measure(&sealed(2, 2, 0, 1006), now(1006));
    assert_eq!(latest(1006), Some(0), "the clock was corrected");
}

#[test]
fn repeated_replay_does_not_keep_a_dead_node_in_the_latest_readings() {
    let clocks = Clocks::default();
    clocks.measure(&sealed(2, 9, 0, 1000), now(1000));
    for at in (1010..1100).step_by(10) {
        clocks.measure(&sealed(1, 5, 0, 500), now(at));
    }
    assert_eq!(clocks.latest_readings(Uptime::from_secs(1100)), []);
}
