//! Peer selection.

use std::collections::HashMap;

use super::*;

/// Selects `want` peers `rounds` times and asserts a uniform distribution over the eligible peers.
fn assert_even(tracker: &mut Tracker<V4>, want: u16, rounds: usize, eligible: &[u32]) {
    let mut seen: HashMap<_, usize> = HashMap::new();
    for _ in 0..rounds {
        let (_, returned) = tracker.announce(0, 1_000_000, Event::Started, true, want);
        assert_eq!(returned.len(), eligible.len().min(want.into()));
        for key in returned {
            *seen.entry(key).or_default() += 1;
        }
    }
    let share = f64::from(want) / eligible.len() as f64;
    let mean = rounds as f64 * share;
    let deviation = (mean * (1.0 - share)).sqrt();
    let mut chi_square = 0.0;
    for number in eligible {
        let count = seen.remove(&key::<V4>(*number)).unwrap_or(0) as f64;
        assert!((count - mean).abs() < 6.0 * deviation, "peer {number}: {count} times, expected {mean:.0}");
        chi_square += (count - mean).powi(2) / mean;
    }
    assert!(seen.is_empty(), "ineligible peers were returned");
    let freedom = eligible.len() as f64;
    assert!(
        chi_square < freedom + 5.0 * (2.0 * freedom).sqrt(),
        "chi-square {chi_square:.0} of {} peers",
        eligible.len()
    );
}

#[test]
fn selection_is_uniform() {
    for (size, want) in [(2, 1), (7, 2), (32, 3), (33, 5), (200, 20), (2_000, 50)] {
        let mut tracker = Tracker::new();
        for number in 0..size {
            tracker.leecher(0, number);
        }
        let rounds = 300 * size as usize / usize::from(want);
        assert_even(&mut tracker, want, rounds, &(0..size).collect::<Vec<_>>());
    }
}

/// Two given peers share a reply of `k` from `n` with the probability `k (k - 1) / (n (n - 1))`.
#[test]
fn neighbours_by_arrival_are_chosen_together_as_often_as_chance_says() {
    // In a small swarm, a large one, and one that exceeds the bound of a search.
    for (size, want, rounds) in [(20u32, 5u16, 20_000), (200, 40, 3_000), (12_000, 200, 1_000)] {
        let mut tracker = Tracker::<V4>::new();
        for number in 0..size {
            tracker.apply(0, key::<V4>(number), Event::Started, false);
        }
        let mut together = vec![0.0; size as usize - 1];
        let mut again = 0.0;
        let mut previous = BTreeSet::new();
        for _ in 0..rounds {
            let (_, returned) = tracker.announce(0, 1_000_000, Event::Started, false, want);
            let numbers =
                BTreeSet::from_iter(returned.iter().map(|&[_, a, b, c, ..]| u32::from_be_bytes([0, a, b, c])));
            for number in numbers.iter().filter(|number| numbers.contains(&(*number + 1))) {
                together[*number as usize] += 1.0;
            }
            again += numbers.intersection(&previous).count() as f64;
            previous = numbers;
        }
        let [size, want, rounds] = [f64::from(size), f64::from(want), f64::from(rounds)];
        let assert_near = |count: f64, mean: f64, what: &str| {
            assert!((count - mean).abs() < 5.0 * mean.sqrt() + 3.0, "{what} of {size}: {count}, expected {mean:.1}");
        };
        let mean = rounds * want * (want - 1.0) / (size * (size - 1.0));
        for count in &together {
            assert_near(*count, mean, "one pair");
        }
        assert_near(together.iter().sum(), mean * (size - 1.0), "all pairs");
        assert_near(again, (rounds - 1.0) * want * want / size, "peers of the previous reply");
    }
}

/// A run of ineligible peers must not make its successor more likely.
#[test]
fn skipped_peers_do_not_bias_small_swarms() {
    let mut tracker = Tracker::new();
    for number in 0..20 {
        tracker.seeder(0, 100 + number);
        tracker.stop(0, 100 + number);
    }
    for number in 0..10 {
        tracker.leecher(0, number);
    }
    assert_even(&mut tracker, 2, 3_000, &(0..10).collect::<Vec<_>>());
}

