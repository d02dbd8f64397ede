use super::*;

const NONE: [&str; 0] = [];

const fn millis(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// The detector of "eu-0", and its links. The first two letters of an id are the region.
struct Observer {
    detector: Detector,
    nodes: Vec<(NodeId, Region)>,
    incarnation: u64,
    is_starved: bool,
    local_delay: Duration,
    now: Uptime,
}

impl Observer {
    fn new(nodes: &[&str]) -> Self {
        Self {
            detector: Detector::new(Uptime::ZERO),
            nodes: nodes.iter().map(|id| (NodeId::from(*id), Region::from(&id[..2]))).collect(),
            incarnation: 1,
            is_starved: false,
            local_delay: Duration::ZERO,
            now: Uptime::ZERO,
        }
    }

    /// Lets `seconds` pass, in each of which the first nodes are late for `late_millis`.
    fn run(&mut self, seconds: u32, late_millis: &[u64]) {
        for _ in 0..seconds * 10 {
            self.now += millis(100);
            let mut readings = readings(&self.nodes, self.incarnation);
            for (reading, late) in readings.iter_mut().zip(late_millis) {
                reading.lateness = millis(*late) / 10;
            }
            readings[0].max_local_delay = self.local_delay;
            self.detector.observe(&readings, &"eu".into(), self.is_starved, self.now);
        }
    }

    fn suspects(&self) -> Vec<String> {
        let nodes = self.nodes.iter().map(|(node, _)| node);
        nodes.filter(|node| self.detector.suspects(node, self.now)).map(NodeId::to_string).collect()
    }

    /// Makes the first node late, and returns for how many seconds it then stays suspected.
    fn hold_down(&mut self) -> u32 {
        self.run(3, &[800]);
        let mut seconds = 0;
        while self.suspects() == ["eu-1"] {
            self.run(1, &[]);
            seconds += 1;
        }
        seconds
    }

    /// Returns the hedge delays in milliseconds.
    fn hedge_delays(&self, round_trips: &[RoundTrip]) -> Vec<Option<u128>> {
        let mut readings = readings(&self.nodes, 1);
        for (reading, round_trip) in readings.iter_mut().zip(round_trips) {
            match *round_trip {
                RoundTrip::Nearby(time) => reading.round_trip = Some(millis(time)),
                RoundTrip::Distant(time) => {
                    reading.round_trip = Some(millis(time));
                    reading.max_usual = Duration::MAX;
                }
                RoundTrip::Unknown => reading.round_trip = None,
            }
        }
        hedge_delays(&readings, millis(10), millis(250))
            .into_iter()
            .map(|delay| delay.map(|it| it.as_millis()))
            .collect()
    }
}

/// In milliseconds.
enum RoundTrip {
    Nearby(u64),
    Distant(u64),
    Unknown,
}

/// Returns the readings of prompt, nearby links.
fn readings(nodes: &[(NodeId, Region)], incarnation: u64) -> Vec<Reading<'_>> {
    let reading = |(node, region)| Reading {
        node,
        incarnation,
        region,
        round_trip: Some(millis(1)),
        max_usual: millis(10),
        slowness: Duration::ZERO,
        local_delay: Duration::ZERO,
        lateness: Duration::ZERO,
        max_local_delay: Duration::ZERO,
    };
    nodes.iter().map(|(node, region)| reading((node, region))).collect()
}

#[test]
fn hedge_delay_allows_for_slowness_that_the_region_shares() {
    let delay = |slowness: &[u64], local_delay| {
        let observer = Observer::new(&["eu-1", "eu-2"][..slowness.len()]);
        let mut readings = readings(&observer.nodes, 1);
        for (reading, slowness) in readings.iter_mut().zip(slowness) {
            reading.slowness = millis(*slowness);
            reading.local_delay = millis(local_delay);
        }
        hedge_delays(&readings, millis(10), millis(250))[0].unwrap().as_millis()
    };
    assert_eq!(delay(&[40, 50], 10), 52, "all are slow");
    assert_eq!(delay(&[80, 2], 10), 14, "one of two neighbours is slow");
    assert_eq!(delay(&[40], 10), 52, "the sole neighbour is as slow as this node");
    assert_eq!(delay(&[80], 1), 20, "only the sole neighbour is slow");
    assert_eq!(delay(&[900], 900), 212);
}

