//! Client address resolution behind trusted proxies.

use std::net::IpAddr;

use hyper::header::{FORWARDED, HeaderMap, HeaderName};
use ipnet::IpNet;

use super::forwarded::{ProxyHeaderError, address, elements, parse_for};

/// Trusted proxies, and the way they pass on client addresses. The `ip` query parameter is never trusted, because it
/// would let a client direct peers at a victim.
#[derive(Clone, Debug)]
pub struct ProxyRules {
    pub trusted: Vec<IpNet>,
    /// The header with the client address: `forwarded` (RFC 7239), or an address list such as `x-forwarded-for`.
    pub header: HeaderName,
    /// Proxies start each connection with a PROXY protocol header, which takes precedence over `header`.
    pub proxy_protocol: bool,
}

impl ProxyRules {
    /// Whether `remote` is in a trusted proxy network.
    pub(crate) fn is_proxy(&self, remote: IpAddr) -> bool {
        let remote = remote.to_canonical();
        self.trusted.iter().any(|network| network.contains(&remote))
    }

    /// Bytes that this host must send first when it connects to its own address `own`: a PROXY header without a client
    /// if that address is trusted, otherwise nothing.
    pub fn preface(&self, own: IpAddr) -> &'static [u8] {
        if self.proxy_protocol && self.is_proxy(own) { b"PROXY UNKNOWN\r\n" } else { b"" }
    }

    /// Returns the canonical client address from a trusted proxy's request headers.
    ///
    /// The client is the rightmost address that is not a trusted proxy, because anything further left may be forged. If
    /// all are trusted, it is the leftmost. Empty elements are skipped (RFC 9110 §5.6.1).
    ///
    /// # Errors
    /// Fails if the header is missing, or if the search reaches an element without a valid address.
    pub fn client_ip(&self, headers: &HeaderMap) -> Result<IpAddr, ProxyHeaderError> {
        let mut client = Err(ProxyHeaderError::Missing);
        for line in headers.get_all(&self.header).iter().rev() {
            let found = if self.header == FORWARDED {
                self.rightmost_untrusted(elements(line.as_bytes()).into_iter().rev(), parse_for)?
            } else {
                self.rightmost_untrusted(line.as_bytes().rsplit(|byte| *byte == b','), address)?
            };
            match found {
                Some(address) if !self.is_proxy(address) => return Ok(address),
                Some(address) => client = Ok(address),
                None => {}
            }
        }
        client
    }

    /// Whether the headers name a hop before `client`, which is then itself a proxy, such as a CDN before nginx.
    pub(super) fn names_earlier_hop(&self, headers: &HeaderMap, client: IpAddr) -> bool {
        let Some(line) = headers.get(&self.header).map(|line| line.as_bytes()) else { return false };
        let first = if self.header == FORWARDED {
            elements(line).first().map(|element| parse_for(element.trim_ascii()))
        } else {
            line.split(|byte| *byte == b',').next().map(|element| address(element.trim_ascii()))
        };
        matches!(first, Some(Ok(hop)) if hop != client)
    }

    /// Returns the first untrusted address, or else the last address; `None` if there are no elements.
    fn rightmost_untrusted<'a>(
        &self,
        elements_rev: impl Iterator<Item = &'a [u8]>,
        parse: fn(&[u8]) -> Result<IpAddr, ProxyHeaderError>,
    ) -> Result<Option<IpAddr>, ProxyHeaderError> {
        let mut last = None;
        for element in elements_rev.map(<[u8]>::trim_ascii).filter(|element| !element.is_empty()) {
            let address = parse(element)?;
            last = Some(address);
            if !self.is_proxy(address) {
                break;
            }
        }
        Ok(last)
    }

    /// Formats `client` as a proxy would in `header`.
    pub fn value(header: &str, client: IpAddr) -> String {
        match client {
            IpAddr::V4(ip) if header.eq_ignore_ascii_case("forwarded") => format!("for={ip}"),
            IpAddr::V6(ip) if header.eq_ignore_ascii_case("forwarded") => format!("for=\"[{ip}]\""),
            ip => ip.to_string(),
        }
    }
}

#[cfg(test)]
mod tests {
    use hyper::header::HeaderValue;

    use super::*;

    fn rules(header: &'static str) -> ProxyRules {
        ProxyRules {
            trusted: vec!["10.0.0.0/8".parse().unwrap(), "fd00::/8".parse().unwrap()],
            header: HeaderName::from_static(header),
            proxy_protocol: false,
        }
    }

    fn found(header: &'static str, lines: &[&[u8]]) -> Result<IpAddr, ProxyHeaderError> {
        let mut headers = HeaderMap::new();
        for line in lines {
            headers.append(header, HeaderValue::from_bytes(line).unwrap());
        }
        rules(header).client_ip(&headers)
    }

    fn proxied(lines: &[&[u8]]) -> Result<IpAddr, ProxyHeaderError> {
        found("x-forwarded-for", lines)
    }

    fn forwarded(lines: &[&str]) -> Result<IpAddr, ProxyHeaderError> {
        found("forwarded", &lines.iter().map(|line| line.as_bytes()).collect::<Vec<_>>())
    }

