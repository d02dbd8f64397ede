//! Decides the reply to an announce, from what its client can use.
//!
//! [`Selector::select`] takes these steps for each address family:
//!
//! 1. **Size.** The client's need sets the number of places, and divides them between two [classes](Class) ([`requester`]).
//! 2. **Usable.** Peers that the client cannot connect to are left out ([`Viewpoint::address`]).
//! 3. **Live first.** Overdue peers get a small share, and the places that live ones leave ([`Draft::fill`]).
//! 4. **At random.** Among equals, every choice is as likely as any other ([`shuffle`]).
//! 5. **Shares.** No user, host or prefix dominates the reply ([`shares`]).
//! 6. **Order.** The best peers come first, and are also the last ones of their address ([`order`]).
//!
//! The interval then depends on whether the reply has a live seeder ([`Requester::awaits_seeder`]).
//!
//! Overdue peers have mostly gone, but seedboxes announce late, and a replica may have missed a renewal. That is why
//! they keep a share.

mod order;
mod requester;
mod shares;
mod shuffle;

pub(crate) use self::requester::Viewpoint;
pub use requester::{Intervals, Requester, Stage};
pub(crate) use shares::SHARES;
#[cfg(test)]
pub(crate) use shuffle::MAX_DRAWN;

use std::net::IpAddr;

use self::requester::Places;
use self::shares::Shares;
use self::shuffle::Shuffle;
use crate::cache;
use crate::partition::mix;
use crate::peers::Peers;
use crate::record::{AddressFamily, Record};
use crate::stamp::Role;
use crate::store::Withheld;

/// Each class keeps up to this fraction of the reply for its overdue peers, one of which may be the only one that works.
const OVERDUE_DIVISOR: usize = 50;

/// What a peer is to the client. Each class has its own places in a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Class {
    /// A seeder to a client that [may download](Requester::may_download), or a leecher to an uploader.
    Sought,
    /// A leecher or partial seed to a leecher, or another uploader to an uploader.
    Fellow,
}

const CLASSES: [Class; 2] = [Class::Sought, Class::Fellow];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Liveness {
    Live,
    /// Past its interval. It has probably gone, but seedboxes announce late, and a replica's time may lag.
    Overdue,
}

/// The peers of one class and liveness.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Group(Liveness, Class);

/// From the best to the worst.
const GROUPS: [Group; 4] = [
    Group(Liveness::Live, Class::Sought),
    Group(Liveness::Live, Class::Fellow),
    Group(Liveness::Overdue, Class::Sought),
    Group(Liveness::Overdue, Class::Fellow),
];

/// A list of peers for each [`Group`].
#[derive(Debug, Default)]
struct Groups<K>([[Vec<K>; 2]; 2]);

impl<K> Groups<K> {
    fn of(&mut self, Group(liveness, class): Group) -> &mut Vec<K> {
        &mut self.0[liveness as usize][class as usize]
    }

    /// Returns the lists in the order of [`GROUPS`].
    fn lists(&mut self) -> &mut [Vec<K>] {
        self.0.as_flattened_mut()
    }

    fn iter(&self) -> impl Iterator<Item = &K> + Clone {
        self.0.as_flattened().iter().flatten()
    }

    fn len(&self) -> usize {
        self.0.as_flattened().iter().map(Vec::len).sum()
    }

    fn clear(&mut self) {
        for list in self.lists() {
            list.clear();
        }
    }
}

/// What has gone into a reply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Selection {
    /// The number of different peers.
    pub peers: usize,
    /// Whether a live one is what the client seeks: a seeder for a leecher, or a leecher for an uploader.
    pub is_served: bool,
    /// The private address of a live peer that the client seeks, but cannot reach.
    pub hidden: Option<IpAddr>,
    /// The number of peers that the client had places for.
    pub places: usize,
    /// Whether the search ended at its bound, before it had seen every peer.
    pub has_given_up: bool,
}

