//! Selection of the addresses to publish.

use std::collections::BTreeSet;
use std::net::IpAddr;

/// Returns `all` without drained and failing addresses, in configuration order within each family.
///
/// Failures remove at most `max_remove_percent` percent of a family, or one address if that is more. If a whole family
/// fails, the checker is the likelier fault and nothing is removed. Failing addresses that are not `published` are
/// removed first, so that one failure never brings back another failed address.
pub(crate) fn select_addresses(
    all: &[IpAddr],
    published: &BTreeSet<IpAddr>,
    failing: &BTreeSet<IpAddr>,
    drained: &BTreeSet<IpAddr>,
    max_remove_percent: usize,
) -> Vec<IpAddr> {
    let of_family = |is_kind: fn(&IpAddr) -> bool| {
        let all: Vec<IpAddr> = all.iter().copied().filter(is_kind).collect();
        let eligible: Vec<IpAddr> = all.iter().copied().filter(|address| !drained.contains(address)).collect();
        let eligible = if eligible.is_empty() { &all } else { &eligible };
        let max = (all.len() * max_remove_percent / 100).max(1);
        let mut removed: Vec<&IpAddr> = eligible.iter().filter(|address| failing.contains(address)).collect();
        removed.sort_by_key(|address| published.contains(address));
        let removed = if removed.len() == eligible.len() { &[] } else { &removed[..removed.len().min(max)] };
        eligible.iter().copied().filter(|address| !removed.contains(&address)).collect::<Vec<_>>()
    };
    [of_family(IpAddr::is_ipv4), of_family(IpAddr::is_ipv6)].concat()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn selected(all: &[&str], failing: &[&str], drained: &[&str]) -> Vec<String> {
        let read = |texts: &[&str]| texts.iter().map(|text| text.parse().unwrap()).collect::<Vec<IpAddr>>();
        let set = |texts: &[&str]| read(texts).into_iter().collect::<BTreeSet<_>>();
        select_addresses(&read(all), &set(all), &set(failing), &set(drained), 30)
            .iter()
            .map(IpAddr::to_string)
            .collect()
    }

    #[test]
    fn each_family_keeps_an_address() {
        let all = ["192.0.2.1", "2001:db8::1", "192.0.2.2", "2001:db8::2"];
        assert_eq!(selected(&all, &["192.0.2.1"], &[]), ["192.0.2.2", "2001:db8::1", "2001:db8::2"]);
        // This host has lost IPv4.
        let v4 = ["192.0.2.1", "192.0.2.2"];
        let v6 = ["2001:db8::1", "2001:db8::2"];
        assert_eq!(selected(&all, &v4, &[]).len(), 4);
        // The only region with IPv4 is drained.
        assert_eq!(
            selected(&["192.0.2.1", "2001:db8::1", "2001:db8::2"], &[], &["192.0.2.1", "2001:db8::1"]),
            ["192.0.2.1", "2001:db8::2"]
        );
        assert_eq!(selected(&all, &["2001:db8::2"], &["2001:db8::1"]), [&v4[..], &v6[1..]].concat());
    }

    #[test]
    fn removes_at_most_one_of_four() {
        let all = ["192.0.2.1", "192.0.2.2", "192.0.2.3", "192.0.2.4"];
        assert_eq!(selected(&all, &["192.0.2.4", "192.0.2.2"], &[]), ["192.0.2.1", "192.0.2.3", "192.0.2.4"]);
        assert_eq!(selected(&all, &all[1..], &[]).len(), 3);
    }

    proptest! {
        #![proptest_config(crate::proptest_config())]

        #[test]
        fn failures_respect_removal_limit(
            count in 1u8..40, published in any::<u64>(), failing in any::<u64>(), drained in any::<u64>(),
        ) {
            let all: Vec<IpAddr> = (0..count).map(|number| [192, 0, 2, number].into()).collect();
            let subset = |bits: u64| {
                let numbered = all.iter().enumerate().filter(|(number, _)| bits >> number & 1 == 1);
                numbered.map(|(_, address)| *address).collect::<BTreeSet<_>>()
            };
            let [published, failing, drained] = [published, failing, drained].map(subset);
            let selected = select_addresses(&all, &published, &failing, &drained, 30);
            prop_assert!(!selected.is_empty());
            let removed = all.iter().filter(|address| !selected.contains(address) && !drained.contains(address)).count();
            prop_assert!(removed <= (all.len() * 30 / 100).max(1));
        }
    }
}
