//! Users and torrents that a backup brings back after their removal.

use std::collections::HashSet;

use tidings_tracker::metadata::{Index, Reinstate};

use super::restrictions::Writer;
use super::{Torrent, TorrentKey, Torrents, User, Users};

impl Reinstate for Users {
    fn is_entry(user: &User) -> bool {
        !user.is_removed()
    }

    fn describe(id: &u32, user: &User) -> String {
        format!("{} (ID {id})", user.name)
    }

    fn reinstated(current: &Self::Index, saved: Vec<(u32, User)>) -> Vec<(u32, User)> {
        let writer = Writer(rand::random());
        let mut rows = Vec::new();
        for (id, saved) in saved {
            if let Some(removed) = current.get(&id)
                && removed.incarnation == saved.incarnation
                && current.find_name(&saved.name).is_empty()
            {
                let passkey = removed.last_passkey().filter(|digest| !current.is_known_for_another(*digest, id));
                rows.push((id, removed.reinstated(&saved, passkey, writer)));
            }
        }
        rows
    }
}

impl Reinstate for Torrents {
    fn is_entry(torrent: &Torrent) -> bool {
        torrent.exists()
    }

    fn describe(info_hash: &TorrentKey, _: &Torrent) -> String {
        hex::encode(**info_hash)
    }

    fn reinstated(current: &Self::Index, saved: Vec<(TorrentKey, Torrent)>) -> Vec<(TorrentKey, Torrent)> {
        // Two torrents with one ID would share their accounts.
        let taken: HashSet<u64> = current.iter().filter(|(_, it)| it.exists()).map(|(_, it)| it.id).collect();
        let mut rows = Vec::new();
        for (info_hash, _) in saved {
            if let Some(removed) = current.get(&info_hash).filter(|removed| !taken.contains(&removed.id)) {
                rows.push((info_hash, Torrent::registered(removed.id, removed.factors, Some(removed))));
            }
        }
        rows
    }
}
