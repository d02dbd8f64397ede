//! Keeps any user, host or prefix from dominating a reply.
//!
//! Each has a share of a tenth of the reply. Its further peers only take places that would otherwise stay empty, and
//! never make a host the majority. The random window that [`Peers::select`] copies nearly always respects the shares,
//! so it is only checked. If it fails, the swarm is searched for other peers.

use std::cell::RefCell;
use std::ops::Range;

use foldhash::HashMap;
use tidings_protocol::LocalNetworks;

use crate::hash::mix;
use crate::large_swarm::{class, for_leechers, for_uploaders, start};
use crate::peers::{MAX_SMALL, PeerSelection, Peers};
use crate::quota_key::{QuotaKey, Scope, host};
use crate::record::{AddressFamily, Record};
use crate::stamp::Role;

/// The number of shares in a reply.
pub(crate) const SHARES: usize = 10;
/// Places of one user in the reply to another. Its own clients get all of its peers.
const MAX_USER_PLACES: usize = 3;
/// Maximum records per class that a search skips: twice what one prefix can have in a swarm by default.
const MAX_SEARCHED: usize = 4096;
/// Surplus peers of the hosts of a prefix, in replies, from which a search skips that prefix. One host has at most two.
const MAX_HOST_SURPLUS: usize = 3;
/// 2^64 divided by the golden ratio. Its multiples are spread evenly.
const GOLDEN: u64 = 0x9E37_79B9_7F4A_7C15;

thread_local! {
    /// Reused, so that a search does not allocate.
    static SCRATCH: RefCell<Scratch> = RefCell::default();
}

impl<F: AddressFamily> Peers<F> {
    /// Like [`Peers::select`], but no quota key gets more than its share while there are other peers.
    pub(crate) fn select_fairly(&self, selection: &PeerSelection<F>, local: &LocalNetworks, out: &mut Vec<u8>) -> bool {
        let begin = out.len();
        let may_hide_live_peers = self.select(selection, out);
        let want = selection.want;
        let selected = (out.len() - begin) / F::FAMILY.stride();
        let has_choice = want > 1 && self.records().len() > want && selected == want;
        // A reply does not show users, so theirs are always searched.
        let needs_search = if F::LAYOUT.has_user() {
            has_choice || selected > MAX_USER_PLACES
        } else {
            has_choice && !self.is_fair(&out[begin..], share(want), local)
        };
        if needs_search {
            out.truncate(begin);
            SCRATCH.with_borrow_mut(|scratch| self.search(Search { selection, local, scratch, out, left: want }));
            if !F::LAYOUT.has_user() {
                trim_majority(selection, local, out, begin);
            }
        }
        may_hide_live_peers
    }

    /// Whether a reply is certainly fair.
    fn is_fair(&self, reply: &[u8], share: usize, local: &LocalNetworks) -> bool {
        let peers = reply.chunks_exact(F::FAMILY.stride());
        // Among few addresses, as in a load test, some must exceed their share. It is enough that each has got its own.
        let has_share =
            |key: &F::Key| peers.clone().filter(|peer| peer.starts_with(F::address(key))).nth(share - 1).is_some();
        if let Some(large) = self.as_large()
            && let Some(keys) = large.few_addresses()
            && keys.iter().all(has_share)
        {
            return true;
        }
        // A host has no more peers than its prefix. A collision only causes a needless search.
        let mut counters = [0u16; 256];
        for key in peers.filter_map(F::key_from) {
            let [bucket, ..] = host::<F>(&key, local).prefix.wrapping_mul(GOLDEN).to_be_bytes();
            let counter = &mut counters[usize::from(bucket)];
            *counter += 1;
            if usize::from(*counter) > share {
                return false;
            }
        }
        true
    }