#[test]
fn node_that_pauses_as_often_as_this_one_is_not_suspected() {
    let mut observer = Observer::new(&["eu-1"]);
    for _ in 0..20 {
        observer.local_delay = millis(100);
        observer.run(1, &[]);
        observer.local_delay = Duration::ZERO;
        observer.run(1, &[200]);
        observer.run(2, &[]);
        assert_eq!(observer.suspects(), NONE);
    }
    observer.run(4, &[200]);
    assert_eq!(observer.suspects(), ["eu-1"]);
}

#[test]
fn hedge_delay_follows_the_region_and_not_the_node() {
    use RoundTrip::{Distant, Nearby, Unknown};
    let observer = Observer::new(&["eu-1", "eu-2", "us-1", "ap-1"]);
    let delays = observer.hedge_delays(&[Nearby(1), Distant(150), Distant(400), Unknown]);
    assert_eq!(delays, [Some(12), Some(12), Some(810), None]);
    let sole_neighbour = observer.hedge_delays(&[Nearby(150), Unknown]);
    assert_eq!(sole_neighbour[0], Some(30));
}

#[test]
fn late_node_is_suspected_after_three_seconds_and_for_thirty_more() {
    let mut observer = Observer::new(&["eu-1", "eu-2"]);
    observer.run(2, &[190]);
    assert_eq!(observer.suspects(), NONE);
    observer.run(1, &[190]);
    assert_eq!(observer.suspects(), ["eu-1"]);
    observer.run(100, &[700]);
    observer.run(29, &[]);
    assert_eq!(observer.suspects(), ["eu-1"]);
    observer.run(1, &[]);
    assert_eq!(observer.suspects(), NONE);
}

#[test]
fn one_pause_is_forgiven_but_repeated_ones_are_not() {
    let mut observer = Observer::new(&["eu-1", "eu-2"]);
    for _ in 0..5 {
        observer.run(4, &[]);
        observer.run(1, &[4_000]);
        assert_eq!(observer.suspects(), NONE);
    }
    observer.run(4, &[]);
    observer.run(1, &[4_000]);
    assert_eq!(observer.suspects(), ["eu-1"]);
}

#[test]
fn only_outliers_are_suspected() {
    let suspects = |late_millis: &[u64]| {
        let mut observer = Observer::new(&["eu-1", "eu-2", "eu-3", "us-1"]);
        observer.run(60, late_millis);
        observer.suspects()
    };
    assert_eq!(suspects(&[40, 0, 0, 490]), NONE);
    assert_eq!(suspects(&[300, 200, 390]), NONE, "the observer is slow");
    assert_eq!(suspects(&[300, 200, 400]), ["eu-3"]);
    assert_eq!(suspects(&[50, 0, 900, 500]), ["eu-1", "eu-3", "us-1"]);
}

#[test]
fn relapses_double_the_hold_down_until_they_are_forgotten() {
    let mut observer = Observer::new(&["eu-1"]);
    let hold_downs: Vec<u32> = (0..6).map(|_| observer.hold_down()).collect();
    assert_eq!(hold_downs, [30, 60, 120, 240, 480, 480]);
    observer.run(600, &[]);
    assert_eq!(observer.hold_down(), 30);
}

#[test]
fn restart_ends_a_suspicion() {
    let mut observer = Observer::new(&["eu-1"]);
    observer.run(10, &[800]);
    assert_eq!(observer.suspects(), ["eu-1"]);
    observer.incarnation += 1;
    observer.run(1, &[800]);
    assert_eq!(observer.suspects(), NONE);
}

#[test]
fn node_demotes_itself_if_it_stays_starved() {
    let mut observer = Observer::new(&["eu-1"]);
    let mut starve_for = |seconds| {
        observer.is_starved = true;
        observer.run(seconds, &[]);
        observer.is_starved = false;
        observer.run(29, &[]);
        observer.detector.is_demoted(observer.now)
    };
    assert_eq!([7, 7, 8].map(&mut starve_for), [false, false, true]);
}
