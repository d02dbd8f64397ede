//! The keys of a private tracker, whose peers belong to their users.
//!
//! Users share addresses, and anyone can name any port. With the user in the key, an announce cannot touch the record of
//! another user, on any node and in any order.

use tidings_protocol::private::UserClient;
use tidings_protocol::{Family, PeerAddr};

use crate::record::{AddressFamily, Layout, V4, V6};

macro_rules! user_family {
    ($(#[$doc:meta])* $name:ident: $public:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub struct $name;

        impl $name {
            fn public_key(key: &<Self as AddressFamily>::Key) -> <$public as AddressFamily>::Key {
                std::array::from_fn(|at| key[at])
            }
        }

        impl AddressFamily for $name {
            type Key = [u8; Layout::$name.key_len()];
            const FAMILY: Family = Family::$public;
            const LAYOUT: Layout = Layout::$name;

            fn key_of(peer: PeerAddr, client: Option<UserClient>) -> Option<Self::Key> {
                let mut key = Self::Key::default();
                let (address, rest) = key.split_at_mut(Self::FAMILY.stride());
                address.copy_from_slice(&$public::key(peer)?);
                rest.copy_from_slice(&client?.to_bytes());
                Some(key)
            }

            #[inline]
            fn client(key: &Self::Key) -> Option<UserClient> {
                key.last_chunk().copied().map(UserClient::from_bytes)
            }

            fn peer(key: Self::Key) -> PeerAddr {
                $public::peer(Self::public_key(&key))
            }

            fn key_from(bytes: &[u8]) -> Option<Self::Key> {
                bytes.try_into().ok()
            }

            fn is_loopback(key: &Self::Key) -> bool {
                $public::is_loopback(&Self::public_key(key))
            }
        }
    };
}

user_family! {
    /// The IPv4 peers of users, with 14-byte keys.
    UserV4: V4
}

user_family! {
    /// The IPv6 peers of users, with 26-byte keys.
    UserV6: V6
}
