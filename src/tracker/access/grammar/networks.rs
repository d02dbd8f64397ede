//! Addresses, networks and ranges, in plain lists, in tables, and in the text formats of PeerGuardian and eMule.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::{IpNet, IpSubnets, Ipv4Subnets, Ipv6Subnets};
use tidings_api::AclName;

use super::{Grammar, Remark, Severity, is_delimiter, is_padding, is_separator, skip_separators, split_word};

const EXPECTED: &str = "expected a network, an address or a range";
const BROKEN: Remark = Remark::new(Severity::Ambiguous, "the network or range is incomplete, reversed or mistyped");
const AMONG_NAMES: Remark =
    Remark::new(Severity::Ambiguous, "another address stands among the names; give it its own line, or put it after #");
const PAIR: Remark =
    Remark::new(Severity::Ambiguous, "a range or two addresses; write FIRST-LAST, or give each its own line");
const LEVEL: Remark = Remark::new(
    Severity::Ambiguous,
    "the number may be an access level that allows the range; remove it, or the whole line",
);
const CUT_OFF: Remark =
    Remark::new(Severity::Ambiguous, "the prefix is far shorter than its address, as if it were cut off");
const ALLOWED: Remark = Remark::new(Severity::Warning, "not blocked, because its access level is 128 or more");
const NETMASK: Remark = Remark::new(Severity::Warning, "a netmask alone blocks nobody; write ADDRESS/MASK");
const TOO_MANY: Remark = Remark::new(Severity::Invalid, "the line exceeds the limit of 2,000,000 networks");
const WIDE: Remark = Remark::new(Severity::Warning, "this blocks a large part of the Internet");

/// What people write before a prefix length.
const SLASHES: [char; 5] = ['/', '\\', '⁄', '∕', '／'];
const BRACKETS: [char; 6] = ['(', ')', '[', ']', '{', '}'];

/// The length of the longest address: IPv6 that ends in IPv4.
const MAX_ADDRESS_BYTES: usize = 45;

/// The grammar of the lists of networks.
#[derive(Default)]
pub struct NetworkGrammar {
    numbers: Numbers,
    /// Those of the current line.
    items: Vec<Item>,
}

/// What earlier lines have shown about the number that follows an entry.
#[derive(Clone, Copy, Default, PartialEq)]
enum Numbers {
    #[default]
    Unknown,
    /// eMule's access levels, of which 0 to 127 block a range.
    Levels,
    /// Scores or AS numbers.
    Other,
}

#[derive(Clone, Copy)]
enum Item {
    Address(IpAddr),
    /// With its host bits.
    Network(IpNet),
    /// The bounds are in order, and of one family.
    Range(IpAddr, IpAddr),
    /// An address that begins none of these.
    Broken(IpAddr),
}

impl Grammar for NetworkGrammar {
    type Entry = IpNet;

    fn parse(&mut self, line: &str, entries: &mut Vec<IpNet>) -> Result<(), Remark> {
        // Commands send networks in this form, and many lists have no other.
        if let Ok(net) = line.parse::<IpNet>()
            && net.addr().to_canonical() == net.addr()
            && !is_wide(&net)
        {
            entries.push(net.trunc());
            return Ok(());
        }
        self.items.clear();
        let result = self.read(line);
        let start = entries.len();
        let limit = AclName::BlockedNetworks.limit();
        entries.extend(self.items.iter().flat_map(|item| item.subnets()).take(limit + 1));
        if entries.len() - start > limit {
            return Err(TOO_MANY);
        }
        if self.items.iter().any(|item| matches!(item, Item::Network(net) if is_wide(net) && *net != net.trunc())) {
            return Err(CUT_OFF);
        }
        result?;
        if self.items.iter().any(|item| matches!(item, Item::Address(address) if is_netmask(*address))) {
            return Err(NETMASK);
        }
        if entries[start..].iter().any(|net| is_wide(net) && is_unicast(net)) { Err(WIDE) } else { Ok(()) }
    }
}