    /// Selects from the same windows and with the same mix of classes as [`Peers::select`].
    #[inline(never)]
    fn search(&self, mut search: Search<'_, F>) {
        let selection = search.selection;
        let &PeerSelection { candidates, want, random, .. } = selection;
        search.scratch.counts.clear();
        search.scratch.surplus.clear();
        search.scratch.host_surplus.clear();
        let mut sorted;
        let live = match (self.as_large(), self.records()) {
            (Some(large), _) => large.live(),
            (None, []) => return,
            (None, records @ [first, ..]) => {
                sorted = [*first; MAX_SMALL];
                let sorted = &mut sorted[..records.len()];
                sorted.copy_from_slice(records);
                sorted.sort_unstable_by_key(|record| class(record.role()));
                let end_of = |role| sorted.partition_point(|record| class(record.role()) <= class(role));
                let leechers_end = end_of(Role::Leecher);
                let uploaders_end = end_of(Role::Seeder);
                sorted[..uploaders_end].split_at(leechers_end)
            }
        };
        let (leechers, uploaders) = candidates.filter(live);
        let mut from_uploaders = Walk::new(uploaders, Class::Uploaders, for_uploaders(random), want);
        let mut from_leechers = Walk::new(leechers, Class::Leechers, for_leechers(random), want);
        search.take(&mut from_uploaders, candidates.uploader_places(want));
        search.take(&mut from_leechers, want);
        search.take(&mut from_uploaders, want);
        search.fill([uploaders, leechers]);
    }
}

/// Leaves a host no more places in the reply `out[begin..]` than all others have together, or else its share. The
/// requester's own host keeps its places, as does one that has no rival.
fn trim_majority<F: AddressFamily>(
    selection: &PeerSelection<F>,
    local: &LocalNetworks,
    out: &mut Vec<u8>,
    begin: usize,
) {
    let stride = F::FAMILY.stride();
    let host_of =
        |peer: &[u8]| F::key_from(peer).filter(|key| !F::is_loopback(key)).map(|key| host::<F>(&key, local).id);
    let hosts = out[begin..].chunks_exact(stride).map(host_of);
    // The majority vote of Boyer and Moore.
    let mut candidate = None;
    let mut lead = 0;
    for host in hosts.clone() {
        if lead == 0 {
            candidate = host;
        }
        lead += if host == candidate { 1 } else { -1 };
    }
    let others = hosts.filter(|host| *host != candidate).count();
    if others == 0 || candidate.is_none_or(|id| id == host::<F>(&selection.requester, local).id) {
        return;
    }
    let mut places = others.max(share(selection.want));
    let mut end = begin;
    for at in (begin..out.len()).step_by(stride) {
        if host_of(&out[at..at + stride]) == candidate {
            if places == 0 {
                continue;
            }
            places -= 1;
        }
        out.copy_within(at..at + stride, end);
        end += stride;
    }
    out.truncate(end);
}

/// Returns the number of places that each quota key may take in a reply of `want` peers.
fn share(want: usize) -> usize {
    (want / SHARES).max(1)
}

/// A group of records that is searched on its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Class {
    Uploaders,
    Leechers,
}

/// A peer beyond the share of a quota key. The least ones fill a reply, so quota keys and classes take turns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Surplus {
    /// The narrowest quota key that has exceeded its share. Its neighbours in a wider one come first.
    scope: Scope,
    /// The number of earlier peers of that quota key in the class.
    rank: usize,
    class: Class,
    position: usize,
}

#[derive(Default)]
struct Scratch {
    /// The peers that each quota key has had in each class.
    counts: HashMap<QuotaKey, [usize; 2]>,
    surplus: Vec<Surplus>,
    /// By prefix, the peers that were beyond the share of their host.
    host_surplus: HashMap<u64, usize>,
}

/// A reply under construction.
struct Search<'a, F: AddressFamily> {
    selection: &'a PeerSelection<F>,
    local: &'a LocalNetworks,
    scratch: &'a mut Scratch,
    out: &'a mut Vec<u8>,
    /// The number of empty places.
    left: usize,
}

