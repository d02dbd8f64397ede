//! The `tracker id` of a reply: a receipt, with which the client's next announce proves and restores its predecessor.

use std::hash::Hasher;

use siphasher::sip::SipHasher24;
use tidings_accounting::{AccountId, Observation};

/// Issues and verifies tracker IDs. An ID is a receipt and its MAC, in hexadecimal because Transmission 3 and 4 send it
/// back unescaped. Without the MAC, a client could invent announces, and advance the clock of a node.
pub struct TrackerIds(SipHasher24);

impl TrackerIds {
    pub fn new(cluster_key: &[u8; 16]) -> Self {
        let mut hasher = SipHasher24::new_with_key(cluster_key);
        hasher.write(b"tracker id");
        Self(hasher)
    }

    pub fn issue(&self, account: AccountId, stream: u64, receipt: &Observation) -> String {
        let mut id = receipt.encode();
        id.extend(self.mac(account, stream, &id).to_le_bytes());
        hex::encode(id)
    }

    /// Returns the receipt in an ID that was issued to this stream.
    pub fn verify(&self, account: AccountId, stream: u64, id: &[u8]) -> Option<Observation> {
        let id = hex::decode(id).ok()?;
        let (receipt, mac) = id.split_last_chunk()?;
        let observation = Observation::decode(receipt)?;
        let is_authentic = self.mac(account, stream, receipt) == u64::from_le_bytes(*mac);
        if is_authentic { Some(observation) } else { None }
    }

    fn mac(&self, account: AccountId, stream: u64, receipt: &[u8]) -> u64 {
        let mut hasher = self.0;
        hasher.write([account.user_key(), account.torrent, stream].map(u64::to_le_bytes).as_flattened());
        hasher.write(receipt);
        hasher.finish()
    }
}

#[cfg(test)]
mod tests {
    use tidings_accounting::{Counters, Factors, LedgerTime, Report, UploadRate};
    use tidings_cluster::link::testing::rpc_format;
    use tidings_protocol::Event;

    use super::*;

    #[test]
    fn frozen_tracker_id() {
        let ids = TrackerIds::new(&[7; 16]);
        let account = AccountId { user: 1, torrent: 2, incarnation: 3 };
        let stream = Report::stream(b"-qB4600-k8hj0wgej6ch", b"key");
        let report = Report {
            url: 0xbeef,
            event: Event::Completed,
            counters: Counters::new(5 << 30, 6 << 20, 7),
            left: 8,
            factors: Factors { upload: 200, download: 50 },
            max_rate: UploadRate(9),
            echo: Some(Report::default().receipt(LedgerTime(1_799_999_000_000_000), 1_799_999_000)),
            ..Report::default()
        };
        let receipt = report.receipt(LedgerTime(1_800_000_000_000_000), 1_800_000_001);
        rpc_format().assert_unchanged("tracker-id.txt", ids.issue(account, stream, &receipt));
        for sample in rpc_format().samples("tracker-id.txt") {
            assert_eq!(ids.verify(account, stream, &sample.bytes), Some(receipt));
        }
    }

    #[test]
    fn id_is_valid_only_unchanged_and_for_its_own_stream() {
        let ids = TrackerIds::new(&[7; 16]);
        let account = AccountId::new(1, 2);
        let report = Report { url: 0xbeef, counters: Counters::new(5 << 30, 0, 0), ..Report::default() };
        let receipt = report.receipt(LedgerTime(1_800_000_000_000_000), 1_800_000_000);
        let id = ids.issue(account, 3, &receipt);
        assert!(id.len() <= 56, "{id}");
        assert_eq!(ids.verify(account, 3, id.as_bytes()), Some(receipt));
        assert_eq!(ids.verify(account, 4, id.as_bytes()), None);
        assert_eq!(ids.verify(AccountId { user: 2, ..account }, 3, id.as_bytes()), None);
        for at in 0..id.len() {
            let mut forged = id.clone().into_bytes();
            forged[at] = if forged[at] == b'0' { b'1' } else { b'0' };
            assert_eq!(ids.verify(account, 3, &forged), None, "digit {at}");
        }
    }
}
