use super::*;
use MemberState::{Down, Leaving, Unreachable, Up};

#[test]
fn a_node_that_reaches_no_holder_is_cut_off_until_it_holds_something() {
    let json = r#"{"id": "", "region": "", "state": "up", "incarnation": 1, "owned": 0, "held": 0, "lag_seconds": null,
        "queued_bytes": 0, "dropped_records": 0, "delivered_records": 0, "delivered_bytes": 0}"#;
    let member: crate::partition::MemberStatus = serde_json::from_str(json).unwrap();
    let status = |own: usize, others: &[(MemberState, usize)]| {
        let other = |(state, held): &_| crate::partition::MemberStatus { state: *state, held: *held, ..member.clone() };
        let mut members: Vec<_> = others.iter().map(other).collect();
        members.push(crate::partition::MemberStatus { held: own, ..member.clone() });
        ManagerStatus { members, held: own, ..ManagerStatus::default() }
    };
    for (own, others, cut_off) in [
        (0, &[][..], false),
        (0, &[(Unreachable, 8), (Down, 8)], true),
        (1, &[(Unreachable, 8)], false),
        (0, &[(Unreachable, 8), (Up, 8)], false),
        (0, &[(Unreachable, 8), (Up, 0)], true),
        (0, &[(Unreachable, 8), (Leaving, 8)], false),
        // All have just started, or are gone.
        (0, &[(Unreachable, 0), (Down, 8)], false),
    ] {
        assert_eq!(is_cut_off(&status(own, others)), cut_off, "{own} {others:?}");
    }
}
