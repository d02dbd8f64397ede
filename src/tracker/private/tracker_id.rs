//! The `tracker id` of a reply, with which the client's next announce proves its predecessor.

use std::hash::Hasher;

use siphasher::sip::SipHasher24;
use tidings_accounting::{AccountId, LedgerTime};

/// Issues and verifies tracker IDs. An ID is a stamp and its MAC, in hexadecimal because Transmission 3 and 4 send it
/// back unescaped. Without the MAC, a client could advance the clock of a node.
pub struct TrackerIds(SipHasher24);

impl TrackerIds {
    pub fn new(cluster_key: &[u8; 16]) -> Self {
        let mut hasher = SipHasher24::new_with_key(cluster_key);
        hasher.write(b"tracker id");
        Self(hasher)
    }

    pub fn issue(&self, account: AccountId, stream: u64, stamp: LedgerTime) -> String {
        format!("{:032x}", u128::from(stamp.0) << 64 | u128::from(self.mac(account, stream, stamp)))
    }

    /// Returns the stamp in an ID that was issued to this stream.
    pub fn verify(&self, account: AccountId, stream: u64, id: &[u8]) -> Option<LedgerTime> {
        let id = u128::from_str_radix(str::from_utf8(id).ok()?, 16).ok()?;
        let stamp = LedgerTime((id >> 64) as u64);
        (self.mac(account, stream, stamp) == id as u64).then_some(stamp)
    }

    fn mac(&self, account: AccountId, stream: u64, stamp: LedgerTime) -> u64 {
        let mut hasher = self.0;
        hasher.write([account.user.into(), account.torrent, stream, stamp.0].map(u64::to_le_bytes).as_flattened());
        hasher.finish()
    }
}
