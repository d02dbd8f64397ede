//! Turns applied announces into events.

use std::hash::Hasher;
use std::net::{IpAddr, SocketAddr};

use siphasher::sip::SipHasher13;
use siphasher::sip128::{self, Hasher128};
use tidings_api::Hex;
use tidings_config::{EventForm, Settings};
use tidings_protocol::{Announce, Event as Reported};
use tidings_tracker::partition::ExportedAnnounce;

use crate::event::{Event, EventType, Role, VERSION};

const MILLIS_PER_DAY: u64 = 86_400_000;

pub(crate) struct Encoder {
    form: EventForm,
    node: String,
    region: String,
    /// Both hashes are keyed, because an address could otherwise be found by trying all of them.
    ids: sip128::SipHasher13,
    pseudonyms: SipHasher13,
}

impl Encoder {
    pub(crate) fn new(settings: &Settings, cluster_key: &[u8; 16]) -> Self {
        let mut encoder = Self {
            form: settings.events.form,
            node: settings.node.id.clone(),
            region: settings.node.region.clone(),
            ids: sip128::SipHasher13::new(),
            pseudonyms: SipHasher13::new(),
        };
        encoder.set_key(cluster_key);
        encoder
    }

    pub(crate) fn set_key(&mut self, cluster_key: &[u8; 16]) {
        let derive = |label: &[u8]| sip128::SipHasher24::new_with_key(cluster_key).hash(label).as_bytes();
        self.ids = sip128::SipHasher13::new_with_key(&derive(b"tidings: event IDs"));
        self.pseudonyms = SipHasher13::new_with_key(&derive(b"tidings: event pseudonyms"));
    }

    pub(crate) fn event(&self, applied: &ExportedAnnounce) -> Event<'_> {
        let Announce { info_hash, peer, event, seeder, .. } = applied.announce;
        let kind = match event {
            Reported::Started => EventType::Started,
            Reported::None | Reported::Paused => EventType::Renewed,
            Reported::Completed => EventType::Completed,
            Reported::Stopped => EventType::Stopped,
        };
        let role = match event {
            _ if seeder => Role::Seeder,
            Reported::Paused => Role::PartialSeed,
            _ => Role::Leecher,
        };
        let (ip, host) = match peer.ip() {
            IpAddr::V4(ip) => (ip.to_ipv6_mapped().to_bits(), ip.to_ipv6_mapped().to_bits()),
            IpAddr::V6(ip) => (ip.to_bits(), ip.to_bits() >> 64 << 64),
        };
        let mut id = self.ids;
        let mut client = self.pseudonyms;
        let state = u64::from(peer.port()) << 16 | (kind as u64) << 8 | role as u64;
        id.write([applied.time.to_bits(), state].map(u64::to_le_bytes).as_flattened());
        id.write(&ip.to_le_bytes());
        id.write(&info_hash.0);
        client.write(&(applied.wall_millis / MILLIS_PER_DAY).to_le_bytes());
        client.write(&host.to_le_bytes());
        let user_client = applied.user.as_ref().map(|user| user.client);
        if let Some(user_client) = user_client {
            id.write(&user_client.to_bytes());
        }
        let counters = applied.user.as_ref().and_then(|user| user.counters);
        let is_recovery = self.form == EventForm::Recovery;
        Event {
            version: VERSION,
            time: applied.wall_millis,
            info_hash: Hex(info_hash.0),
            id: Hex(id.finish128().as_bytes()),
            kind,
            role,
            client: Hex(client.finish().to_be_bytes()),
            family: peer.family().label().into(),
            seeders: applied.counts.seeders,
            leechers: applied.counts.leechers,
            region: self.region.as_str().into(),
            node: self.node.as_str().into(),
            stamp: applied.stamp.map(|stamp| Hex(stamp.to_bits().to_be_bytes())),
            address: is_recovery.then(|| SocketAddr::new(peer.ip(), peer.port())),
            user_client: user_client.filter(|_| is_recovery).map(|it| Hex(it.to_bytes())),
            user: user_client.filter(|_| counters.is_some()).map(|it| it.user),
            uploaded: counters.map(|it| it.uploaded),
            downloaded: counters.map(|it| it.downloaded),
            left: counters.map(|it| it.left),
            traceparent: applied.trace.map(|it| format!("00-{}-{}-01", it.trace, it.span)),
        }
    }
}