/// Selects peers. It keeps its buffers between replies, but no state that could affect the next one.
#[derive(Debug, Default)]
pub(crate) struct Selector<F: AddressFamily> {
    /// One for each class.
    shuffles: [Shuffle; 2],
    /// Usable peers that were drawn and have no place yet. The last of a list is the next.
    waiting: Groups<F::Key>,
    chosen: Groups<F::Key>,
    shares: Shares<F>,
    listed: Vec<(Group, F::Key)>,
}

impl<F: AddressFamily> Selector<F> {
    /// Appends the reply to `view` from a swarm's `peers`, in compact form (BEP 23, BEP 7).
    pub(crate) fn select(&mut self, peers: &Peers<F>, view: &Viewpoint<'_, F>, out: &mut Vec<u8>) -> Selection {
        let classes = classes(peers, view.requester);
        let places = Places::of(view, peers);
        let mut draft = Draft { selector: self, view, classes, places, hidden: None };

        // Counting shares is slow, and a random choice nearly always respects them anyway.
        let may_skip_shares = !F::LAYOUT.has_user() && view.external.is_none();
        if may_skip_shares {
            draft.start();
            draft.fill(Rule::AnyPeer);
        }
        if !may_skip_shares || !shares::are_respected(&draft.selector.chosen, places.total, peers, view.local) {
            draft.start();
            draft.fill_within_shares();
        }

        let hidden = draft.hidden;
        order::write(&mut self.chosen, view, &mut self.listed, out);
        Selection {
            peers: self.chosen.len(),
            is_served: !self.chosen.of(Group(Liveness::Live, Class::Sought)).is_empty(),
            hidden,
            places: places.total,
            has_given_up: self.shuffles.iter().any(Shuffle::has_given_up),
        }
    }
}

/// Returns the records of each [`Class`] for a client.
pub(crate) fn classes<'a, F: AddressFamily>(peers: &'a Peers<F>, requester: &Requester) -> [&'a [Record<F>]; 2] {
    let leechers = peers.with_roles(Role::Leecher, Role::Leecher);
    let seeders = peers.with_roles(Role::Seeder, Role::Seeder);
    if requester.may_download() {
        [seeders, peers.with_roles(Role::Leecher, Role::PartialSeed)]
    } else if F::LAYOUT.has_user() {
        // A member who may only seed could download from other uploaders.
        [leechers, &[]]
    } else if seeders.len() > usize::from(requester.role == Role::Seeder) {
        // A client that only seems to seed, as with a magnet link (trap 25), needs a seeder if there is one.
        [leechers, seeders]
    } else {
        [leechers, peers.with_roles(Role::PartialSeed, Role::Seeder)]
    }
}

/// Which of the waiting peers get a place.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Rule {
    AnyPeer,
    WithinShares,
}

/// A reply under construction.
struct Draft<'a, F: AddressFamily> {
    selector: &'a mut Selector<F>,
    view: &'a Viewpoint<'a, F>,
    classes: [&'a [Record<F>]; 2],
    places: Places,
    /// See [`Selection::hidden`].
    hidden: Option<IpAddr>,
}