impl NetworkGrammar {
    /// Chooses between columns and PeerGuardian's `name:first-last`, whose name may have any text.
    fn read(&mut self, line: &str) -> Result<(), Remark> {
        let text = skip_separators(line.split('#').next().unwrap_or_default());
        let (head, tail) = text.split_once(';').unwrap_or((text, ""));
        let mut columns = None;
        let named = if split_item(text).is_none_or(|(item, _)| item.starts_with_name()) {
            split_named(head).zip(Some(tail)).or_else(|| split_named(line).zip(Some("")))
        } else {
            match columns.insert(self.read_columns(text)).clone() {
                Err(Remark(Severity::Ambiguous, _)) => split_named(head).zip(Some(tail)),
                result => return result,
            }
        };
        let Some(((name, item), tail)) = named else { return columns.unwrap_or_else(|| self.read_columns(text)) };
        let is_range_at = |(at, _)| matches!(split_item(&name[at + 1..]), Some((Item::Range(..), _)));
        let name_has_entry = match item {
            Item::Range(..) if name.trim_end_matches(is_padding).ends_with(':') => {
                name.match_indices(':').any(is_range_at)
            }
            _ => has_other(name, Some(item)),
        };
        if name_has_entry || has_other(tail, Some(item)) {
            let result = columns.unwrap_or_else(|| self.read_columns(text));
            self.items.push(item);
            return result.or(Err(AMONG_NAMES));
        }
        self.items.clear();
        self.items.push(item);
        self.check_size([name, tail])
    }

    fn read_columns(&mut self, text: &str) -> Result<(), Remark> {
        let mut rest = text;
        let mut tail = "";
        // Where the entries begin.
        let mut start = 0;
        loop {
            if let Some((item, after)) = split_item(rest) {
                match (self.items.last_mut(), item) {
                    (Some(last @ &mut Item::Address(first)), Item::Address(end)) if is_whole_block(first, end) => {
                        *last = Item::Range(first, end);
                    }
                    (Some(last @ &mut Item::Address(first)), Item::Address(mask)) if is_netmask(mask) => {
                        *last = IpNet::with_netmask(first, mask).map_or(Item::Broken(first), Item::Network);
                    }
                    _ => self.items.push(item),
                }
                if matches!(self.items.last(), Some(Item::Broken(_))) {
                    return Err(BROKEN);
                }
                tail = after;
                rest = skip_separators(after);
            } else if !self.items.is_empty() {
                self.read_tail(text, tail)?;
                return self.check_size([&text[..start], tail]);
            } else {
                let (column, after) = rest.split_once(is_delimiter).unwrap_or((rest, ""));
                rest = skip_separators(after);
                start = text.len() - rest.len();
                match has_other(column, None) {
                    true => return Err(Remark::new(Severity::Invalid, EXPECTED)),
                    false if rest.is_empty() => return Err(Remark::new(Severity::NoEntry, EXPECTED)),
                    false => {}
                }
            }
        }
    }

    /// Accounts for what follows the entries of `text`.
    fn read_tail(&mut self, text: &str, tail: &str) -> Result<(), Remark> {
        let (word, _) = split_word(skip_separators(tail).trim_start_matches('/'));
        let word = if let [Item::Address(_)] = self.items[..] { word.trim_matches(BRACKETS) } else { word };
        let number: Option<u64> = word.parse().ok();
        if let [Item::Address(first), Item::Address(last)] = self.items[..] {
            let is_level = number.is_some_and(|it| it <= 255) && tail.trim_start_matches(' ').starts_with(is_delimiter);
            // DShield's list has the prefix length after the bounds.
            let is_length =
                number.and_then(|length| network_at(first, length)).is_some_and(|net| net.broadcast() == last);
            self.items = vec![Item::range(first, last).filter(|_| is_level || is_length).ok_or(PAIR)?];
        }
        match (&self.items[..], number) {
            ([Item::Range(..)], Some(level @ ..=255)) => {
                let is_emule = text.contains(" , ") || word.len() == 3 && word.starts_with('0') || text.contains(".00");
                if is_emule {
                    self.numbers = Numbers::Levels;
                }
                if level >= 128 && self.numbers != Numbers::Other {
                    self.items.clear();
                    return Err(if self.numbers == Numbers::Levels { ALLOWED } else { LEVEL });
                }
                // eMule's lines end with a name of any text.
                if self.numbers == Numbers::Levels {
                    return Ok(());
                }
            }
            ([Item::Range(..)], Some(_)) => self.numbers = Numbers::Other,
            (&[Item::Address(address)], Some(number)) if self.numbers != Numbers::Other => {
                if let Some(net) = network_of_size(address, number) {
                    return Err(meant_network(net));
                }
                if !(8..=u64::from(IpNet::from(address).prefix_len())).contains(&number) {
                    self.numbers = Numbers::Other;
                }
            }
            _ => {}
        }
        if has_other(tail, self.items.first().copied()) { Err(AMONG_NAMES) } else { Ok(()) }
    }

