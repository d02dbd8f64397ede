//! What the cluster has promised, and on which disks a copy must exist. It never asks the nodes what they have.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use tidings_accounting::{AccountId, Totals};
use tidings_api::UserAccess;
use tidings_common::clock::Uptime;
use tidings_private::Private;
use tidings_private::directory::PasskeyDigest;
use tidings_protocol::InfoHash;

use super::NODES;

/// A set of nodes, one bit each.
pub(super) type Nodes = u8;

const ALL: Nodes = (1 << NODES) - 1;

/// An answered announce or an acknowledged withdrawal.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Promise {
    /// With this announce, the account's client has uploaded and downloaded this many bytes.
    Credit(AccountId, [u64; 2]),
    Revoked(PasskeyDigest),
    TokenRevoked(String),
    Banned(u32),
    UserRemoved(u32),
    TorrentRemoved(InfoHash),
}

#[derive(Debug)]
struct Fact {
    promise: Promise,
    /// The node that has made it, and has sent it to the others.
    origin: usize,
    /// When it was made, or last restored.
    since: Uptime,
    /// In each of these sets, at least one node has a copy.
    copies: BTreeSet<Nodes>,
    /// Whether all nodes have had it, so that none can be unaware of the others.
    is_common: bool,
    is_in_backup: bool,
    /// Whether no node has had it at some time. The nodes may have archived later announces since then.
    was_lost: bool,
}

#[derive(Default)]
pub(super) struct Oracle {
    /// Oldest first.
    facts: Vec<Fact>,
}

/// What a node must know.
#[derive(Default)]
pub(super) struct Requirements {
    /// The least bytes of each account.
    pub credit: BTreeMap<AccountId, [u64; 2]>,
    withdrawals: Vec<Promise>,
}

impl Oracle {
    /// `holder` is the node that has stored it, unless that one has lost its data again.
    pub(super) fn promise(&mut self, promise: Promise, origin: usize, holder: Option<usize>, now: Uptime) {
        let copies = holder.iter().map(|holder| 1 << holder).collect();
        self.facts.push(Fact {
            promise,
            origin,
            since: now,
            copies,
            is_common: false,
            is_in_backup: false,
            was_lost: holder.is_none(),
        });
    }

    /// Ends a promise that an administrator has taken back.
    pub(super) fn retract(&mut self, promise: &Promise) {
        self.facts.retain(|fact| fact.promise != *promise);
    }

    /// The nodes of `group` have been connected and healthy since `since`, for long enough to repair everything.
    pub(super) fn spread(&mut self, group: Nodes, since: Uptime) {
        for fact in self.facts.iter_mut().filter(|fact| fact.since <= since) {
            if fact.copies.iter().any(|nodes| nodes & !group == 0) {
                fact.copies.extend((0..NODES).map(|node| 1 << node).filter(|node| node & group != 0));
                fact.is_common |= group == ALL;
            }
        }
    }

    /// The nodes of `group` have been connected to `origin` throughout `period`, and for a while before and after.
    ///
    /// Tables are pulled from one node at a time, so a stalled disk anywhere delays withdrawals by its timeout.
    pub(super) fn push(&mut self, origin: usize, group: Nodes, period: &Range<Uptime>, was_any_stalled: bool) {
        let recent = self.facts.iter_mut().filter(|fact| period.contains(&fact.since) && !fact.is_in_backup);
        let is_prompt = |fact: &Fact| matches!(fact.promise, Promise::Credit(..)) || !was_any_stalled;
        for fact in recent.filter(|fact| fact.origin == origin && is_prompt(fact)) {
            fact.copies.extend((0..NODES).map(|node| 1 << node).filter(|node| node & group != 0));
        }
    }

    /// A node has left in the promised way: one of `others` has all that it had.
    pub(super) fn hand_over(&mut self, node: usize, others: Nodes) {
        for fact in &mut self.facts {
            let handed: Vec<_> = fact.copies.iter().filter(|nodes| *nodes & 1 << node != 0).copied().collect();
            fact.copies.extend(handed.into_iter().map(|nodes| nodes & !(1 << node) | others));
        }
    }

