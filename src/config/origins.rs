//! The web pages that may open WebSockets, by their origins (RFC 6454).

use std::net::Ipv6Addr;

/// The setting `announce.webtorrent_origins`.
#[derive(Clone, Debug)]
pub struct AllowedOrigins(Vec<String>);

impl AllowedOrigins {
    /// `patterns` must be validated settings.
    pub fn new(patterns: &[String]) -> Self {
        Self(patterns.iter().map(|pattern| pattern.to_ascii_lowercase()).collect())
    }

    /// Whether the value of an `Origin` header is allowed. An empty list allows all.
    pub fn allows(&self, origin: &[u8]) -> bool {
        let origin = origin.to_ascii_lowercase();
        self.0.is_empty() || self.0.iter().any(|pattern| matches(pattern, &origin))
    }
}

fn matches(pattern: &str, origin: &[u8]) -> bool {
    let Some((scheme, parent)) = pattern.split_once('*') else { return origin == pattern.as_bytes() };
    let subdomain = origin.strip_prefix(scheme.as_bytes()).and_then(|rest| rest.strip_suffix(parent.as_bytes()));
    subdomain.is_some_and(is_host_name)
}

/// Whether a browser could send an origin that `pattern` matches.
pub(super) fn is_valid(pattern: &str) -> bool {
    let pattern = pattern.to_ascii_lowercase();
    // Sent by local files and sandboxed frames.
    if pattern == "null" {
        return true;
    }
    let Some((scheme, authority)) = pattern.split_once("://") else { return false };
    let (host, port) = match authority.rsplit_once(':') {
        Some((host, port)) if !authority.ends_with(']') => (host, Some(port)),
        _ => (authority, None),
    };
    let is_valid_host = match host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        Some(address) => address.parse::<Ipv6Addr>().is_ok(),
        None => is_host_name(host.strip_prefix("*.").unwrap_or(host).as_bytes()),
    };
    let is_valid_port = match (scheme, port) {
        // The tracker's own URL, rather than that of a page.
        ("ws" | "wss", _) => false,
        // Browsers omit the default port.
        ("http", Some("80")) | ("https", Some("443")) => false,
        (_, Some(port)) => port.parse::<u16>().is_ok_and(|number| number.to_string() == port),
        (_, None) => true,
    };
    is_host_name(scheme.as_bytes()) && is_valid_host && is_valid_port
}

fn is_host_name(name: &[u8]) -> bool {
    let is_label =
        |label: &[u8]| !label.is_empty() && label.iter().all(|c| c.is_ascii_alphanumeric() || b"-_".contains(c));
    name.split(|c| *c == b'.').all(is_label)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origin_must_match_in_scheme_host_and_port() {
        let origins = AllowedOrigins::new(&["https://Example.org".into(), "https://*.example.net".into()]);
        for origin in ["https://example.org", "HTTPS://EXAMPLE.ORG", "https://a.example.net", "https://a.b.example.net"]
        {
            assert!(origins.allows(origin.as_bytes()), "{origin}");
        }
        let others = [
            "http://example.org",
            "https://example.org:8443",
            "https://www.example.org",
            "https://example.org.example.com",
            "https://example.net",
            "https://.example.net",
            "https://anexample.net",
            "https://example.com/.example.net",
            "null",
            "",
        ];
        for origin in others {
            assert!(!origins.allows(origin.as_bytes()), "{origin}");
            assert!(AllowedOrigins::new(&[]).allows(origin.as_bytes()), "{origin}");
        }
    }

    #[test]
    fn pattern_that_can_never_match_is_invalid() {
        let valid = ["http://localhost:8080", "https://*.example.org", "http://[::1]", "moz-extension://a1", "null"];
        for pattern in valid {
            assert!(is_valid(pattern), "{pattern}");
        }
        let invalid = [
            "example.org",
            "*",
            "https://*",
            "https://example.org/",
            "https://example.org:443",
            "https://example.org:",
            "https://example.org:*",
            "https://www.*.org",
            "https://bücher.example",
            "wss://example.org",
        ];
        for pattern in invalid {
            assert!(!is_valid(pattern), "{pattern}");
        }
    }
}