#[test]
fn leecher_gets_half_uploaders_if_available() {
    for (leechers, seeders, want, expected_seeders) in [
        (100, 100, 50, 25),
        (100, 10, 50, 10),
        (10, 100, 50, 40),
        (100, 100, 51, 26),
        (0, 100, 50, 50),
        (100, 0, 50, 0),
        (30, 1, 2, 1),
    ] {
        let mut tracker = Tracker::<V6>::new();
        for number in 0..leechers {
            tracker.leecher(0, number);
        }
        for number in 0..seeders {
            tracker.seeder(0, 1_000 + number);
        }
        let (_, returned) = tracker.announce(0, 9_000, Event::Started, false, want);
        assert_eq!(returned.len(), usize::from(want));
        let seeds: Vec<_> = (0..seeders).map(|number| key::<V6>(1_000 + number)).collect();
        assert_eq!(returned.iter().filter(|key| seeds.contains(key)).count(), expected_seeders);
    }
}

/// Returns the sizes of the replies to a starting leecher, a leecher, a starting seeder and a seeder that ask for 200.
fn reply_sizes(leechers: u32, seeders: u32) -> [usize; 4] {
    let mut tracker = Tracker::<V4>::new();
    for number in 0..leechers + seeders {
        tracker.announce(0, number, Event::Started, number >= leechers, 0);
    }
    let last = leechers + seeders - 1;
    [(0, Event::Started), (0, Event::None), (last, Event::Started), (last, Event::None)]
        .map(|(number, event)| tracker.announce(0, number, event, number == last, 200).1.len())
}

#[test]
fn only_a_returning_seeder_gets_fewer_peers() {
    assert_eq!(reply_sizes(250, 750), [200, 200, 200, 44]);
}

#[test]
fn scarce_seeders_get_more_leechers() {
    assert_eq!(reply_sizes(300, 200), [200, 200, 200, 154]);
    assert_eq!(reply_sizes(300, 1), [200; 4]);
}

#[test]
fn partial_seeds_do_not_crowd_out_a_lone_seeder() {
    for partial_seeds in [30, 300] {
        let mut tracker = Tracker::<V4>::new();
        tracker.seeder(0, 0);
        for number in 1..=partial_seeds {
            tracker.announce(0, number, Event::Paused, false, 0);
        }
        for seems_to_seed in [false, true].repeat(50) {
            assert!(tracker.announce(0, 9_000, Event::None, seems_to_seed, 200).1.contains(&key::<V4>(0)));
        }
    }
}

#[test]
fn never_selects_expired_peers() {
    for size in [1, 2, 20, 200] {
        let mut tracker = Tracker::<V4>::new();
        for number in 0..size {
            tracker.leecher(0, number);
        }
        tracker.now += u64::from(TTL);
        assert_eq!(tracker.leecher(0, 1_000).1.len(), size.min(50) as usize, "alive to the last second");
        tracker.now += 1;
        assert_eq!(tracker.leecher(0, 1_001).1, [key::<V4>(1_000)]);
        if size > 20 {
            // Only the counts of large swarms lag until the sweep.
            tracker.sweep_all();
        }
        assert_eq!(tracker.counts(0).leechers, 2);
    }
}

#[test]
fn expiry_survives_clock_wrap() {
    // A week in steps of a quarter of an hour: ten wraps.
    let mut tracker = Tracker::<V4>::new();
    for step in 0..700 {
        tracker.now += 900;
        tracker.leecher(0, 1);
        tracker.leecher(0, 2 + step);
        tracker.store.sweep(1_000, tracker.now());
        // The renewing peer, plus the four most recent one-time peers.
        assert_eq!(tracker.counts(0).leechers, 1 + 4.min(step + 1));
    }
}