    /// Checks that the `names` around a single address do not say how large a network it begins.
    fn check_size(&self, names: [&str; 2]) -> Result<(), Remark> {
        let Some(&Item::Address(address)) = self.items.last() else { return Ok(()) };
        // Feeds have scores and dates beside their hosts, so a bare number counts only beside an unlikely host.
        let begins_block = network_at(address, u64::from(IpNet::from(address).prefix_len()) - 8).is_some();
        for word in names.into_iter().flat_map(|names| names.split(|it| is_separator(it) || "([{<=".contains(it))) {
            let digits = word.trim_matches(|it: char| !it.is_ascii_alphanumeric());
            let Ok(number) = digits.parse::<u64>() else { continue };
            let meant = if word.starts_with(SLASHES) {
                let net = number.try_into().ok().and_then(|length| IpNet::new(address, length).ok());
                net.filter(|net| *net != IpNet::from(address))
            } else if begins_block && self.numbers != Numbers::Other {
                // 255 may be what is left of the last address, as in "192.0.2.0 through 255".
                network_of_size(address, if number == 255 { 256 } else { number })
            } else {
                None
            };
            if let Some(net) = meant {
                return Err(meant_network(net));
            }
        }
        Ok(())
    }
}

impl Item {
    fn range(first: IpAddr, last: IpAddr) -> Option<Self> {
        let leaves_mapped = first.to_canonical().is_ipv4() && last.to_canonical().is_ipv6();
        (first.is_ipv4() == last.is_ipv4() && first <= last && !leaves_mapped).then_some(Self::Range(first, last))
    }

    /// Whether this is a range of IPv6 whose first group is more likely a name, such as `Bad`.
    fn starts_with_name(self) -> bool {
        matches!(self, Self::Range(IpAddr::V6(first), IpAddr::V6(last)) if first.segments()[0] < last.segments()[0].min(0x2000))
    }

    fn bounds(self) -> (IpAddr, IpAddr) {
        match self {
            Self::Address(address) | Self::Broken(address) => (address, address),
            Self::Network(net) => (net.network(), net.broadcast()),
            Self::Range(first, last) => (first, last),
        }
    }

    fn subnets(self) -> IpSubnets {
        let (first, last) = self.bounds();
        let mapped = |ip: IpAddr| match ip {
            IpAddr::V4(ip) => ip.to_ipv6_mapped(),
            IpAddr::V6(ip) => ip,
        };
        // Client addresses are canonical, so IPv4-mapped ones would never match.
        match (first.to_canonical(), last.to_canonical()) {
            (IpAddr::V4(first), IpAddr::V4(last)) => Ipv4Subnets::new(first, last, 0).into(),
            _ => Ipv6Subnets::new(mapped(first), mapped(last), 0).into(),
        }
    }
}

/// Whether a network is larger than any that a registry has given to one holder.
fn is_wide(net: &IpNet) -> bool {
    net.prefix_len() < if net.addr().is_ipv4() { 8 } else { 19 }
}

/// Whether clients can be in a network. Lists of bogons rightly have wide ones in which they cannot.
fn is_unicast(net: &IpNet) -> bool {
    match net {
        IpNet::V4(net) => net.network().octets()[0] < 224,
        IpNet::V6(net) => net.network().segments()[0] < 0x4000 && net.broadcast().segments()[0] >= 0x2000,
    }
}

/// Returns the network with this prefix length, if it begins at `address`.
fn network_at(address: IpAddr, length: u64) -> Option<IpNet> {
    IpNet::new(address, length.try_into().ok()?).ok().filter(|net| net.network() == address)
}

/// Returns the network that begins at `address`, if `number` may be its prefix length or its number of addresses.
fn network_of_size(address: IpAddr, number: u64) -> Option<IpNet> {
    let host = IpNet::from(address);
    if number >= 256 && number.is_multiple_of(256) {
        let length = u64::from(host.prefix_len()).saturating_sub(number.ilog2().into());
        return network_at(address, 24).map(|block| network_at(address, length).unwrap_or(block));
    }
    network_at(address, number).filter(|net| *net != host)
}

fn meant_network(net: IpNet) -> Remark {
    let cause = format!("the number may be the size of a network; write {}, or put the number after #", net.trunc());
    Remark(Severity::Ambiguous, cause.into())
}

/// Whether an address is reserved (RFC 1112 §4), and written only as a netmask. The broadcast address is also a bound.
fn is_netmask(address: IpAddr) -> bool {
    matches!(address, IpAddr::V4(mask) if mask.octets()[0] == 255 && !mask.is_broadcast())
}

/// Whether two addresses are the first and last of blocks, which nobody lists as hosts. A netmask is not meant as a bound.
fn is_whole_block(first: IpAddr, last: IpAddr) -> bool {
    match (first, last) {
        (IpAddr::V4(first), IpAddr::V4(last)) => {
            first < last && first.octets()[3] == 0 && last.octets()[3] == 255 && !last.is_broadcast()
        }
        (IpAddr::V6(first), IpAddr::V6(last)) => {
            first < last && first.segments()[7] == 0 && last.segments()[7] == 0xffff
        }
        _ => false,
    }
}

