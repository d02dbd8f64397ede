//! A single host with non-loopback addresses, in a network namespace.

use std::ops::Deref;

use tidings_testkit::namespace::Namespace;

/// The host's IPv4 address and its name.
pub const IPV4: (&str, &str) = ("10.77.0.1", "tracker4.test");
/// The host's IPv6 address and its name. Uses the documentation prefix, because Transmission announces only from global
/// addresses.
pub const IPV6: (&str, &str) = ("2001:db8:77::1", "tracker6.test");
/// Transmission uses IPv6 only if it has a route to this host. Nothing is sent there.
const PROBED_BY_TRANSMISSION: &str = "2001:1890:1112:1::20";

/// The host, removed when dropped.
pub struct Host(Namespace);

impl Host {
    pub fn new() -> Self {
        let namespace = Namespace::with_loopback();
        namespace.ip(&["addr", "add", IPV4.0, "dev", "lo"]);
        namespace.ip(&["addr", "add", IPV6.0, "dev", "lo", "nodad"]);
        namespace.ip(&["route", "add", PROBED_BY_TRANSMISSION, "dev", "lo"]);
        namespace.set_hosts(&[IPV4, IPV6]);
        Self(namespace)
    }
}

impl Deref for Host {
    type Target = Namespace;

    fn deref(&self) -> &Namespace {
        &self.0
    }
}