impl<F: AddressFamily> Search<'_, F> {
    /// Appends up to `limit` peers that are within all their shares, and notes the others.
    fn take(&mut self, walk: &mut Walk<'_, F>, limit: usize) {
        let want = self.selection.want;
        let class = walk.class;
        let requester = QuotaKey::narrowest::<F>(&self.selection.requester, self.local);
        let goal = self.left.saturating_sub(limit);
        // A quota key that could already fill the reply. Skipping its records without a lookup keeps a flood cheap.
        let mut exhausted: Option<QuotaKey> = None;
        'records: while self.left > goal
            && let Some(position) = walk.next_position()
        {
            let record = &walk.records[position];
            if exhausted.is_some_and(|quota_key| quota_key.covers::<F>(&record.key, self.local))
                || !self.selection.admits(record)
            {
                continue;
            }
            for quota_key in QuotaKey::all::<F>(&record.key, self.local) {
                let counts = self.scratch.counts.entry(quota_key).or_default();
                let rank = counts[class as usize];
                counts[class as usize] += 1;
                let places = counts[Class::Uploaders as usize] + counts[Class::Leechers as usize];
                let is_other_user = quota_key.scope == Scope::User && quota_key != requester;
                if rank >= want || (is_other_user && places > MAX_USER_PLACES) {
                    exhausted = Some(quota_key);
                    continue 'records;
                }
                if places > share(want) {
                    self.scratch.surplus.push(Surplus { scope: quota_key.scope, rank, class, position });
                    if quota_key.scope == Scope::Host {
                        let prefix = host::<F>(&record.key, self.local).prefix;
                        let surplus = self.scratch.host_surplus.entry(prefix).or_default();
                        *surplus += 1;
                        if *surplus > MAX_HOST_SURPLUS * want && !F::LAYOUT.has_user() {
                            exhausted = Some(QuotaKey { scope: Scope::Prefix, id: prefix });
                        }
                    }
                    continue 'records;
                }
            }
            self.out.extend_from_slice(F::compact(&record.key));
            self.left -= 1;
        }
    }

    /// Fills the empty places with surplus peers. `classes` has the records of each [`Class`].
    fn fill(self, classes: [&[Record<F>]; 2]) {
        let surplus = &mut self.scratch.surplus;
        if (1..surplus.len()).contains(&self.left) {
            surplus.select_nth_unstable(self.left);
        }
        for peer in surplus.iter().take(self.left) {
            self.out.extend_from_slice(F::compact(&classes[peer.class as usize][peer.position].key));
        }
    }
}

/// Visits each record of a class once, up to a bound: first a random window, and then the rest in strides.
///
/// The records of a flood are adjacent. Reading on from the window would always find the same peers behind them.
struct Walk<'a, F: AddressFamily> {
    records: &'a [Record<F>],
    class: Class,
    /// Positions, which wrap around at the end of the class.
    window: Range<usize>,
    /// The number of records outside the window.
    rest: usize,
    /// The distance of the next record from the end of the window.
    offset: usize,
    /// Coprime to `rest`, so that no record is visited twice.
    stride: usize,
    strides_left: usize,
}

impl<'a, F: AddressFamily> Walk<'a, F> {
    fn new(records: &'a [Record<F>], class: Class, random: u32, want: usize) -> Self {
        let first = start(records.len(), random);
        let window = first..first + want.min(records.len());
        let rest = records.len() - window.len();
        let offset = start(rest, mix(random.into()) as u32);
        let golden = start(rest, (GOLDEN >> 32) as u32);
        let stride = (golden..rest).find(|stride| gcd(*stride, rest) == 1).unwrap_or(0);
        Self { records, class, window, rest, offset, stride, strides_left: rest.min(MAX_SEARCHED) }
    }

    fn next_position(&mut self) -> Option<usize> {
        if let Some(position) = self.window.next() {
            return Some(wrap(position, self.records.len()));
        }
        self.strides_left = self.strides_left.checked_sub(1)?;
        self.offset = wrap(self.offset + self.stride, self.rest);
        Some(wrap(self.window.end + self.offset, self.records.len()))
    }
}

/// Returns `position % len` without a division. `position` must be less than twice `len`.
fn wrap(position: usize, len: usize) -> usize {
    position.checked_sub(len).unwrap_or(position)
}

fn gcd(one: usize, other: usize) -> usize {
    if other == 0 { one } else { gcd(other, one % other) }
}
