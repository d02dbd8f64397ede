//! The credit that [`Changes::add`] gives, as tables of cases.

use tidings_accounting::{Counters, Factors, Report, Stamp};

use super::*;

const ID: AccountId = AccountId { user: 1, torrent: 2 };
const PEER_ID: [u8; 20] = *b"-qB5000-0123456789ab";
/// Time of the first announce, in seconds since the Unix epoch.
const FIRST: u64 = 1_700_000_000;
const INTERVAL: u64 = 1800;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Credit {
    uploaded: i128,
    downloaded: i128,
    raw_uploaded: i128,
    raw_downloaded: i128,
    seed_seconds: i128,
    completed: i128,
}

const NOTHING: Credit =
    Credit { uploaded: 0, downloaded: 0, raw_uploaded: 0, raw_downloaded: 0, seed_seconds: 0, completed: 0 };

/// Returns the account of a client that reports `uploaded`, `downloaded` and `left` at each interval, with double
/// upload and half download.
fn account(announces: &[(u64, u64, u64)]) -> Account {
    let mut account = Account::default();
    for (number, &(uploaded, downloaded, left)) in (0..).zip(announces) {
        let addr = "192.0.2.1:51413".parse().unwrap();
        let client = Client { peer_id: PEER_ID, addr, agent: "qBittorrent".into(), is_visible: true };
        let report = Report {
            stream: 1,
            url: 0,
            event: Event::None,
            counters: Counters::new(uploaded, downloaded, 0),
            left,
            factors: Factors { upload: 200, download: 50 },
            echo: None,
            client: Some(Box::new(client)),
        };
        account.apply(Stamp((FIRST + number * INTERVAL) * 1_000_000), &report);
    }
    account
}

/// Returns what the site is given in addition, or `None` if nothing is written.
fn credit(account: &Account, given: Given, rows: &[PeerRow]) -> Option<Credit> {
    let mut changes = Changes::default();
    let user = UserRow { is_immune: false, download_slots: None };
    if !changes.add(ID, account, given, (&user, rows), FIRST + INTERVAL) {
        assert_eq!(changes.statements().count(), 0);
        return None;
    }
    let [(ID, [uploaded, downloaded, raw_uploaded, raw_downloaded, seed_seconds, completed])] = changes.differences[..]
    else {
        panic!("{:?}", changes.differences);
    };
    Some(Credit { uploaded, downloaded, raw_uploaded, raw_downloaded, seed_seconds, completed })
}

#[test]
fn site_gets_the_difference_from_what_it_was_given() {
    let account = account(&[(0, 0, 900), (100, 400, 500)]);
    let given = |announces, uploaded| Given { opened: Some(FIRST), announces, sums: [uploaded, 200, 100, 400, 0, 0] };
    let all = Credit { uploaded: 200, downloaded: 200, raw_uploaded: 100, raw_downloaded: 400, ..NOTHING };
    let cases = [
        ("first write", Given::default(), Some(all)),
        ("repeated write", given(2, 200), None),
        ("new announce", given(1, 150), Some(Credit { uploaded: 50, ..NOTHING })),
        ("new announce without transfers", given(1, 200), Some(NOTHING)),
        ("corrected total", given(2, 260), Some(Credit { uploaded: -60, ..NOTHING })),
        ("an earlier writer had more announces", given(3, 260), None),
    ];
    for (name, given, expected) in cases {
        assert_eq!(credit(&account, given, &[]), expected, "{name}");
    }
}

#[test]
fn row_of_another_tracker_is_credited_once() {
    let account = account(&[(1000, 600, 0)]);
    let row = || PeerRow {
        peer_id: PEER_ID.into(),
        updated_at: FIRST - 60,
        uploaded: 700,
        downloaded: 500,
        is_seeder: true,
        is_active: true,
        is_visible: true,
    };
    let bytes = Credit { uploaded: 600, downloaded: 50, raw_uploaded: 300, raw_downloaded: 100, ..NOTHING };
    let cases = [
        ("seeder", row(), Credit { seed_seconds: 60, ..bytes }),
        ("leecher that has completed", PeerRow { is_seeder: false, ..row() }, Credit { completed: 1, ..bytes }),
        ("long silence", PeerRow { updated_at: FIRST - MAX_SEED_GAP_SECONDS, ..row() }, bytes),
        ("counters were reset", PeerRow { uploaded: 1001, ..row() }, Credit { seed_seconds: 60, ..NOTHING }),
        ("stopped", PeerRow { is_active: false, ..row() }, NOTHING),
        ("another client", PeerRow { peer_id: vec![0; 20], ..row() }, NOTHING),
        ("already taken over", PeerRow { updated_at: FIRST, ..row() }, NOTHING),
    ];
    for (name, row, expected) in cases {
        assert_eq!(credit(&account, Given::default(), &[row]), Some(expected), "{name}");
    }
}
