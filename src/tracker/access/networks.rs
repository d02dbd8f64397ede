//! IP address sets and blocklist parsing.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::Path;
use std::sync::Arc;

use ipnet::{IpNet, Ipv4Subnets, Ipv6Subnets};

use super::list_file::{ListError, read_list};

/// A set of IP addresses, stored as sorted, disjoint, non-adjacent ranges. Clones share their data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Networks {
    v4: Arc<[(u32, u32)]>,
    v6: Arc<[(u128, u128)]>,
}

/// The first and the last address of a range.
type AddrRange = (IpAddr, IpAddr);

impl Networks {
    /// Loads a blocklist. Each line is a network (`203.0.113.0/24`), an address, a range (`203.0.113.1-203.0.113.9`),
    /// or an entry in a PeerGuardian text format (`name:first-last`, `first - last , level , name`). A comment or further
    /// columns may follow.
    ///
    /// # Errors
    /// Fails if the file is unreadable or has an invalid line.
    pub fn load(path: &Path) -> Result<Self, ListError> {
        Ok(Self::from_ranges(read_ranges(path, "acl.blocked_networks_file")?))
    }

    fn from_ranges(ranges: impl IntoIterator<Item = AddrRange>) -> Self {
        let mut v4: Vec<(u32, u32)> = Vec::new();
        let mut v6: Vec<(u128, u128)> = Vec::new();
        for range in ranges {
            match range {
                (IpAddr::V4(first), IpAddr::V4(last)) => v4.push((first.into(), last.into())),
                (IpAddr::V6(first), IpAddr::V6(last)) => v6.push((first.into(), last.into())),
                // The parsers reject mixed-family ranges.
                _ => {}
            }
        }
        merge(&mut v4, |end| end.checked_add(1));
        merge(&mut v6, |end| end.checked_add(1));
        Self { v4: v4.into(), v6: v6.into() }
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

    /// Returns the lowest address of `network` that the set contains. This reads all ranges.
    pub(crate) fn first_in(&self, network: IpNet) -> Option<IpAddr> {
        let v4 = self.v4.iter().map(|(first, _)| IpAddr::V4((*first).into()));
        let v6 = self.v6.iter().map(|(first, _)| IpAddr::V6((*first).into()));
        [network.network()].into_iter().chain(v4).chain(v6).find(|ip| network.contains(ip) && self.contains(*ip))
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

/// Reads a blocklist in the format of `Networks::load` as CIDR networks. Errors cite `key` as the source of `path`.
///
/// # Errors
/// Fails if the file is unreadable or has an invalid line.
pub fn read_networks(path: &Path, key: &'static str) -> Result<Vec<IpNet>, ListError> {
    let subnets = |range: AddrRange| -> Vec<IpNet> {
        match range {
            (IpAddr::V4(first), IpAddr::V4(last)) => Ipv4Subnets::new(first, last, 0).map(IpNet::V4).collect(),
            (IpAddr::V6(first), IpAddr::V6(last)) => Ipv6Subnets::new(first, last, 0).map(IpNet::V6).collect(),
            // The parsers reject mixed-family ranges.
            _ => Vec::new(),
        }
    };
    Ok(read_ranges(path, key)?.into_iter().flat_map(subnets).collect())
}

fn read_ranges(path: &Path, key: &'static str) -> Result<Vec<AddrRange>, ListError> {
    let mut ranges = Vec::new();
    read_list(path, key, "a network, an address or a range", |line| match parse_blocklist_line(line) {
        Some(BlocklistEntry::Blocked(range)) => {
            ranges.push(range);
            true
        }
        Some(BlocklistEntry::Allowed) => true,
        None => false,
    })?;
    Ok(ranges)
}

impl FromIterator<IpNet> for Networks {
    fn from_iter<I: IntoIterator<Item = IpNet>>(nets: I) -> Self {
        Self::from_ranges(nets.into_iter().map(|net| (net.network(), net.broadcast())))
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

/// A parsed blocklist line.
#[derive(Debug, PartialEq, Eq)]
pub enum BlocklistEntry {
    /// The first and the last address of a range.
    Blocked(AddrRange),
    /// A range with an access level of 128 or more, which is not blocked.
    Allowed,
}

/// Lowest access level that is not blocked in the eMule and PeerGuardian format.
const MIN_ALLOWED_LEVEL: u16 = 128;

/// Parses a blocklist line; `None` if it is invalid. Names may use any encoding.
pub fn parse_blocklist_line(line: &[u8]) -> Option<BlocklistEntry> {
    let text = String::from_utf8_lossy(line);
    let uncommented = text.split(['#', ';']).next()?.trim();
    let entry = parse_with_level(uncommented).or_else(|| {
        let range = parse_range(uncommented).or_else(|| parse_named(uncommented));
        // A comment mark may also be part of a name.
        range.or_else(|| parse_columns(uncommented)).or_else(|| parse_named(&text)).map(BlocklistEntry::Blocked)
    });
    entry.map(|entry| match entry {
        // Client addresses are canonical, so a range of IPv4-mapped addresses would never match.
        BlocklistEntry::Blocked((first, last)) if first.to_canonical().is_ipv4() && last.to_canonical().is_ipv4() => {
            BlocklistEntry::Blocked((first.to_canonical(), last.to_canonical()))
        }
        entry => entry,
    })
}

/// Parses `first - last , level , name` or `first , last , level , name`.
fn parse_with_level(text: &str) -> Option<BlocklistEntry> {
    let mut fields = text.split(',').map(str::trim);
    let first = fields.next()?;
    let second = fields.next()?;
    let (range, level) = match parse_bounds(first, second) {
        Some(range) => (range, fields.next()?),
        // In `address,number`, the number is a score.
        None => (parse_range(first).filter(|_| first.contains('-'))?, second),
    };
    Some(if level.parse::<u16>().ok()? < MIN_ALLOWED_LEVEL {
        BlocklistEntry::Blocked(range)
    } else {
        BlocklistEntry::Allowed
    })
}

/// Parses `name:first-last` or `name:address`.
///
/// Names and IPv6 addresses both contain colons and hexadecimal digits, and a wrong split would block a huge range. So
/// an IPv6 entry starts at the first group that can begin a unicast address, and both bounds must share that group.
fn parse_named(text: &str) -> Option<AddrRange> {
    if let Some(range) = parse_range(text.rsplit_once(':')?.1) {
        return Some(range);
    }
    let first_group = |rest: &str| rest.split_once(':').and_then(|(group, _)| u16::from_str_radix(group, 16).ok());
    let starts = text.match_indices([':', ' ']).map(|(at, _)| &text[at + 1..]);
    let entry = std::iter::once(text)
        .chain(starts)
        .find(|rest| matches!(first_group(rest), Some(0x2000..=0x3fff | 0xfc00..)))?;
    let last = entry.split_once('-').map_or(entry, |(_, last)| last.trim());
    parse_range(entry).filter(|_| first_group(last) == first_group(entry))
}

/// Parses a range in the first column and ignores the others. DShield's list has the first and last address and the
/// prefix length instead; any other pair of addresses is ambiguous.
fn parse_columns(text: &str) -> Option<AddrRange> {
    let mut columns = text.split([' ', '\t', ',']).filter(|column| !column.is_empty());
    match (columns.next()?, columns.next()?) {
        (first, "-") => parse_bounds(first, columns.next()?),
        (first, second) if parse_address(second).is_some() => {
            let network = parse_range(&format!("{first}/{}", columns.next()?));
            parse_bounds(first, second).filter(|range| Some(*range) == network)
        }
        (first, second) => parse_range(first).filter(|_| !second.starts_with('-')),
    }
}

/// Parses a network, an address or `first-last`.
fn parse_range(text: &str) -> Option<AddrRange> {
    if let Some((address, length)) = text.split_once('/') {
        let net = IpNet::new(parse_address(address.trim())?, length.trim().parse().ok()?).ok()?;
        return Some((net.network(), net.broadcast()));
    }
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    parse_bounds(first, last)
}

fn parse_bounds(first: &str, last: &str) -> Option<AddrRange> {
    let first = parse_address(first.trim())?;
    let last = parse_address(last.trim())?;
    (first.is_ipv4() == last.is_ipv4() && first <= last).then_some((first, last))
}

/// Unlike the standard library, accepts leading zeros in IPv4 addresses, which blocklists use.
fn parse_address(text: &str) -> Option<IpAddr> {
    if text.contains(':') {
        return text.parse::<Ipv6Addr>().ok().map(IpAddr::V6);
    }
    let mut parts = text.split('.').map(|part| {
        let is_number = (1..=3).contains(&part.len()) && part.bytes().all(|byte| byte.is_ascii_digit());
        is_number.then(|| part.parse::<u8>().ok()).flatten()
    });
    let octets = [parts.next()??, parts.next()??, parts.next()??, parts.next()??];
    parts.next().is_none().then(|| Ipv4Addr::from(octets).into())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn range(first: &str, last: &str) -> Option<BlocklistEntry> {
        Some(BlocklistEntry::Blocked((first.parse().unwrap(), last.parse().unwrap())))
    }

    #[test]
    fn names_the_network_of_an_address() {
        let entries = ["10.0.0.0/8", "10.1.0.0/16", "11.0.0.0/24", "::/0"];
        let networks: Networks = entries.iter().map(|net| net.parse::<IpNet>().unwrap()).collect();
        for (ip, network) in [("10.1.2.3", "10.0.0.0/8"), ("11.0.0.1", "11.0.0.0/24"), ("2001:db8::1", "::/0")] {
            assert_eq!(networks.network_of(ip.parse().unwrap()), network.parse().ok());
        }
        assert_eq!(networks.network_of("11.0.1.0".parse().unwrap()), None);
    }

    #[test]
    fn parses_common_blocklist_formats() {
        for (line, entry) in [
            ("203.0.113.0/24", range("203.0.113.0", "203.0.113.255")),
            ("203.0.113.7", range("203.0.113.7", "203.0.113.7")),
            ("2001:db8::/32", range("2001:db8::", "2001:db8:ffff:ffff:ffff:ffff:ffff:ffff")),
            ("2001:db8::1-2001:db8::9", range("2001:db8::1", "2001:db8::9")),
            ("Some: Company, Ltd.:203.0.113.1-203.0.113.9", range("203.0.113.1", "203.0.113.9")),
            ("203.000.113.001 - 203.000.113.009 , 000 , Some Company", range("203.0.113.1", "203.0.113.9")),
            ("203.000.113.001 - 203.000.113.009 , 200 , Friends", Some(BlocklistEntry::Allowed)),
            ("Example:2001:db8::-2001:db8::ffff", range("2001:db8::", "2001:db8::ffff")),
            ("Some: Company:2001:db8::1-2001:db8::9", range("2001:db8::1", "2001:db8::9")),
            ("Ace:2001:db8:0:0:0:0:0:1-2001:db8:0:0:0:0:0:9", range("2001:db8::1", "2001:db8::9")),
            ("Host #1; rack 2:203.0.113.1-203.0.113.9", range("203.0.113.1", "203.0.113.9")),
            ("198.51.100.1 and others:203.0.113.1-203.0.113.9", range("203.0.113.1", "203.0.113.9")),
            ("Someone:203.0.113.1-203.0.113.9 # noted", range("203.0.113.1", "203.0.113.9")),
            ("203.0.113.0/24 ; SBL1", range("203.0.113.0", "203.0.113.255")),
            ("2001:db8::/126 ; SBL2", range("2001:db8::", "2001:db8::3")),
            ("203.0.113.7 # see:198.51.100.1", range("203.0.113.7", "203.0.113.7")),
            ("203.0.113.7\t9", range("203.0.113.7", "203.0.113.7")),
            ("203.0.113.7,200", range("203.0.113.7", "203.0.113.7")),
            ("2001:db8::7 some host", range("2001:db8::7", "2001:db8::7")),
            ("203.0.113.0\t203.0.113.255\t24\t99\tName\tXX", range("203.0.113.0", "203.0.113.255")),
            ("203.000.113.001 , 203.000.113.009 , 100 , Some", range("203.0.113.1", "203.0.113.9")),
            ("203.000.113.001 , 203.000.113.009 , 200 , Some", Some(BlocklistEntry::Allowed)),
            ("203.0.113.1 - 203.0.113.9 some range", range("203.0.113.1", "203.0.113.9")),
            ("203.000.113.000/24", range("203.0.113.0", "203.0.113.255")),
            ("::ffff:203.0.113.0/120", range("203.0.113.0", "203.0.113.255")),
            ("2001:db8::9-2001:db8::1", None),
            ("Some:DE:2001:db8::-2001:db8::9", range("2001:db8::", "2001:db8::9")),
            ("deny 2001:db8::/126", range("2001:db8::", "2001:db8::3")),
            ("Someone:203.0.113.1-203.0.113.9 # was:198.51.100.1", range("203.0.113.1", "203.0.113.9")),
            ("203.0.113.1 - 203.0.113.9 , 200 # friends", Some(BlocklistEntry::Allowed)),
            ("Example:2001:db8::9-2001:db8::1", None),
            ("Year:2000:2001:db8::-2001:db8::9", None),
            ("203.0.113.0 255.255.255.0", None),
            ("0.0.0.0 203.0.113.7", None),
            ("192.0.2.1,203.0.113.7", None),
            ("2001:db8::/129", None),
            ("203.0.113.9 - 203.0.113.1 , 000 , Reversed", None),
            ("203.0.113.1 -203.0.113.", None),
            ("203.0.113.9-203.0.113.1", None),
            ("203.0.113.1-2001:db8::1", None),
            ("203.0.113.256", None),
            ("example.org", None),
            ("203.0.113.0/33", None),
        ] {
            assert_eq!(parse_blocklist_line(line.as_bytes()), entry, "{line}");
        }
    }

    #[test]
    fn converts_ranges_to_cidr() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "Someone:203.0.113.1-203.0.113.4\n2001:db8::/32\n").unwrap();
        let networks: Vec<String> =
            read_networks(file.path(), "the file").unwrap().iter().map(IpNet::to_string).collect();
        assert_eq!(networks, ["203.0.113.1/32", "203.0.113.2/31", "203.0.113.4/32", "2001:db8::/32"]);
    }

    #[test]
    fn skips_comments_and_reports_line_numbers() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), b"# ours\n\nSoci\xe9t\xe9:203.0.113.1-203.0.113.9\n0.0.0.0/32\n").unwrap();
        let networks = Networks::load(file.path()).unwrap();
        assert!(
            networks.contains("203.0.113.9".parse().unwrap()) && !networks.contains("203.0.113.10".parse().unwrap())
        );
        std::fs::write(file.path(), "203.0.113.1\nwhat\n").unwrap();
        let error = Networks::load(file.path()).unwrap_err().to_string();
        assert!(
            error.ends_with(":2: expected a network, an address or a range, or a comment that starts with #"),
            "{error}"
        );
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

        #[test]
        fn arbitrary_lines_never_panic(
            line in prop::collection::vec(any::<u8>(), 0..60), text in "[0-9a-f.:/, -]{0,40}",
        ) {
            parse_blocklist_line(&line);
            parse_blocklist_line(text.as_bytes());
        }
    }
}
