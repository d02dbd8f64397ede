//! Which rows ban a user.

use tidings_swarm::PeerFilter;

use super::*;

#[test]
fn only_rows_ban_users_and_other_edits_change_no_bans() {
    let access = access(&config::Settings::default());
    let directory = Directory::open(&mut Metadata::new(None, WallClock::at(START), 1), access.bans()).unwrap();
    let put_users = |rows| directory.users.write(Mutation::Put(rows), audit()).unwrap();
    let put_group = |id, is_disabled| {
        let group = Group { is_disabled, factors: Factors::default(), download_slots: None };
        directory.groups.write(Mutation::Put(vec![(id, group)]), audit()).unwrap();
    };
    let member = |group| User { group: Some(group), ..User::default() };
    let is_hidden = |user: &u32| access.bans().list().hides([127, 0, 0, 1].into(), Some(*user));
    let banned = || (0..10).filter(is_hidden).collect::<Vec<_>>();

    put_group(1, false);
    put_users(vec![
        (1, member(1)),
        (2, User { access: UserAccess::SeedOnly, ..member(1) }),
        (3, User { access: UserAccess::Disabled, ..member(1) }),
        (4, User::removed()),
        (5, member(2)),
        (6, member(3)),
    ]);
    assert_eq!(banned(), [3, 4], "groups 2 and 3 have not arrived");
    put_group(2, true);
    assert_eq!(banned(), [3, 4, 5]);

    let before = Arc::clone(&access.bans().list());
    put_users(vec![(1, User { name: "ann".into(), ..member(3) }), (5, User { name: "bob".into(), ..member(2) })]);
    put_group(3, false);
    assert!(Arc::ptr_eq(&before, &access.bans().list()), "owners would check all peers again");

    put_users(vec![(1, member(2)), (3, member(1)), (4, member(1)), (5, member(1))]);
    assert_eq!(banned(), [1]);
}