/// Splits off the entry at the start of `text`.
fn split_item(text: &str) -> Option<(Item, &str)> {
    let (first, rest) = split_address(text)?;
    let next = rest.trim_start_matches(is_padding);
    let dash = next.strip_prefix(['-', '‐', '‑', '‒', '–', '—', '−']).or_else(|| next.strip_prefix("to "));
    let read = if let Some(length) = next.strip_prefix('/').filter(|length| !length.starts_with('/')) {
        let length = length.trim_start();
        let (digits, rest) = length.split_at(length.bytes().take_while(u8::is_ascii_digit).count());
        match split_address(length) {
            Some((mask, rest)) => IpNet::with_netmask(first, mask).ok().map(Item::Network).zip(Some(rest)),
            None => {
                digits.parse().ok().and_then(|length| IpNet::new(first, length).ok()).map(Item::Network).zip(Some(rest))
            }
        }
    } else if let Some(last) = dash.map(|last| last.trim_start_matches(is_padding)) {
        match split_address(last) {
            Some((last, rest)) => Item::range(first, last).zip(Some(rest)),
            None => last.starts_with(char::is_alphabetic).then_some((Item::Address(first), rest)),
        }
    } else {
        Some((Item::Address(first), rest))
    };
    let is_whole = |(_, rest): &(Item, &str)| rest.is_empty() || rest.starts_with(is_separator);
    Some(read.filter(is_whole).unwrap_or((Item::Broken(first), rest)))
}

/// Unlike the standard library, accepts leading zeros in IPv4 addresses, which blocklists use.
fn split_address(text: &str) -> Option<(IpAddr, &str)> {
    let is_part = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b':');
    let (word, rest) = text.split_at(text.bytes().take(MAX_ADDRESS_BYTES + 1).take_while(is_part).count());
    if word.contains(':') {
        return Some((word.parse::<Ipv6Addr>().ok()?.into(), rest));
    }
    let mut parts = word.split('.').map(|part| part.parse::<u8>().ok().filter(|_| part.len() <= 3));
    let octets = [parts.next()??, parts.next()??, parts.next()??, parts.next()??];
    parts.next().is_none().then(|| (Ipv4Addr::from(octets).into(), rest))
}

/// Splits `name:first-last` or `name:address`.
///
/// Names and IPv6 addresses both contain colons and hexadecimal digits, and a wrong split would block a huge range. So
/// an IPv6 entry starts at the first group that can begin a unicast address, and both bounds must share that group.
fn split_named(text: &str) -> Option<(&str, Item)> {
    let split_at = |at: usize| match split_item(text[at..].trim_start_matches(is_padding))? {
        (Item::Broken(_), _) => None,
        (item, rest) => rest.chars().all(is_padding).then_some((&text[..at], item)),
    };
    if let Some(named) = split_at(text.rfind(':')? + 1) {
        return Some(named);
    }
    let is_start = |at: &usize| {
        let group = text.get(*at..at + 5).and_then(|group| u16::from_str_radix(group.strip_suffix(':')?, 16).ok());
        matches!(group, Some(0x2000..=0x3fff | 0xfc00..))
    };
    let starts = text.match_indices(|it| it == ':' || is_separator(it)).map(|(at, mark)| at + mark.len());
    split_at([0].into_iter().chain(starts).find(is_start)?).filter(|(_, item)| match item {
        Item::Range(IpAddr::V6(first), IpAddr::V6(last)) => first.segments()[0] == last.segments()[0],
        _ => true,
    })
}

/// Whether `names` has an entry beyond `own`, or something that would be one but for a mistake.
fn has_other(names: &str, own: Option<Item>) -> bool {
    if names.is_empty() {
        return false;
    }
    let is_own = |(first, last)| own.map(Item::bounds).is_some_and(|own| own.0 <= first && last <= own.1);
    let starts =
        names.match_indices(|it: char| !it.is_ascii_alphanumeric() && it != '.').map(|(at, mark)| at + mark.len());
    [0].into_iter().chain(starts).any(|at| match split_item(&names[at..]) {
        Some((item, _)) => !is_own(item.bounds()) && !item.bounds().1.is_unspecified(),
        None => {
            let word =
                names[at..].split(|it: char| !it.is_ascii_alphanumeric() && it != '.').next().unwrap_or_default();
            word.matches('.').count() >= 3 && !word.contains(char::is_alphabetic) && word.starts_with(char::is_numeric)
        }
    })
}
