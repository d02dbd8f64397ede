//! The decisions of [`Private::authorize`], as tables of cases.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use tidings_accounting::{AccountId, Factors, Options, Storage};
use tidings_api::UserAccess;
use tidings_protocol::private::{MissingParameter, Transfer};
use tidings_protocol::{Announce, Event, PeerAddr};

use super::*;
use crate::access::{Emergency, FileLists, Rejection};
use crate::metadata::Mutation;
use crate::metadata::tests::{START, WallClock, audit};
use crate::tables::Tables;
use crate::tables::directory::{Group, Passkey, Torrent, TorrentStatus, User, passkey_digest};

const CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));
const HOUR_MILLIS: u64 = 3_600_000;

// Each torrent's info hash repeats its ID.
const APPROVED: u8 = 1;
const FREELEECH: u8 = 2;
const PENDING: u8 = 3;
const UNREGISTERED: u8 = 9;

#[derive(Clone, Copy, Debug)]
struct Request {
    passkey: Option<&'static str>,
    torrent: u8,
    event: Event,
    /// `None` if the parameter is missing.
    left: Option<u64>,
    port: u16,
    agent: &'static str,
    rejection: Option<Rejection>,
}

const START_DOWNLOAD: Request = Request {
    passkey: Some("member"),
    torrent: APPROVED,
    event: Event::Started,
    left: Some(1),
    port: 51413,
    agent: "Transmission/4.1",
    rejection: None,
};
const STOP: Request = Request { event: Event::Stopped, ..START_DOWNLOAD };

impl Request {
    const fn by(self, passkey: &'static str) -> Self {
        Self { passkey: Some(passkey), ..self }
    }
}

/// What happens to an authorized announce.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Effect {
    is_recorded: bool,
    is_routed: bool,
    sees_swarm: bool,
    has_warning: bool,
}

const IGNORED: Effect = Effect { is_recorded: false, is_routed: false, sees_swarm: false, has_warning: false };
const SERVED: Effect = Effect { is_recorded: true, is_routed: true, sees_swarm: true, has_warning: false };
const SERVED_WITHOUT_PEERS: Effect = Effect { sees_swarm: false, ..SERVED };
const ONLY_ROUTED: Effect = Effect { is_routed: true, ..IGNORED };

/// Returns a user whose name is also the passkey.
fn user(name: &str, expires: Option<u64>) -> User {
    let passkeys = vec![Passkey { digest: passkey_digest(name.as_bytes()), expires }];
    User { name: name.into(), passkeys, ..User::default() }
}

fn private(users: Vec<User>) -> Arc<Private> {
    let settings = config::Settings::default();
    let clock: Arc<dyn Clock> = WallClock::at(START);
    let access = Arc::new(Access::new(FileLists::default(), &settings, 7, Arc::new(Emergency::new(&settings))));
    let directory = Tables::open(None, &access, &clock, 1, true).unwrap().directory.unwrap();
    directory.users.write(Mutation::Put((1..).zip(users).collect()), audit()).unwrap();
    let torrents = [
        (APPROVED, TorrentStatus::Approved, 100),
        (FREELEECH, TorrentStatus::Approved, 0),
        (PENDING, TorrentStatus::Pending, 100),
    ];
    let rows = torrents.map(|(id, status, download)| {
        ([id; 20].into(), Torrent { id: id.into(), status, factors: Factors { upload: 100, download } })
    });
    directory.torrents.write(Mutation::Put(rows.into()), audit()).unwrap();

    let hour = Duration::from_millis(HOUR_MILLIS);
    let options = Options { checkpoint_interval: hour, max_unsettled: 1000, retention: hour };
    let accounting = Arc::new(Accounting::open(Storage::in_memory(), clock.clone(), 1, options).unwrap());
    Arc::new(Private::new(&settings, directory, accounting, access, clock, &[7; 16]))
}

fn users() -> Vec<User> {
    vec![
        user("member", None),
        user("in-grace-period", Some(START + 1)),
        user("just-expired", Some(START)),
        user("long-expired", Some(START - 4 * HOUR_MILLIS)),
        User { access: UserAccess::Disabled, ..user("disabled", None) },
        User { access: UserAccess::SeedOnly, ..user("seed-only", None) },
        User { factors: Factors { upload: 200, download: 50 }, ..user("favoured", None) },
    ]
}

fn authorize(private: &Arc<Private>, request: Request) -> Result<Permit, Denial> {
    let left = request.left.map(|left| format!("&left={left}")).unwrap_or_default();
    let query = format!("peer_id=-TR4100-0123456789ab&uploaded=5&downloaded=7{left}");
    let announce = Announce {
        info_hash: InfoHash([request.torrent; 20]),
        peer: PeerAddr::new(CLIENT, request.port),
        event: request.event,
        seeder: request.left == Some(0),
        num_want: 50,
    };
    let result = private.authorize(&PrivateAnnounce {
        announce: &announce,
        ip: CLIENT,
        credential: request.passkey.map_or(Credential::None, |passkey| Credential::Secret(passkey.as_bytes())),
        transfer: Transfer::from_query(query.as_bytes()),
        url: [b"tracker.test", b"/announce"],
        agent: Some(request.agent.as_bytes()),
        rejection: request.rejection,
    });
    result.map_err(|refusal| refusal.denial)
}