    pub(super) fn may_have_last_copy(&self, node: usize) -> bool {
        self.facts.iter().any(|fact| fact.copies.iter().all(|nodes| nodes & 1 << node != 0))
    }

    pub(super) fn destroy(&mut self, node: usize) {
        for fact in &mut self.facts {
            fact.copies.retain(|nodes| nodes & 1 << node == 0);
            if fact.copies.is_empty() {
                fact.was_lost = true;
                fact.is_common = false;
            }
        }
    }

    pub(super) fn back_up(&mut self, node: usize) {
        for fact in &mut self.facts {
            fact.is_in_backup = fact.copies.contains(&(1 << node));
        }
    }

    pub(super) fn restore(&mut self, node: usize, now: Uptime) {
        for fact in self.facts.iter_mut().filter(|fact| fact.is_in_backup) {
            fact.copies.insert(1 << node);
            fact.since = now;
        }
    }

    /// Returns what a node that has been in contact with `reachable` must know of the facts from before `before`.
    pub(super) fn requirements(&self, reachable: Nodes, before: Uptime) -> Requirements {
        let mut required = Requirements::default();
        // The bytes of an announce count only if the earlier ones of its client are known.
        let mut interrupted = BTreeSet::new();
        for fact in &self.facts {
            let is_reachable = fact.is_common || fact.copies.iter().any(|nodes| nodes & !reachable == 0);
            let is_required = is_reachable && fact.since <= before;
            match &fact.promise {
                Promise::Credit(account, bytes) if is_required && !interrupted.contains(account) => {
                    required.credit.insert(*account, *bytes);
                }
                Promise::Credit(account, _) => _ = interrupted.insert(*account),
                withdrawal if is_required => required.withdrawals.push(withdrawal.clone()),
                _ => {}
            }
        }
        required
    }

    /// Returns the accounts of which an announce has had no copy at some time, and the bytes of those announces.
    pub(super) fn lossy_accounts(&self) -> BTreeMap<AccountId, [u64; 2]> {
        let mut reported = BTreeMap::new();
        let mut lost = BTreeMap::<_, [u64; 2]>::new();
        for fact in &self.facts {
            let Promise::Credit(account, bytes) = fact.promise else { continue };
            let before = reported.insert(account, bytes).unwrap_or_default();
            if fact.was_lost {
                let sum = lost.entry(account).or_default();
                *sum = [sum[0] + bytes[0] - before[0], sum[1] + bytes[1] - before[1]];
            }
        }
        lost
    }
}

impl Requirements {
    /// Describes an account that has too few bytes.
    pub(super) fn missing_credit(&self, totals: &BTreeMap<AccountId, Totals>) -> Option<String> {
        self.credit.iter().find_map(|(account, [uploaded, downloaded])| {
            let found = totals.get(account).copied().unwrap_or_default();
            let is_short = found.uploaded < *uploaded || found.downloaded < *downloaded;
            is_short.then(|| format!("{account:?} has {found:?}, not {uploaded} and {downloaded} bytes"))
        })
    }

    /// Describes a withdrawal that is not in effect.
    pub(super) fn undone_withdrawal(&self, private: &Private) -> Option<String> {
        let users = private.directory.users.snapshot();
        let is_undone = |promise: &&Promise| match promise {
            Promise::Revoked(digest) => users.index().find_passkey(*digest).is_some(),
            Promise::TokenRevoked(token) => private.is_token_unrevoked(token),
            Promise::Banned(id) => users.index().find(*id).is_some_and(|user| user.access != UserAccess::Disabled),
            Promise::UserRemoved(id) => users.index().find(*id).is_some(),
            Promise::TorrentRemoved(hash) => private.torrent_verdict(hash).is_none(),
            Promise::Credit(..) => false,
        };
        self.withdrawals.iter().find(is_undone).map(|promise| format!("{promise:?} is not in effect"))
    }

    pub(super) fn withdrawal_count(&self) -> usize {
        self.withdrawals.len()
    }
}
