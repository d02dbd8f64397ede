//! Parsers for the `Forwarded` (RFC 7239) and `X-Forwarded-For` headers.

use std::net::IpAddr;

use tidings_protocol::TrackerMessage;

use crate::access::Refusal;

/// A trusted proxy's request has no usable client address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", Refusal::from(*self))]
pub enum ProxyHeaderError {
    /// The header is absent or empty, or an element has no `for` parameter.
    Missing,
    /// The client is `unknown` or obfuscated (RFC 7239 §6).
    Hidden,
    Malformed,
}

impl From<ProxyHeaderError> for Refusal {
    fn from(error: ProxyHeaderError) -> Self {
        Self::BadProxy(match error {
            ProxyHeaderError::Missing => TrackerMessage::ProxyOmitsAddress,
            ProxyHeaderError::Hidden => TrackerMessage::ProxyHidesAddress,
            ProxyHeaderError::Malformed => TrackerMessage::ProxyGarblesAddress,
        })
    }
}

/// Splits a `Forwarded` line at unquoted commas. An unterminated quote makes the rest of the line one invalid element,
/// so a client cannot use one to hide the elements that proxies append.
pub(super) fn elements(line: &[u8]) -> Vec<&[u8]> {
    split(line, b',').collect()
}

/// Parses the case-insensitive `for` parameter of a `Forwarded` element. Other parameters are ignored.
pub(super) fn parse_for(element: &[u8]) -> Result<IpAddr, ProxyHeaderError> {
    let mut node = None;
    for pair in split(element, b';').map(<[u8]>::trim_ascii).filter(|pair| !pair.is_empty()) {
        let equals = pair.iter().position(|byte| *byte == b'=').ok_or(ProxyHeaderError::Malformed)?;
        let value = unquoted(&pair[equals + 1..]).ok_or(ProxyHeaderError::Malformed)?;
        if pair[..equals].eq_ignore_ascii_case(b"for") && node.replace(value).is_some() {
            return Err(ProxyHeaderError::Malformed);
        }
    }
    address(&node.ok_or(ProxyHeaderError::Missing)?)
}

/// Parses an IP address with optional brackets, zone and port.
pub(super) fn address(text: &[u8]) -> Result<IpAddr, ProxyHeaderError> {
    let text = std::str::from_utf8(text).map_err(|_| ProxyHeaderError::Malformed)?.trim();
    let parts = match text.strip_prefix('[') {
        Some(rest) => rest.split_once(']').and_then(|(host, port)| match port {
            "" => Some((host, None)),
            port => Some((host, Some(port.strip_prefix(':')?))),
        }),
        None => match text.split_once(':') {
            Some((host, port)) if !port.contains(':') => Some((host, Some(port))),
            _ => Some((text, None)),
        },
    };
    let (host, port) = parts.ok_or(ProxyHeaderError::Malformed)?;
    // Ports may be obfuscated too (RFC 7239 §6).
    if port.is_some_and(|port| !port.starts_with('_') && port.parse::<u16>().is_err()) {
        return Err(ProxyHeaderError::Malformed);
    }
    if host.starts_with('_') || host.eq_ignore_ascii_case("unknown") {
        return Err(ProxyHeaderError::Hidden);
    }
    // A zone is meaningful only on the proxy's host (RFC 4007 §11).
    let (ip, zone) = host.split_once('%').map_or((host, None), |(ip, zone)| (ip, Some(zone)));
    match ip.parse::<IpAddr>() {
        Ok(ip) if zone.is_none_or(|zone| ip.is_ipv6() && !zone.is_empty()) => Ok(ip.to_canonical()),
        _ => Err(ProxyHeaderError::Malformed),
    }
}

/// Splits `text` at unquoted separators.
fn split(text: &[u8], separator: u8) -> impl Iterator<Item = &[u8]> {
    let mut quoted = false;
    let mut escaped = false;
    text.split(move |&byte| {
        match byte {
            _ if escaped => escaped = false,
            b'\\' if quoted => escaped = true,
            b'"' => quoted = !quoted,
            byte => return byte == separator && !quoted,
        }
        false
    })
}

/// Unescapes a quoted string, or copies a token. Returns `None` if the quotes are unbalanced.
fn unquoted(value: &[u8]) -> Option<Vec<u8>> {
    let Some(rest) = value.strip_prefix(b"\"") else { return (!value.contains(&b'"')).then(|| value.to_vec()) };
    let mut text = Vec::new();
    let mut bytes = rest.iter();
    loop {
        match bytes.next()? {
            b'"' => return bytes.as_slice().is_empty().then_some(text),
            b'\\' => text.push(*bytes.next()?),
            byte => text.push(*byte),
        }
    }
}