#[track_caller]
fn check(private: &Arc<Private>, cases: &[(Request, Result<Effect, Denial>)]) {
    for (request, expected) in cases {
        let effect = authorize(private, *request).map(|permit| Effect {
            is_recorded: permit.entry.is_some(),
            is_routed: permit.is_routed,
            sees_swarm: permit.sees_swarm,
            has_warning: permit.warning.is_some(),
        });
        assert_eq!(effect, *expected, "{request:?}");
    }
}

#[test]
fn announce_needs_a_permitted_user_and_an_approved_torrent() {
    let rate_limit = Rejection::ClientRateLimit;
    let cases = [
        (START_DOWNLOAD, Ok(SERVED)),
        (Request { passkey: None, ..START_DOWNLOAD }, Err(Denial::NoCredential)),
        (START_DOWNLOAD.by("stranger"), Err(Denial::UnknownPasskey)),
        (START_DOWNLOAD.by("not.a.token"), Err(Denial::InvalidToken)),
        (START_DOWNLOAD.by("in-grace-period"), Ok(SERVED)),
        (START_DOWNLOAD.by("just-expired"), Err(Denial::ExpiredPasskey)),
        (START_DOWNLOAD.by("disabled"), Err(Denial::Disabled)),
        (START_DOWNLOAD.by("seed-only"), Err(Denial::SeedOnly)),
        (Request { left: Some(0), ..START_DOWNLOAD.by("seed-only") }, Ok(SERVED)),
        (Request { left: None, ..START_DOWNLOAD }, Err(MissingParameter("left").into())),
        (Request { torrent: UNREGISTERED, ..START_DOWNLOAD }, Err(Denial::UnknownTorrent)),
        // A stranger must not learn which torrents are registered.
        (Request { torrent: UNREGISTERED, ..START_DOWNLOAD.by("stranger") }, Err(Denial::UnknownPasskey)),
        (Request { torrent: PENDING, ..START_DOWNLOAD }, Ok(Effect { has_warning: true, ..IGNORED })),
        (Request { rejection: Some(rate_limit), ..START_DOWNLOAD }, Err(rate_limit.into())),
    ];
    check(&private(users()), &cases);
}

#[test]
fn known_user_can_always_stop() {
    let cases = [
        (STOP, Ok(SERVED)),
        (STOP.by("stranger"), Err(Denial::UnknownPasskey)),
        (STOP.by("disabled"), Ok(SERVED_WITHOUT_PEERS)),
        (STOP.by("just-expired"), Ok(SERVED_WITHOUT_PEERS)),
        (STOP.by("long-expired"), Ok(ONLY_ROUTED)),
        (Request { torrent: PENDING, ..STOP }, Ok(ONLY_ROUTED)),
        (Request { torrent: UNREGISTERED, ..STOP }, Ok(IGNORED)),
        (Request { left: None, ..STOP }, Ok(Effect { is_recorded: false, ..SERVED })),
        (Request { rejection: Some(Rejection::DeniedTorrent), ..STOP }, Ok(SERVED_WITHOUT_PEERS)),
        (Request { rejection: Some(Rejection::ClientRateLimit), ..STOP }, Ok(IGNORED)),
    ];
    check(&private(users()), &cases);
}

#[test]
fn best_factors_apply_and_are_never_multiplied() {
    let private = private(users());
    let cases = [
        ("member", APPROVED, Factors { upload: 100, download: 100 }),
        ("member", FREELEECH, Factors { upload: 100, download: 0 }),
        ("favoured", APPROVED, Factors { upload: 200, download: 50 }),
        ("favoured", FREELEECH, Factors { upload: 200, download: 0 }),
    ];
    for (passkey, torrent, factors) in cases {
        let (account, report) =
            authorize(&private, Request { torrent, ..START_DOWNLOAD.by(passkey) }).unwrap().entry.unwrap();
        assert_eq!(report.factors, factors, "{passkey} on torrent {torrent}");
        let user = if passkey == "member" { 1 } else { 7 };
        assert_eq!(account, AccountId { user, torrent: torrent.into() });
    }
}

#[test]
fn site_rules_restrict_groups_slots_and_clients() {
    let in_group = |name, group| User { group: Some(group), ..user(name, None) };
    let private =
        private(vec![in_group("member", 1), in_group("busy", 1), in_group("banned", 2), in_group("orphan", 3)]);
    let members = Group { is_disabled: false, factors: Factors::default(), download_slots: Some(1) };
    let groups = vec![(1, members), (2, Group { is_disabled: true, ..members })];
    private.directory.groups.write(Mutation::Put(groups), audit()).unwrap();
    private.directory.full_slots.write(Mutation::Put(vec![(2, vec![FREELEECH.into()])]), audit()).unwrap();
    let cases = [
        (START_DOWNLOAD, Ok(SERVED)),
        (START_DOWNLOAD.by("banned"), Err(Denial::Disabled)),
        (START_DOWNLOAD.by("orphan"), Err(Denial::Disabled)),
        (START_DOWNLOAD.by("busy"), Ok(Effect { is_recorded: true, has_warning: true, ..IGNORED })),
        (Request { torrent: FREELEECH, ..START_DOWNLOAD.by("busy") }, Ok(SERVED)),
        (Request { left: Some(0), ..START_DOWNLOAD.by("busy") }, Ok(SERVED)),
        (Request { agent: "", ..START_DOWNLOAD }, Err(Denial::BannedClient)),
        (Request { port: 80, ..START_DOWNLOAD }, Err(Denial::BannedPort)),
    ];
    check(&private, &cases);
}
