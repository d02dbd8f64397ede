//! Which client sent a request: the connection's peer, or the one that a trusted proxy names.

use std::net::IpAddr;

use hyper::header::{FORWARDED, HeaderMap, HeaderName};
use ipnet::IpNet;

use super::forwarded::{ProxyHeaderError, address, elements, for_of};

/// Which proxies are believed, and where they name their clients. What a client itself claims in `&ip=` never counts:
/// it could name a victim.
#[derive(Clone, Debug)]
pub struct ProxyRules {
    /// The networks of the proxies whose `header` is believed.
    pub trusted: Vec<IpNet>,
    /// The header in which they name the client: `forwarded` (RFC 7239), or one like `x-forwarded-for`, which is a list of
    /// addresses.
    pub header: HeaderName,
    /// Whether they begin each connection with a header of the PROXY protocol, which names the client instead.
    pub proxy_protocol: bool,
}

impl ProxyRules {
    /// Whether `peer` is a trusted proxy. The answer holds for all of a connection.
    pub fn is_proxy(&self, peer: IpAddr) -> bool {
        let peer = peer.to_canonical();
        self.trusted.iter().any(|network| network.contains(&peer))
    }

    /// What this host has to begin a connection to its address `own` with. Where it counts as a trusted proxy, that is a header
    /// of the PROXY protocol, which names no client here.
    pub fn preface(&self, own: IpAddr) -> &'static [u8] {
        if self.proxy_protocol && self.is_proxy(own) { b"PROXY UNKNOWN\r\n" } else { b"" }
    }

    /// The canonical address of the client that a trusted proxy names in `headers`: the right-most that is not a trusted proxy
    /// itself, as anything further left may be forged. An element without an address on the way there is an error, for the same
    /// reason. If all are trusted proxies, the left-most of them is the client. Empty elements do not count (RFC 9110 §5.6.1).
    ///
    /// # Errors
    /// See [`ProxyHeaderError`].
    pub fn proxied(&self, headers: &HeaderMap) -> Result<IpAddr, ProxyHeaderError> {
        let mut client = Err(ProxyHeaderError::Missing);
        for line in headers.get_all(&self.header).iter().rev() {
            let found = if self.header == FORWARDED {
                self.right_most(elements(line.as_bytes()).into_iter().rev(), for_of)?
            } else {
                self.right_most(line.as_bytes().rsplit(|byte| *byte == b','), address)?
            };
            match found {
                Some(address) if !self.is_proxy(address) => return Ok(address),
                Some(address) => client = Ok(address),
                None => {}
            }
        }
        client
    }

    /// The first address that is not a trusted proxy's, or else the last; `None` if there is none at all.
    fn right_most<'a>(
        &self,
        from_the_right: impl Iterator<Item = &'a [u8]>,
        address_of: fn(&[u8]) -> Result<IpAddr, ProxyHeaderError>,
    ) -> Result<Option<IpAddr>, ProxyHeaderError> {
        let mut last = None;
        for element in from_the_right.map(<[u8]>::trim_ascii).filter(|element| !element.is_empty()) {
            let address = address_of(element)?;
            last = Some(address);
            if !self.is_proxy(address) {
                break;
            }
        }
        Ok(last)
    }

    /// The value by which a proxy would name this client in `header`.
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
        rules(header).proxied(&headers)
    }

    fn proxied(lines: &[&[u8]]) -> Result<IpAddr, ProxyHeaderError> {
        found("x-forwarded-for", lines)
    }

    fn forwarded(lines: &[&str]) -> Result<IpAddr, ProxyHeaderError> {
        found("forwarded", &lines.iter().map(|line| line.as_bytes()).collect::<Vec<_>>())
    }

    #[test]
    fn trap_09_the_right_most_foreign_address_is_the_client() {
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
    fn trap_09_addresses_in_every_form_that_proxies_write() {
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
    fn trap_09_a_missing_or_garbled_header_is_an_error() {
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
            assert_eq!(proxied(&[garbage]), Err(ProxyHeaderError::Garbled), "{}", garbage.escape_ascii());
        }
        assert_eq!(proxied(&[b"198.51.100.1, unknown"]), Err(ProxyHeaderError::Hidden));
    }

    #[test]
    fn trap_09_forwarded_names_the_right_most_foreign_client() {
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
    fn trap_09_nothing_left_of_an_element_without_an_address_is_believed() {
        for (line, error) in [
            ("", ProxyHeaderError::Missing),
            ("for=1.1.1.1, proto=https", ProxyHeaderError::Missing),
            ("for=1.1.1.1, for=unknown", ProxyHeaderError::Hidden),
            ("for=1.1.1.1, for=\"_gateway:80\"", ProxyHeaderError::Hidden),
            ("for=1.1.1.1, for=_gateway, for=10.0.0.1", ProxyHeaderError::Hidden),
            ("for=1.1.1.1, 198.51.100.1", ProxyHeaderError::Garbled),
            ("for=1.1.1.1, for=", ProxyHeaderError::Garbled),
            ("for=1.1.1.1, for=198.51.100.1;for=198.51.100.2", ProxyHeaderError::Garbled),
            ("for=1.1.1.1, for=\"198.51.100.1\"x", ProxyHeaderError::Garbled),
            // A quote that the client has opened must not swallow what the proxy appends.
            ("for=1.1.1.1;x=\", for=198.51.100.1", ProxyHeaderError::Garbled),
            ("for=1.1.1.1;x=\", for=\"198.51.100.1\"", ProxyHeaderError::Garbled),
            ("for=1.1.1.1;x=\"\\, for=\"198.51.100.1\";host=\"a\"", ProxyHeaderError::Garbled),
        ] {
            assert_eq!(forwarded(&[line]), Err(error), "{line}");
        }
    }

    #[test]
    fn the_value_for_a_client_is_understood() {
        for (header, client) in
            [("forwarded", "2001:db8::1"), ("forwarded", "198.51.100.1"), ("x-forwarded-for", "2001:db8::1")]
        {
            let client = client.parse().unwrap();
            assert_eq!(found(header, &[ProxyRules::value(header, client).as_bytes()]), Ok(client));
        }
    }

    #[test]
    fn a_mapped_peer_is_matched_by_its_ipv4_address() {
        assert!(rules("forwarded").is_proxy("::ffff:10.9.8.7".parse().unwrap()));
        assert!(!rules("forwarded").is_proxy("11.0.0.1".parse().unwrap()));
    }
}
