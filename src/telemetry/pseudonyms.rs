//! Client pseudonyms for traces and the admin API.

use std::net::IpAddr;

use parking_lot::Mutex;
use siphasher::sip::SipHasher13;
use tidings_common::clock::Now;
use zeroize::Zeroizing;

const MILLIS_PER_DAY: u64 = 24 * 3600 * 1000;

/// Maps client addresses (IPv6: their /64) to pseudonyms that rotate daily.
///
/// An unkeyed hash could be reversed by enumerating addresses. The key is therefore random, held only in memory, and
/// erased after the UTC day ends. Each instance has its own key, so pseudonyms cannot be correlated across instances.
pub struct Pseudonyms {
    random: fn() -> u64,
    key: Mutex<Key>,
}

/// A hash key and the day, counted from the Unix epoch, for which it is valid.
struct Key {
    day: u64,
    words: Zeroizing<[u64; 2]>,
}

/// Marks an absent or erased key.
const NO_DAY: u64 = u64::MAX;

impl Pseudonyms {
    /// `random` must be a cryptographically secure, uniform source.
    pub fn new(random: fn() -> u64) -> Self {
        Self { random, key: Mutex::new(Key { day: NO_DAY, words: Zeroizing::default() }) }
    }

    /// Erases an expired key. Call this periodically, because an idle node never rotates the key otherwise.
    pub fn forget(&self, now: Now) {
        let mut key = self.key.lock();
        if key.day != now.wall_millis / MILLIS_PER_DAY {
            *key = Key { day: NO_DAY, words: Zeroizing::default() };
        }
    }

    /// Returns the client's pseudonym for the current UTC day.
    pub fn name(&self, client: IpAddr, now: Now) -> u64 {
        let hasher = self.hasher(now);
        match client.to_canonical() {
            IpAddr::V4(address) => hasher.hash(&address.octets()),
            IpAddr::V6(address) => hasher.hash(&address.octets()[..8]),
        }
    }

    /// Returns the pseudonym of a private tracker's user for the current UTC day.
    pub fn user_name(&self, user: u32, now: Now) -> u64 {
        // Longer than any address, so that the two kinds never coincide.
        self.hasher(now).hash(&u128::from(user).to_be_bytes())
    }

    fn hasher(&self, now: Now) -> SipHasher13 {
        let mut key = self.key.lock();
        let day = now.wall_millis / MILLIS_PER_DAY;
        if key.day != day {
            *key = Key { day, words: Zeroizing::new([(self.random)(), (self.random)()]) };
        }
        let [first, second] = *key.words;
        SipHasher13::new_with_keys(first, second)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pseudonyms_rotate_daily() {
        let [names, others] = [Pseudonyms::new(rand::random), Pseudonyms::new(rand::random)];
        let at = |hours: u64| Now { wall_millis: 20_000 * MILLIS_PER_DAY + hours * 3_600_000, ..Now::default() };
        let [client, near, far]: [IpAddr; 3] =
            ["2001:db8::1", "2001:db8::ffff:1", "2001:db8:0:1::1"].map(|ip| ip.parse().unwrap());
        let name = names.name(client, at(0));
        assert_eq!([names.name(client, at(23)), names.name(near, at(1))], [name; 2]);
        assert_ne!(names.name(far, at(1)), name);
        assert_ne!(others.name(client, at(1)), name, "instances must not share keys");
        assert_ne!(names.name(client, at(24)), name);
        assert_ne!(names.name(client, at(0)), name, "the old key must be erased");
        let name = names.name(client, at(1));
        names.forget(at(2));
        assert_eq!(names.name(client, at(1)), name);
        names.forget(at(24));
        assert_eq!(*names.key.lock().words, [0; 2]);
        assert_ne!(names.name(client, at(1)), name);
        let mapped = names.name("::ffff:192.0.2.1".parse().unwrap(), at(1));
        assert_eq!(names.name("192.0.2.1".parse().unwrap(), at(1)), mapped);
    }
}