impl<F: AddressFamily> Draft<'_, F> {
    fn start(&mut self) {
        let Selector { shuffles, waiting, chosen, .. } = self.selector;
        waiting.clear();
        chosen.clear();
        let mut seed = self.view.requester.random;
        for (shuffle, records) in shuffles.iter_mut().zip(self.classes) {
            seed = mix(seed.wrapping_add(1));
            shuffle.start(records.len(), seed);
        }
    }

    /// Fills the empty places. Each class first gets its own, and then those that the other one leaves.
    fn fill(&mut self, rule: Rule) {
        for class in CLASSES {
            self.take_overdue_share(class, rule);
            let own_places = self.own_places_left(class);
            self.take(Group(Liveness::Live, class), own_places, rule);
        }
        // With a live seeder, a leecher gains more from any live peer than from an overdue one. Without one, it needs
        // every chance, and an uploader has no use for live peers of the other class.
        let has_live_sought = !self.selector.chosen.of(Group(Liveness::Live, Class::Sought)).is_empty();
        let has_live_seeder = has_live_sought && self.view.requester.may_download();
        let max_overdue = self.places.total.div_ceil(if has_live_seeder { OVERDUE_DIVISOR } else { 1 });
        for class in CLASSES {
            let group = Group(Liveness::Overdue, class);
            let allowed = max_overdue.saturating_sub(self.selector.chosen.of(group).len());
            let own_places = self.own_places_left(class);
            self.take(group, own_places.min(allowed), rule);
        }
        for group in GROUPS {
            self.take(group, usize::MAX, rule);
        }
    }

    /// Gives overdue peers their share before live ones can fill the reply. Only those that turn up in the first draw
    /// are considered, since a search would read the whole of a swarm that has none.
    fn take_overdue_share(&mut self, class: Class, rule: Rule) {
        let group = Group(Liveness::Overdue, class);
        let own_places = self.own_places_left(class);
        let other_class = self.classes[1 - class as usize];
        self.draw(class, own_places.max(self.places.total.saturating_sub(other_class.len())));
        let drawn = self.selector.waiting.of(group).len();
        if drawn == 0 {
            return;
        }
        // A lone overdue peer may be merely late, whereas many are a crowd that has gone. Rounding is at random, so that
        // a small share is not zero.
        let divisor = OVERDUE_DIVISOR * drawn * drawn;
        let share = (self.places.total + self.view.requester.random as usize % divisor) / divisor;
        let allowed = share.saturating_sub(self.selector.chosen.of(group).len());
        self.take(group, allowed.min(own_places).min(drawn), rule);
    }

    /// Like [`Self::fill`], but peers beyond a share only take places that would otherwise stay empty.
    #[inline(never)]
    fn fill_within_shares(&mut self) {
        self.selector.shares.start(self.places.total);
        self.fill(Rule::WithinShares);
        let empty_places = self.places.total - self.selector.chosen.len();
        if empty_places == 0 {
            return;
        }
        let surplus = self.selector.shares.release_surplus(&mut self.selector.waiting);
        self.fill(Rule::AnyPeer);
        if surplus > empty_places && !F::LAYOUT.has_user() {
            shares::trim_majority(&mut self.selector.chosen, self.places.total, self.view);
        }
    }

    fn own_places_left(&mut self, class: Class) -> usize {
        let chosen = &mut self.selector.chosen;
        let taken = chosen.of(Group(Liveness::Live, class)).len() + chosen.of(Group(Liveness::Overdue, class)).len();
        self.places.reserved_for(class).saturating_sub(taken)
    }

    /// Gives up to `limit` empty places to the peers of a group.
    fn take(&mut self, group: Group, limit: usize, rule: Rule) {
        let mut wanted = limit.min(self.places.total - self.selector.chosen.len());
        while wanted > 0 {
            if self.selector.waiting.of(group).is_empty() && !self.draw(group.1, wanted) {
                return;
            }
            let Selector { waiting, chosen, shares, .. } = self.selector;
            let waiting = waiting.of(group);
            let chosen = chosen.of(group);
            while wanted > 0
                && let Some(key) = waiting.pop()
            {
                if rule == Rule::AnyPeer || shares.admit(group, key, self.view) {
                    chosen.push(key);
                    wanted -= 1;
                }
            }
        }
    }

    /// Draws about `count` more records of a class, and lets the usable ones wait. Returns false if none was left.
    fn draw(&mut self, class: Class, count: usize) -> bool {
        let Selector { shuffles, waiting, .. } = self.selector;
        let positions = shuffles[class as usize].draw(count);
        let has_drawn = positions.len() > 0;
        let records = self.classes[class as usize];
        for position in positions.clone() {
            cache::load(&records[position].stamp);
        }
        for position in positions {
            let record = &records[position];
            let liveness = if self.view.is_overdue(record) { Liveness::Overdue } else { Liveness::Live };
            let group = Group(liveness, class);
            match self.view.address(record) {
                Ok(key) => waiting.of(group).push(key),
                Err(Withheld::PrivateAddress) if group == GROUPS[0] => self.hidden = Some(F::peer(record.key).ip()),
                Err(_) => {}
            }
        }
        has_drawn
    }
}