    #[test]
    fn trap_09_picks_rightmost_untrusted_address() {
        let client = Ok("198.51.100.1".parse().unwrap());
        assert_eq!(proxied(&[b"198.51.100.1"]), client);
        assert_eq!(proxied(&[b"1.1.1.1, 198.51.100.1"]), client);
        assert_eq!(proxied(&[b"1.1.1.1,198.51.100.1:4711 , 10.1.2.3"]), client);
        assert_eq!(proxied(&[b"1.1.1.1", b"::ffff:198.51.100.1", b"[fd00::1]:80,10.0.0.1"]), client);
        assert_eq!(proxied(&[b"garbage, 198.51.100.1"]), client);
        assert_eq!(proxied(&[b"10.0.0.2, 10.0.0.1"]), Ok("10.0.0.2".parse().unwrap()));
        assert_eq!(proxied(&[b"[2001:db8::1]"]), Ok("2001:db8::1".parse().unwrap()));
    }

    #[test]
    fn trap_09_parses_all_address_forms() {
        for (line, client) in [
            ("198.51.100.1:5678", "198.51.100.1"),
            ("198.51.100.1,", "198.51.100.1"),
            (" , 198.51.100.1 , ,10.0.0.1,, ", "198.51.100.1"),
            ("[2001:db8::1]:443", "2001:db8::1"),
            ("2001:db8::1", "2001:db8::1"),
            ("fe80::1%eth0", "fe80::1"),
            ("[fe80::1%eth0]:443, fd00::1%25lo", "fe80::1"),
            ("[::ffff:198.51.100.1]", "198.51.100.1"),
        ] {
            assert_eq!(proxied(&[line.as_bytes()]), Ok(client.parse().unwrap()), "{line}");
        }
        assert_eq!(proxied(&[b"198.51.100.1", b"10.0.0.1", b""]), Ok("198.51.100.1".parse().unwrap()));
    }

    #[test]
    fn trap_09_rejects_missing_or_malformed_header() {
        for missing in [&[][..], &[&b""[..]], &[&b" , ,"[..]]] {
            assert_eq!(proxied(missing), Err(ProxyHeaderError::Missing));
        }
        for garbage in [
            &b"198.51.100.1, \xff"[..],
            b"1.2.3",
            b"[",
            b"[::1",
            b"::1]",
            b"[::1]443",
            b"198.51.100.1:",
            b"198.51.100.1:65536",
            b"198.51.100.1%eth0",
            b"fe80::1%",
            b"unix:",
            b"198.51.100.1, x, 10.0.0.1",
        ] {
            assert_eq!(proxied(&[garbage]), Err(ProxyHeaderError::Malformed), "{}", garbage.escape_ascii());
        }
        assert_eq!(proxied(&[b"198.51.100.1, unknown"]), Err(ProxyHeaderError::Hidden));
    }

    #[test]
    fn trap_09_picks_rightmost_untrusted_forwarded_element() {
        for (lines, client) in [
            (&["for=198.51.100.1"][..], "198.51.100.1"),
            (&["For=\"198.51.100.1:4711\";proto=https;by=10.0.0.1"], "198.51.100.1"),
            (&["by=_me; FOR=\"[2001:db8::1]:_port\" ;host=\"a;b,for=1.1.1.1\""], "2001:db8::1"),
            (&["for=\"[2001:db8:\\:1]\""], "2001:db8::1"),
            (&["for=1.1.1.1, for=198.51.100.1;proto=http,for=10.1.2.3,"], "198.51.100.1"),
            (&["for=1.1.1.1", "for=198.51.100.1", "for=\"[fd00::1]\", for=10.0.0.1"], "198.51.100.1"),
            (&["garbage, for=unknown, for=198.51.100.1"], "198.51.100.1"),
            (&["for=10.0.0.2, for=10.0.0.1"], "10.0.0.2"),
        ] {
            assert_eq!(forwarded(lines), Ok(client.parse().unwrap()), "{lines:?}");
        }
    }

    #[test]
    fn trap_09_stops_at_element_without_address() {
        for (line, error) in [
            ("", ProxyHeaderError::Missing),
            ("for=1.1.1.1, proto=https", ProxyHeaderError::Missing),
            ("for=1.1.1.1, for=unknown", ProxyHeaderError::Hidden),
            ("for=1.1.1.1, for=\"_gateway:80\"", ProxyHeaderError::Hidden),
            ("for=1.1.1.1, for=_gateway, for=10.0.0.1", ProxyHeaderError::Hidden),
            ("for=1.1.1.1, 198.51.100.1", ProxyHeaderError::Malformed),
            ("for=1.1.1.1, for=", ProxyHeaderError::Malformed),
            ("for=1.1.1.1, for=198.51.100.1;for=198.51.100.2", ProxyHeaderError::Malformed),
            ("for=1.1.1.1, for=\"198.51.100.1\"x", ProxyHeaderError::Malformed),
            // A client's unterminated quote must not hide the element that the proxy appends.
            ("for=1.1.1.1;x=\", for=198.51.100.1", ProxyHeaderError::Malformed),
            ("for=1.1.1.1;x=\", for=\"198.51.100.1\"", ProxyHeaderError::Malformed),
            ("for=1.1.1.1;x=\"\\, for=\"198.51.100.1\";host=\"a\"", ProxyHeaderError::Malformed),
        ] {
            assert_eq!(forwarded(&[line]), Err(error), "{line}");
        }
    }

    #[test]
    fn header_value_round_trips() {
        for (header, client) in
            [("forwarded", "2001:db8::1"), ("forwarded", "198.51.100.1"), ("x-forwarded-for", "2001:db8::1")]
        {
            let client = client.parse().unwrap();
            assert_eq!(found(header, &[ProxyRules::value(header, client).as_bytes()]), Ok(client));
        }
    }

    #[test]
    fn mapped_proxy_address_matches_ipv4_network() {
        assert!(rules("forwarded").is_proxy("::ffff:10.9.8.7".parse().unwrap()));
        assert!(!rules("forwarded").is_proxy("11.0.0.1".parse().unwrap()));
    }
}
