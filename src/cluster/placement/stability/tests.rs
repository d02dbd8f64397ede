use super::*;
use crate::Member;

const REBALANCE_DELAY: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, PartialEq)]
enum Liveness {
    Up,
    Down,
    Leaving,
}
use Liveness::{Down, Leaving, Up};

fn at(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// Members called a, b, c and so on, all in one region.
fn members(states: &[Liveness]) -> Members {
    let member = |(name, state): (u8, &Liveness)| Member {
        region: "eu".into(),
        leaving: *state == Leaving,
        stopping: false,
        alive: *state != Down,
        ..Member::example(std::str::from_utf8(&[name]).unwrap())
    };
    Members((b'a'..).zip(states).map(member).collect())
}

impl StableMembership {
    /// The uptime when the next dead member is due to be removed, unless the guard keeps it.
    fn next_removal(&self) -> Option<Duration> {
        let due = |known: &TrackedMember| match known.state {
            Presence::Dead { until, .. } => Some(until),
            _ => None,
        };
        self.known.values().filter_map(due).min()
    }
}

/// Applies an update and returns the concatenated ids of the eligible members.
fn ids(stable: &mut StableMembership, seconds: u64, states: &[Liveness]) -> String {
    stable.update(at(seconds), &members(states)).as_slice().iter().map(|member| member.id.as_str().to_owned()).collect()
}

#[test]
fn quick_restart_keeps_assignment() {
    let mut stable = StableMembership::new(REBALANCE_DELAY);
    assert_eq!(ids(&mut stable, 0, &[Up, Up, Up]), "abc");
    assert_eq!(stable.next_removal(), None);
    assert_eq!(ids(&mut stable, 10, &[Up, Up, Down]), "abc");
    assert_eq!(stable.next_removal(), Some(at(70)));
    assert_eq!(ids(&mut stable, 69, &[Up, Up, Up]), "abc");
    assert_eq!(stable.next_removal(), None);
    // The delay restarts.
    assert_eq!(ids(&mut stable, 75, &[Up, Up, Down]), "abc");
    assert_eq!(ids(&mut stable, 134, &[Up, Up, Down]), "abc");
    assert_eq!(stable.next_removal(), Some(at(135)));
}

#[test]
fn dead_member_is_removed_until_recovery() {
    let mut stable = StableMembership::new(REBALANCE_DELAY);
    ids(&mut stable, 0, &[Up, Up, Up]);
    ids(&mut stable, 10, &[Up, Up, Down]);
    assert_eq!(ids(&mut stable, 70, &[Up, Up, Down]), "ab");
    assert_eq!(stable.next_removal(), None);
    assert_eq!(ids(&mut stable, 500, &[Up, Up, Down]), "ab", "it does not count as newly dead");
    assert_eq!(ids(&mut stable, 501, &[Up, Up, Up]), "abc");
}

#[test]
fn leaving_member_is_removed_immediately() {
    let mut stable = StableMembership::new(REBALANCE_DELAY);
    ids(&mut stable, 0, &[Up, Up, Up]);
    assert_eq!(ids(&mut stable, 1, &[Up, Up, Leaving]), "ab");
    let mut left = members(&[Up, Up, Leaving]);
    left.0[2].alive = false;
    assert_eq!(stable.update(at(2), &left).as_slice().len(), 2);
    assert_eq!(ids(&mut stable, 3, &[Up, Up]), "ab");
    assert_eq!(stable.next_removal(), None);
}

#[test]
fn unlisted_member_counts_as_dead() {
    let mut stable = StableMembership::new(REBALANCE_DELAY);
    ids(&mut stable, 0, &[Up, Up, Up]);
    assert_eq!(ids(&mut stable, 10, &[Up, Up]), "abc");
    assert_eq!(ids(&mut stable, 70, &[Up, Up]), "ab");
    assert_eq!(ids(&mut stable, 90, &[Up, Up, Down]), "ab", "it is remembered for a while");
}

#[test]
fn initially_dead_member_gets_full_delay() {
    let mut stable = StableMembership::new(REBALANCE_DELAY);
    assert_eq!(ids(&mut stable, 5, &[Up, Up, Down]), "abc");
    assert_eq!(ids(&mut stable, 65, &[Up, Up, Down]), "ab");
}

#[test]
fn mass_failure_triples_delay() {
    let mut stable = StableMembership::new(REBALANCE_DELAY);
    ids(&mut stable, 0, &[Up; 6]);
    ids(&mut stable, 10, &[Up, Up, Up, Up, Down, Down]);
    assert_eq!(ids(&mut stable, 70, &[Up, Up, Up, Up, Down, Down]), "abcd");

    let mut stable = StableMembership::new(REBALANCE_DELAY);
    let cut_off = [Up, Down, Down, Down, Down, Down];
    ids(&mut stable, 0, &[Up; 6]);
    ids(&mut stable, 10, &cut_off);
    assert_eq!(ids(&mut stable, 70, &cut_off), "abcdef");
    assert_eq!(stable.next_removal(), Some(at(190)));
    assert_eq!(ids(&mut stable, 189, &cut_off), "abcdef");
    assert_eq!(ids(&mut stable, 190, &cut_off), "a");
}

#[test]
fn guard_counts_staggered_failures() {
    let mut stable = StableMembership::new(REBALANCE_DELAY);
    ids(&mut stable, 0, &[Up; 6]);
    ids(&mut stable, 10, &[Up, Up, Up, Up, Up, Down]);
    ids(&mut stable, 50, &[Up, Up, Up, Up, Down, Down]);
    // Two of six are dead, so the first is removed.
    assert_eq!(ids(&mut stable, 70, &[Up, Up, Up, Up, Down, Down]), "abcde");
    // Three of six failed within one window, so the guard keeps the next two.
    assert_eq!(ids(&mut stable, 100, &[Up, Up, Up, Down, Down, Down]), "abcde");
    assert_eq!(ids(&mut stable, 110, &[Up, Up, Up, Down, Down, Down]), "abcde");
    assert_eq!(stable.next_removal(), Some(at(160)));
    // The first one no longer counts: two of five are dead, which is more than a third.
    assert_eq!(ids(&mut stable, 160, &[Up, Up, Up, Down, Down, Down]), "abcde");
    assert_eq!(ids(&mut stable, 230, &[Up, Up, Up, Down, Down, Down]), "abcd");
    assert_eq!(ids(&mut stable, 280, &[Up, Up, Up, Down, Down, Down]), "abc");
}

#[test]
fn guard_expires_during_local_pause() {
    let mut stable = StableMembership::new(REBALANCE_DELAY);
    ids(&mut stable, 0, &[Up; 3]);
    ids(&mut stable, 10, &[Up, Down, Down]);
    assert_eq!(ids(&mut stable, 1000, &[Up, Down, Down]), "a");
}

#[test]
fn tracks_regions_and_member_changes() {
    let mut stable = StableMembership::new(REBALANCE_DELAY);
    let mut now = members(&[Up; 6]);
    now.0[5].region = "us".into();
    stable.update(at(0), &now);
    now.0[4].alive = false;
    now.0[5].alive = false;
    stable.update(at(10), &now);
    let left = stable.update(at(70), &now);
    assert!(!left.contains(&"e".into()), "one of five");
    assert!(left.contains(&"f".into()), "one of one");

    now.0[4].alive = true;
    now.0[4].region = "us".into();
    now.0[4].weight = 3;
    let moved = StableMember { region: "us".into(), id: "e".into(), weight: 3 };
    assert!(stable.update(at(80), &now).as_slice().contains(&moved));
}
