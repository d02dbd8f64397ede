//! Tests of the tables' effects on a node.

use std::time::Duration;

use tidings_api::{AclAction, AclName, AclRequest};
use tidings_config::Settings;
use tidings_protocol::InfoHash;
use tidings_swarm::MAX_SKEW;

use super::acl::normalize_entry;
use super::plans::{MAX_PLANS_PER_YEAR, YEAR_MILLIS};
use super::*;
use crate::access::{Emergency, FileLists};
use crate::metadata::tests::{START, WallClock, audit};

fn open(dir: Option<&Path>, clock: Arc<dyn Clock>) -> (Tables, Arc<Access>) {
    let settings = Settings::default();
    let access = Arc::new(Access::new(FileLists::default(), &settings, 7, Arc::new(Emergency::new(&settings))));
    (Tables::open(dir, &access, &clock, rand::random(), false).unwrap(), access)
}

#[test]
fn normalizes_and_validates_entries() {
    let hash = "ab".repeat(20);
    for (list, text, expected) in [
        (AclName::DeniedTorrents, &*hash.to_uppercase(), Some(&*hash)),
        (AclName::BlockedNetworks, "203.0.113.7/24", Some("203.0.113.0/24")),
        (AclName::BlockedNetworks, "203.0.113.7", Some("203.0.113.7/32")),
        (AclName::BlockedNetworks, "2001:db8::1", Some("2001:db8::1/128")),
        (AclName::BlockedClients, "-XX0012-", Some("-XX0012-")),
        (AclName::BlockedClients, "agent:Bad/1", Some("agent:Bad/1")),
        (AclName::BlockedClients, &*"x".repeat(21), None),
        (AclName::BlockedClients, "", None),
        (AclName::BlockedClients, "agent:", None),
    ] {
        assert_eq!(normalize_entry(list, text).ok().as_deref(), expected, "{text}");
    }
    let error = normalize_entry(AclName::BlockedNetworks, "example.org").unwrap_err();
    assert_eq!(error.to_string(), r#""example.org" is not a network or an address"#);
}

#[test]
fn acls_apply_immediately_and_after_restart() {
    let dir = tempfile::tempdir().unwrap();
    let (tables, access) = open(Some(dir.path()), WallClock::at(START));
    let entries = ["01".repeat(20), "02".repeat(20), "203.0.113.0/24".into(), "-XX".into()];
    for (name, entry) in AclName::ALL.into_iter().zip(&entries) {
        let (entries, author, reason) = (vec![entry.clone()], "ann".into(), "abuse".into());
        let request = AclRequest { action: AclAction::Add, entries, author, reason, dry_run: false, replacement: None };
        assert_eq!(tables.acls.get(name).update(request).unwrap().name, name);
    }
    let check = |(tables, access): (Tables, Arc<Access>)| {
        let lists = access.lists();
        assert_eq!([1, 2].map(|byte| lists.permits(&InfoHash([byte; 20]))), [false, true]);
        assert!(lists.blocks("203.0.113.9".parse().unwrap()));
        assert!(!lists.permits_peer_id(|| Some(*b"-XX0012-000000000000")));
        assert!(lists.permits_peer_id(|| Some(*b"-TR4000-000000000000")));
        assert_eq!(AclName::ALL.map(|name| tables.acls.get(name).page(None, 9).unwrap().entries.concat()), entries);
    };
    check((tables, access));
    check(open(Some(dir.path()), WallClock::at(START)));
}

#[test]
fn unset_clock_does_not_restart_emergency() {
    let dir = tempfile::tempdir().unwrap();
    let open_at = |now| open(Some(dir.path()), WallClock::at(now));
    open_at(START).0.emergency.set(Duration::from_secs(1), audit()).unwrap();
    let is_active_at = |now| open_at(now).1.emergency().is_on(Duration::ZERO);
    assert!(!is_active_at(START - YEAR_MILLIS));
    assert!(is_active_at(START - MAX_SKEW.as_millis() as u64), "a small skew is tolerated");
    assert!(!is_active_at(START + 1000));
}

#[test]
fn emergency_stops_after_forward_clock_jump() {
    let clock = WallClock::at(START);
    let (tables, access) = open(None, clock.clone());
    let set = |seconds| {
        tables.emergency.set(Duration::from_secs(seconds), audit()).unwrap();
        (tables.emergency.status().remaining.as_secs(), access.emergency().is_on(Duration::ZERO))
    };
    assert_eq!(set(60), (60, true));
    clock.advance(3_600_000);
    assert_eq!(set(0), (0, false));
}

#[test]
fn plan_quota_recovers_without_losing_plans() {
    let clock = WallClock::at(START);
    let (tables, _) = open(None, clock.clone());
    let publish = |number: usize| tables.plans.publish(&number.to_string(), audit(), rand::random());
    (0..MAX_PLANS_PER_YEAR).for_each(|number| publish(number).unwrap());
    publish(0).expect("publishing is idempotent");
    assert!(matches!(publish(MAX_PLANS_PER_YEAR), Err(PlanError::QuotaExceeded)));
    clock.advance(YEAR_MILLIS + 1);
    publish(MAX_PLANS_PER_YEAR).unwrap();
    assert!(tables.plans.list().iter().map(|plan| plan.text.parse::<usize>().unwrap()).eq(0..=MAX_PLANS_PER_YEAR));
}
