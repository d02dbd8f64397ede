//! Administrators who write to any node, as far as that node knows the users and torrents.

use std::sync::Arc;

use rand::RngExt;
use tidings_api::{TokenRequest, TorrentSpec, UserAccess, UserSpec};
use tidings_private::{ManageError, Private};
use tidings_protocol::InfoHash;
use tidings_tracker::metadata::MetadataError;

use super::oracle::Promise;
use super::{NODES, Operator};

const USERS: u32 = 12;
const TORRENTS: u8 = 6;
/// Chance that another node repeats a withdrawal while one lifts it.
const CONFLICT_CHANCE: f64 = 0.5;

/// A token, and the process that has issued it. Only that one certainly knows its key.
pub(super) struct Token {
    node: usize,
    starts: u64,
    user: u32,
    text: String,
}

#[derive(Clone, Copy, Debug)]
enum Action {
    EditUser(u32),
    RotateWithGrace(u32),
    RevokePasskey(u32),
    Ban(u32),
    Unban(u32),
    RemoveUser(u32),
    AddUserAgain(u32),
    /// Repeats the user's record from the first import.
    ImportUser(u32),
    /// Changes a factor as an import would, so not of a removed torrent.
    EditTorrent(u8),
    RemoveTorrent(u8),
    AddTorrentAgain(u8),
    RevokeTokensOf(u32),
    RevokeAllTokens,
    RotateSecretWithGrace,
}

fn info_hash(torrent: u8) -> InfoHash {
    InfoHash([torrent + 1; 20])
}

fn torrent_spec(torrent: u8, upload_factor: u8) -> TorrentSpec {
    TorrentSpec {
        info_hash: info_hash(torrent).to_string(),
        upload_factor: Some(upload_factor),
        ..TorrentSpec::default()
    }
}

/// Returns a record that asks for everything that an import can.
fn user_record(id: u32) -> UserSpec {
    UserSpec {
        id: Some(id),
        name: Some(format!("user{id}")),
        access: Some(UserAccess::Full),
        passkey: Some(format!("{id:032}")),
        rotate_passkey: true,
        ..UserSpec::default()
    }
}

pub(super) fn populate(private: &Private) {
    private.save_users((1..=USERS).map(user_record).collect()).expect("valid");
    private.save_torrents((0..TORRENTS).map(|torrent| torrent_spec(torrent, 100)).collect()).expect("valid");
}

