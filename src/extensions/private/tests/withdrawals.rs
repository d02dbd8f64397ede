//! Withdrawals under wrong clocks, and imports that would undo them.

use tidings_api::UserSpec;
use tidings_common::clock::Now;

use super::*;
use crate::grace_timers::Timers;

const DAY_MILLIS: i64 = 86_400_000;
const ERRORS: [i64; 3] = [0, 90 * DAY_MILLIS, -90 * DAY_MILLIS];
const PASSKEY: &str = "0123456789abcdef";

/// A clock that is set to a true time and an error.
#[derive(Default)]
struct WrongClock(Mutex<Now>);

impl WrongClock {
    fn set(&self, seconds: u64, error_millis: i64) {
        let wall_millis = (START + seconds * 1000).saturating_add_signed(error_millis);
        *self.0.lock() = Now { uptime: Uptime::from_secs(seconds), wall_millis };
    }
}

impl Clock for WrongClock {
    fn now(&self) -> Now {
        *self.0.lock()
    }
}

fn ann() -> UserSpec {
    UserSpec { id: Some(1), name: Some("ann".into()), passkey: Some(PASSKEY.into()), ..UserSpec::default() }
}

fn site() -> (Arc<Private>, Arc<WrongClock>) {
    let clock = Arc::<WrongClock>::default();
    clock.set(0, 0);
    let private = private_on(clock.clone(), &config::Settings::default(), Vec::new());
    private.save_users(vec![ann()]).unwrap();
    (private, clock)
}

fn token(private: &Private) -> String {
    private.issue_token(&TokenRequest { user: Some("ann".into()), info_hash: None, ttl_seconds: 3600 }).unwrap().token
}

fn is_served(private: &Private, credential: &str) -> bool {
    let credential = Credential::Secret(credential.as_bytes(), Channel::Tls);
    private.authenticate(credential, private.clock.now()).is_ok_and(|identity| identity.restriction.is_none())
}

#[test]
fn immediate_withdrawal_of_tokens_depends_on_no_clock() {
    let withdrawals: [fn(&Private); 2] =
        [|it| drop(it.rotate_token_secret(0).unwrap()), |it| it.revoke_user(1).unwrap()];
    for (number, withdraw) in withdrawals.into_iter().enumerate() {
        for error in ERRORS {
            let (private, clock) = site();
            let old = token(&private);
            clock.set(0, error);
            withdraw(&private);
            clock.set(0, 0);
            let new = token(&private);
            assert_eq!([old, new].map(|token| is_served(&private, &token)), [false, true], "{number} under {error}");
        }
    }
}

#[test]
fn revocation_of_certificates_depends_on_no_clock() {
    let certificate = |unit: &str| {
        let mut params = rcgen::CertificateParams::default();
        params.distinguished_name.push(rcgen::DnType::CommonName, "1");
        params.distinguished_name.push(rcgen::DnType::OrganizationalUnitName, unit);
        parse_certificate(params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap().der()).unwrap()
    };
    for error in ERRORS {
        let (private, clock) = site();
        let is_accepted = |certificate| {
            let identity = private.authenticate(Credential::Certificate(certificate), clock.now());
            identity.is_ok_and(|identity| identity.restriction.is_none())
        };
        let plain = certificate("members");
        let old = certificate(&private.token_key().unwrap().kid);
        assert_eq!([plain, old].map(is_accepted), [true; 2]);
        clock.set(0, error);
        private.revoke_user(1).unwrap();
        clock.set(0, 0);
        let new = certificate(&private.token_key().unwrap().kid);
        assert_eq!([plain, old, new].map(is_accepted), [false, false, true], "under {error}");
        private.revoke_user(1).unwrap();
        assert!(!is_accepted(new), "again after {error}");
    }
}

#[test]
fn grace_period_ends_after_its_length_and_stays_over() {
    for written in [0, 90 * DAY_MILLIS] {
        for read in ERRORS {
            let (private, clock) = site();
            let credentials = [token(&private), PASSKEY.into()];
            let served_at = |seconds, error| {
                clock.set(seconds, error);
                credentials.each_ref().map(|credential| is_served(&private, credential))
            };
            clock.set(0, written);
            private.rotate_token_secret(60).unwrap();
            let rotation = UserSpec { rotate_passkey: true, grace_seconds: 60, passkey: None, ..ann() };
            private.save_users(vec![rotation]).unwrap();

            let mut timers = Timers::new();
            for (seconds, is_valid) in [(0, true), (59, true), (60, false)] {
                clock.set(seconds, read);
                timers = private.update_grace_timers(&timers);
                assert_eq!(served_at(seconds, 0), [is_valid; 2], "{seconds} s, written {written}, read {read}");
            }
            assert_eq!(served_at(60, -60_000), [false; 2]);
            assert!(private.update_grace_timers(&timers).is_empty());
        }
    }
}

#[test]
fn only_a_record_with_reinstate_undoes_a_withdrawal() {
    let ban =
        |it: &Private| drop(it.save_users(vec![UserSpec { access: Some(UserAccess::Disabled), ..ann() }]).unwrap());
    let rotate =
        |it: &Private| drop(it.save_users(vec![UserSpec { rotate_passkey: true, passkey: None, ..ann() }]).unwrap());
    let remove = |it: &Private| drop(it.delete_user("ann").unwrap());
    let check = |withdraw: fn(&Private), record: UserSpec| {
        let (private, _) = site();
        withdraw(&private);
        assert!(matches!(private.save_users(vec![record.clone()]), Err(ManageError::Withdrawn(_))));
        assert!(!is_served(&private, PASSKEY));
        private.save_users(vec![UserSpec { reinstate: true, ..record }]).unwrap();
        assert!(is_served(&private, PASSKEY));
    };
    check(ban, UserSpec { access: Some(UserAccess::Full), ..ann() });
    check(rotate, UserSpec { rotate_passkey: true, ..ann() });
    check(remove, ann());
    check(remove, UserSpec { id: None, ..ann() });
}

#[test]
fn record_with_only_a_name_does_not_undo_a_removal() {
    let (private, _) = site();
    private.delete_user("ann").unwrap();
    let record = UserSpec { id: None, passkey: None, ..ann() };
    assert!(matches!(private.save_users(vec![record.clone()]), Err(ManageError::Withdrawn(_))));
    private.save_users(vec![UserSpec { reinstate: true, ..record }]).unwrap();
}

#[test]
fn repeated_withdrawal_writes_but_repeated_import_does_not() {
    let (private, _) = site();
    let hash = hex::encode([7; 20]);
    let import = || private.save_torrents(vec![TorrentSpec { info_hash: hash.clone(), ..TorrentSpec::default() }]);
    let writes = |change: &dyn Fn()| {
        change();
        let before =
            private.directory.users.snapshot().change_count() + private.directory.torrents.snapshot().change_count();
        change();
        private.directory.users.snapshot().change_count() + private.directory.torrents.snapshot().change_count()
            > before
    };
    let set = |access| drop(private.save_users(vec![UserSpec { access: Some(access), ..ann() }]).unwrap());
    assert!(!writes(&|| set(UserAccess::Full)));
    assert!(!writes(&|| drop(import().unwrap())));
    assert!(writes(&|| set(UserAccess::Disabled)));
    assert!(writes(&|| drop(private.delete_user("ann").unwrap())));
    assert!(writes(&|| drop(private.delete_torrent(&hash).unwrap())));
    assert!(matches!(import(), Err(ManageError::Withdrawn(_))));
}
