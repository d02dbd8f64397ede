//! IP address sets.

use std::hash::{Hash, Hasher};
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::{IpNet, Ipv4Subnets, Ipv6Subnets};

/// A set of IP addresses, stored as sorted, disjoint, non-adjacent ranges. Clones share their data.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Networks {
    v4: Arc<[(u32, u32)]>,
    v6: Arc<[(u128, u128)]>,
    /// The entries that lie within a wider one. They add no address, but can be narrower than an exemption.
    nested: Option<Arc<Self>>,
}

/// The first and the last address of a range.
type AddrRange = (IpAddr, IpAddr);

impl Networks {
    fn from_ranges(ranges: impl IntoIterator<Item = AddrRange>) -> Self {
        let mut v4: Vec<(u32, u32)> = Vec::new();
        let mut v6: Vec<(u128, u128)> = Vec::new();
        for range in ranges {
            match range {
                (IpAddr::V4(first), IpAddr::V4(last)) => v4.push((first.into(), last.into())),
                (IpAddr::V6(first), IpAddr::V6(last)) => v6.push((first.into(), last.into())),
                // Both bounds of a network are of its family.
                _ => {}
            }
        }
        merge(&mut v4, |end| end.checked_add(1));
        merge(&mut v6, |end| end.checked_add(1));
        Self { v4: v4.into(), v6: v6.into(), nested: None }
    }

    /// Whether the set contains `ip`, which must be canonical.
    #[inline]
    pub fn contains(&self, ip: IpAddr) -> bool {
        match ip {
            IpAddr::V4(ip) => ranges_contain(&self.v4, ip.into()),
            IpAddr::V6(ip) => ranges_contain(&self.v6, ip.into()),
        }
    }

    /// Returns the widest network in the set that contains `ip`, which must be canonical. Adjacent entries count as one.
    pub(crate) fn network_of(&self, ip: IpAddr) -> Option<IpNet> {
        match ip {
            IpAddr::V4(ip) => {
                let (first, last) = range_of(&self.v4, ip.into())?;
                Ipv4Subnets::new(first.into(), last.into(), 0).find(|net| net.contains(&ip)).map(IpNet::V4)
            }
            IpAddr::V6(ip) => {
                let (first, last) = range_of(&self.v6, ip.into())?;
                Ipv6Subnets::new(first.into(), last.into(), 0).find(|net| net.contains(&ip)).map(IpNet::V6)
            }
        }
    }

    /// Returns the narrowest entry that contains `ip`, which must be canonical. Adjacent entries count as one.
    pub(super) fn narrowest(&self, ip: IpAddr) -> Option<IpNet> {
        self.nested.as_ref().and_then(|nested| nested.narrowest(ip)).or_else(|| self.network_of(ip))
    }

    /// Returns the number of ranges, after adjacent ones have been merged.
    pub fn len(&self) -> usize {
        self.v4.len() + self.v6.len()
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.v4.is_empty() && self.v6.is_empty()
    }
}

impl FromIterator<IpNet> for Networks {
    fn from_iter<I: IntoIterator<Item = IpNet>>(nets: I) -> Self {
        let mut nets: Vec<_> = nets.into_iter().map(|net| net.trunc()).collect();
        // Each network is then directly followed by its subnets.
        nets.sort_unstable();
        nets.dedup();
        let mut nested = Vec::new();
        nets.dedup_by(|net, outer| {
            let is_nested = outer.contains(&*net);
            if is_nested {
                nested.push(*net);
            }
            is_nested
        });
        let nested = (!nested.is_empty()).then(|| Arc::new(Self::from_iter(nested)));
        Self { nested, ..Self::from_ranges(nets.into_iter().map(|net| (net.network(), net.broadcast()))) }
    }
}

/// Nodes compare their files by this hash, so it covers only the addresses, as it does in every release.
impl Hash for Networks {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.v4.hash(state);
        self.v6.hash(state);
    }
}

fn ranges_contain<T: Copy + Ord>(ranges: &[(T, T)], address: T) -> bool {
    range_of(ranges, address).is_some()
}

fn range_of<T: Copy + Ord>(ranges: &[(T, T)], address: T) -> Option<(T, T)> {
    let at = ranges.partition_point(|(_, last)| *last < address);
    ranges.get(at).copied().filter(|(first, _)| *first <= address)
}

fn merge<T: Copy + Ord>(ranges: &mut Vec<(T, T)>, after: impl Fn(T) -> Option<T>) {
    ranges.sort_unstable();
    ranges.dedup_by(|(first, last), (_, end)| {
        let touches = after(*end).is_none_or(|next| *first <= next);
        if touches {
            *end = (*end).max(*last);
        }
        touches
    });
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn names_the_network_of_an_address() {
        let entries = ["10.0.0.0/8", "10.1.0.0/16", "11.0.0.0/24", "::/0"];
        let networks: Networks = entries.iter().map(|net| net.parse::<IpNet>().unwrap()).collect();
        for (ip, network) in [("10.1.2.3", "10.0.0.0/8"), ("11.0.0.1", "11.0.0.0/24"), ("2001:db8::1", "::/0")] {
            assert_eq!(networks.network_of(ip.parse().unwrap()), network.parse().ok());
        }
        assert_eq!(networks.network_of("11.0.1.0".parse().unwrap()), None);
    }

    proptest! {
        #![proptest_config(crate::proptest_config())]

        #[test]
        fn merging_preserves_membership(ranges in prop::collection::vec((0u32..60, 0u32..9), 0..12)) {
            let near_the_end = |number: u32| u32::MAX - 64 + number;
            let range = |(first, more): &(u32, u32)| {
                let last = near_the_end(first + more.min(&(64 - first)));
                (IpAddr::V4(near_the_end(*first).into()), IpAddr::V4(last.into()))
            };
            let all: Vec<_> = ranges.iter().map(range).collect();
            let networks = Networks::from_ranges(all.clone());
            for address in (0..=64).map(near_the_end) {
                let ip = IpAddr::V4(address.into());
                prop_assert_eq!(networks.contains(ip), all.iter().any(|(first, last)| (first..=last).contains(&&ip)));
            }
            prop_assert!(networks.v4.windows(2).all(|pair| pair[0].1 + 1 < pair[1].0));
        }
    }
}