impl Operator<'_> {
    /// Issues a token at a node, and then edits, withdraws, reinstates or imports something there.
    pub(super) fn administer(&mut self, node: usize) {
        let Some(private) = self.writable(node) else { return };
        let id = self.random.random_range(1..=USERS);
        let torrent = self.random.random_range(0..TORRENTS);
        self.issue_token(node, &private, id);
        let access = private.find_user(&id.to_string()).ok().map(|(_, user)| user.access);
        let is_registered = private.torrent_verdict(&info_hash(torrent)).is_none();
        let action = match self.random.random_range(0..50) {
            0..4 => Action::RemoveTorrent(torrent),
            4..12 if !is_registered => Action::AddTorrentAgain(torrent),
            4..16 => Action::EditTorrent(torrent),
            16..19 => Action::RevokeAllTokens,
            19 => Action::RotateSecretWithGrace,
            20..22 => Action::RemoveUser(id),
            22..27 => Action::ImportUser(id),
            _ if access.is_none() => Action::AddUserAgain(id),
            27..33 if access == Some(UserAccess::Disabled) => Action::Unban(id),
            31..37 => Action::Ban(id),
            37..41 => Action::RevokePasskey(id),
            41..44 => Action::RotateWithGrace(id),
            44..47 => Action::RevokeTokensOf(id),
            _ => Action::EditUser(id),
        };
        self.act(node, action);

        let withdrawal = match action {
            Action::Unban(id) => Action::Ban(id),
            Action::AddUserAgain(id) => Action::RemoveUser(id),
            Action::AddTorrentAgain(torrent) => Action::RemoveTorrent(torrent),
            _ => return,
        };
        if self.random.random_bool(CONFLICT_CHANCE) {
            // No time has passed, so that node has not heard of the lifting.
            let other = (node + self.random.random_range(1..NODES)) % NODES;
            self.act(other, withdrawal);
        }
    }

    fn writable(&self, node: usize) -> Option<Arc<Private>> {
        self.usable(node).map(|it| it.private.clone()).filter(|it| it.has_tables())
    }

    fn issue_token(&mut self, node: usize, private: &Private, user: u32) {
        let request = TokenRequest { user: Some(user.to_string()), info_hash: None, ttl_seconds: 86_400 };
        // The user may be banned or removed.
        if let Ok(issued) = private.issue_token(&request) {
            self.tokens.push(Token { node, starts: self.starts(node), user, text: issued.token });
        }
    }

    /// Forgets the tokens that this process has issued to the selected users, and returns the promises to refuse them.
    fn take_tokens(&mut self, node: usize, is_selected: impl Fn(u32) -> bool) -> Vec<Promise> {
        let starts = self.starts(node);
        let taken = self.tokens.extract_if(.., |it| it.node == node && it.starts == starts && is_selected(it.user));
        taken.map(|token| Promise::TokenRevoked(token.text)).collect()
    }

    fn act(&mut self, node: usize, action: Action) {
        let Some(private) = self.writable(node) else { return };
        let spec = |id| UserSpec { id: Some(id), ..UserSpec::default() };
        let save = |spec| private.save_users(vec![spec]).map(drop);
        let register = |spec| private.save_torrents(vec![spec]).map(drop);
        let mut promises = Vec::new();
        let mut retracted = Vec::new();
        let result = match action {
            Action::EditUser(id) => save(UserSpec { upload_factor: Some(self.random.random()), ..spec(id) }),
            Action::RotateWithGrace(id) => save(UserSpec { rotate_passkey: true, grace_seconds: 1 << 30, ..spec(id) }),
            Action::RevokePasskey(id) => {
                let passkeys = private.find_user(&id.to_string()).map(|(_, user)| user.passkeys).unwrap_or_default();
                promises.extend(passkeys.iter().map(|passkey| Promise::Revoked(passkey.digest)));
                save(UserSpec { rotate_passkey: true, ..spec(id) })
            }
            Action::Ban(id) => {
                promises.push(Promise::Banned(id));
                save(UserSpec { access: Some(UserAccess::Disabled), ..spec(id) })
            }
            Action::Unban(id) => {
                retracted.push(Promise::Banned(id));
                save(UserSpec { access: Some(UserAccess::Full), reinstate: true, ..spec(id) })
            }
            Action::RemoveUser(id) => {
                promises = self.take_tokens(node, |user| user == id);
                promises.push(Promise::UserRemoved(id));
                private.delete_user(&id.to_string()).map(drop)
            }
            Action::AddUserAgain(id) => {
                retracted = vec![Promise::Banned(id), Promise::UserRemoved(id)];
                save(UserSpec { passkey: None, reinstate: true, ..user_record(id) })
            }
            Action::ImportUser(id) => save(user_record(id)),
            Action::EditTorrent(torrent) => register(torrent_spec(torrent, self.random.random())),
            Action::RemoveTorrent(torrent) => {
                promises.push(Promise::TorrentRemoved(info_hash(torrent)));
                private.delete_torrent(&info_hash(torrent).to_string()).map(drop)
            }
            Action::AddTorrentAgain(torrent) => {
                retracted.push(Promise::TorrentRemoved(info_hash(torrent)));
                register(TorrentSpec { reinstate: true, ..torrent_spec(torrent, 100) })
            }
            Action::RevokeTokensOf(id) => {
                promises = self.take_tokens(node, |user| user == id);
                private.revoke_user(id)
            }
            Action::RevokeAllTokens => {
                promises = self.take_tokens(node, |_| true);
                private.rotate_token_secret(0).map(drop)
            }
            Action::RotateSecretWithGrace => private.rotate_token_secret(1 << 30).map(drop),
        };
        match result {
            Ok(()) => self.world.trace(format!("{action:?} n{node}")),
            Err(ManageError::Metadata(MetadataError::Closed | MetadataError::Damaged { .. })) => return,
            Err(error @ ManageError::Metadata(_)) => panic!("the disk works: {error}"),
            Err(error) => return self.world.trace(format!("{action:?} n{node} is refused: {error}")),
        }
        for promise in &retracted {
            self.oracle.retract(promise);
        }
        for promise in promises {
            self.oracle.promise(promise, node, Some(node), self.world.now());
        }
    }
}
