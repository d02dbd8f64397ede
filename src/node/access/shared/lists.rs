//! What the shared lists hold.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use ipnet::IpNet;

use super::change::{AGENT, Entries, ListAction, ListName};
use super::layers::LayeredHashes;
use crate::access::networks::Networks;
use tidings_protocol::InfoHash;

/// The lists that all nodes share, in the state after some changes. Clones share what does not differ.
#[derive(Clone, Debug, Default)]
pub struct SharedLists {
    pub denied: LayeredHashes,
    pub allowed: LayeredHashes,
    pub blocked: Arc<Networks>,
    networks: Arc<BTreeSet<IpNet>>,
    clients: Arc<BTreeSet<String>>,
    /// When emergency mode ends or has ended, in milliseconds since the Unix epoch. The list has at most this entry.
    emergency: Option<u64>,
    /// See [`Entries::Sealed`]. The list has at most this entry.
    certificate: Option<Arc<str>>,
    plays: Arc<BTreeSet<String>>,
}

impl SharedLists {
    /// Whether the program of a client is served. `peer_id` is called only if it matters.
    #[inline]
    pub fn serves(&self, peer_id: impl FnOnce() -> Option<[u8; 20]>) -> bool {
        let is_blocked = |id: [u8; 20]| self.clients.iter().any(|client| id.starts_with(client.as_bytes()));
        self.clients.is_empty() || !peer_id().is_some_and(is_blocked)
    }

    /// Whether clients with this user agent are served over HTTP.
    pub fn serves_agent(&self, agent: &[u8]) -> bool {
        let from = (Bound::Included(AGENT), Bound::Unbounded);
        let mut blocked = self.clients.range::<str, _>(from).map_while(|entry| entry.strip_prefix(AGENT));
        !blocked.any(|begin| agent.starts_with(begin.as_bytes()))
    }

    /// When emergency mode ends or has ended, in milliseconds since the Unix epoch.
    pub fn emergency(&self) -> Option<u64> {
        self.emergency
    }

    /// The certificate for HTTPS as it is stored.
    pub fn certificate(&self) -> Option<Arc<str>> {
        self.certificate.clone()
    }

    /// How many entries a list has.
    pub fn len(&self, list: ListName) -> usize {
        match list {
            ListName::DeniedTorrents => self.denied.len(),
            ListName::AllowedTorrents => self.allowed.len(),
            ListName::BlockedNetworks => self.networks.len(),
            ListName::BlockedClients => self.clients.len(),
            ListName::Emergency => self.emergency.iter().len(),
            ListName::Certificate => self.certificate.iter().len(),
            ListName::Plays => self.plays.len(),
        }
    }

    /// Applies a change to a list.
    pub fn apply(&mut self, list: ListName, action: ListAction, entries: Entries) {
        if action == ListAction::Replace {
            self.clear(list);
        }
        let add = action != ListAction::Remove;
        match entries {
            Entries::InfoHashes(hashes) => {
                let set = if list == ListName::AllowedTorrents { &mut self.allowed } else { &mut self.denied };
                if add { set.add(hashes) } else { set.remove(hashes) }
            }
            Entries::Networks(nets) => {
                update(Arc::make_mut(&mut self.networks), nets, add);
                self.blocked = Arc::new(self.networks.iter().copied().collect());
            }
            Entries::Clients(clients) => update(Arc::make_mut(&mut self.clients), clients, add),
            Entries::Times(times) => self.emergency = times.last().copied().filter(|_| add),
            Entries::Sealed(sealed) => {
                self.certificate = sealed.last().filter(|_| add).map(|text| text.as_str().into())
            }
            Entries::Plays(plays) => update(Arc::make_mut(&mut self.plays), plays, add),
        }
    }

    pub fn clear(&mut self, list: ListName) {
        match list {
            ListName::DeniedTorrents => self.denied = LayeredHashes::default(),
            ListName::AllowedTorrents => self.allowed = LayeredHashes::default(),
            ListName::BlockedNetworks => (self.networks, self.blocked) = Default::default(),
            ListName::BlockedClients => self.clients = Arc::default(),
            ListName::Emergency => self.emergency = None,
            ListName::Certificate => self.certificate = None,
            ListName::Plays => self.plays = Arc::default(),
        }
    }

    /// Those of `entries` that are in the list if `listed`, or else those that are not, each once.
    pub fn select(&self, list: ListName, entries: Entries, listed: bool) -> Entries {
        match entries {
            Entries::InfoHashes(mut hashes) => {
                let set = if list == ListName::AllowedTorrents { &self.allowed } else { &self.denied };
                hashes.sort_unstable_by_key(|hash| hash.0);
                hashes.dedup();
                hashes.retain(|hash: &InfoHash| set.contains(hash) == listed);
                Entries::InfoHashes(hashes)
            }
            Entries::Networks(nets) => Entries::Networks(selected(&self.networks, nets, listed)),
            Entries::Clients(clients) => Entries::Clients(selected(&self.clients, clients, listed)),
            Entries::Times(mut times) => {
                times.retain(|time| (self.emergency == Some(*time)) == listed);
                Entries::Times(times)
            }
            Entries::Sealed(mut sealed) => {
                sealed.retain(|text| (self.certificate.as_deref() == Some(text)) == listed);
                Entries::Sealed(sealed)
            }
            Entries::Plays(plays) => Entries::Plays(selected(&self.plays, plays, listed)),
        }
    }

    /// At most `limit` entries in order, beginning after the entry `after`.
    pub fn page(&self, list: ListName, after: Option<Entries>, limit: usize) -> Entries {
        match (list, after) {
            (ListName::DeniedTorrents | ListName::AllowedTorrents, after) => {
                let set = if list == ListName::AllowedTorrents { &self.allowed } else { &self.denied };
                let after = after
                    .and_then(|after| if let Entries::InfoHashes(it) = after { it.first().copied() } else { None });
                Entries::InfoHashes(set.page(after, limit))
            }
            (ListName::BlockedNetworks, after) => {
                let after =
                    after.and_then(|after| if let Entries::Networks(it) = after { it.first().copied() } else { None });
                Entries::Networks(following(&self.networks, after, limit))
            }
            (ListName::BlockedClients, after) => {
                let after =
                    after.and_then(|after| if let Entries::Clients(it) = after { it.first().cloned() } else { None });
                Entries::Clients(following(&self.clients, after, limit))
            }
            (ListName::Emergency, _) => Entries::Times(self.emergency.into_iter().collect()),
            // It is for nodes only.
            (ListName::Certificate, _) => Entries::Sealed(Vec::new()),
            // They count in the order in which they were published: see `ChangeLog::additions`.
            (ListName::Plays, _) => Entries::Plays(Vec::new()),
        }
    }
}

fn update<T: Ord>(set: &mut BTreeSet<T>, entries: Vec<T>, add: bool) {
    if add {
        set.extend(entries);
    } else {
        entries.iter().for_each(|entry| _ = set.remove(entry));
    }
}

fn selected<T: Ord + Clone>(set: &BTreeSet<T>, entries: Vec<T>, listed: bool) -> Vec<T> {
    let entries: BTreeSet<T> = entries.into_iter().filter(|entry| set.contains(entry) == listed).collect();
    entries.into_iter().collect()
}

fn following<T: Ord + Clone>(set: &BTreeSet<T>, after: Option<T>, limit: usize) -> Vec<T> {
    let from = after.map_or(Bound::Unbounded, Bound::Excluded);
    set.range((from, Bound::Unbounded)).take(limit).cloned().collect()
}
