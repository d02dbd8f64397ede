//! Names for clients in what leaves the process: traces and the API.

use std::net::IpAddr;

use parking_lot::Mutex;
use siphasher::sip::SipHasher13;
use zeroize::Zeroizing;

use crate::clock::Now;

/// Milliseconds of a day.
const DAY: u64 = 24 * 3600 * 1000;

/// Names clients by a keyed hash of their addresses; an IPv6 address by its /64 network, as a client has as many addresses
/// there as it likes.
///
/// A hash without a key would be as good as the address: there are few enough to try them all. So the key is random, in
/// memory only, and overwritten after the end of the day (UTC). From then on a name reveals nothing about any address, and
/// clients have new ones. Each purpose has keys of its own, so that their names cannot be matched.
pub struct Pseudonyms {
    random: fn() -> u64,
    key: Mutex<Key>,
}

/// The key of a day, by its number since the Unix epoch.
struct Key {
    day: u64,
    words: Zeroizing<[u64; 2]>,
}

/// No day has this number.
const NO_DAY: u64 = u64::MAX;

impl Pseudonyms {
    /// `random` is uniform over all of `u64`, and unpredictable.
    pub fn new(random: fn() -> u64) -> Self {
        Self { random, key: Mutex::new(Key { day: NO_DAY, words: Zeroizing::default() }) }
    }

    /// Overwrites the key if its day is over. Call it regularly: without clients, nothing else replaces the key.
    pub fn forget(&self, now: Now) {
        let mut key = self.key.lock();
        if key.day != now.wall_millis / DAY {
            *key = Key { day: NO_DAY, words: Zeroizing::default() };
        }
    }

    /// The name of a client for the rest of this day.
    pub fn name(&self, client: IpAddr, now: Now) -> u64 {
        let mut key = self.key.lock();
        let day = now.wall_millis / DAY;
        if key.day != day {
            *key = Key { day, words: Zeroizing::new([(self.random)(), (self.random)()]) };
        }
        let [first, second] = *key.words;
        let hasher = SipHasher13::new_with_keys(first, second);
        match client.to_canonical() {
            IpAddr::V4(address) => hasher.hash(&address.octets()),
            IpAddr::V6(address) => hasher.hash(&address.octets()[..8]),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_has_a_name_for_a_day() {
        let [names, others] = [Pseudonyms::new(rand::random), Pseudonyms::new(rand::random)];
        let at = |hours: u64| Now { wall_millis: 20_000 * DAY + hours * 3_600_000, ..Now::default() };
        let [client, near, far]: [IpAddr; 3] =
            ["2001:db8::1", "2001:db8::ffff:1", "2001:db8:0:1::1"].map(|ip| ip.parse().unwrap());
        let name = names.name(client, at(0));
        assert_eq!([names.name(client, at(23)), names.name(near, at(1))], [name; 2]);
        assert_ne!(names.name(far, at(1)), name);
        assert_ne!(others.name(client, at(1)), name, "purposes cannot be matched");
        assert_ne!(names.name(client, at(24)), name);
        assert_ne!(names.name(client, at(0)), name, "the key is gone for good");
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
