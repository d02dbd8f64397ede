//! The elements of `Forwarded` (RFC 7239) and `X-Forwarded-For`, and the addresses in them.

use std::net::IpAddr;

/// Why a request of a trusted proxy has no client address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProxyHeaderError {
    /// The header is not there, or names no client.
    #[error("the proxy in front of this tracker does not send the client's address")]
    Missing,
    /// The client is `unknown`, or has a name in place of its address.
    #[error("the proxy in front of this tracker hides the client's address")]
    Hidden,
    /// The client's address is malformed.
    #[error("the proxy in front of this tracker sends a malformed client address")]
    Garbled,
}

/// The elements of a `Forwarded` line, separated by commas outside of quotes. If a quote is not closed, everything after it
/// belongs to the last element, which is then invalid. So a client cannot hide what proxies append to its line.
pub(super) fn elements(line: &[u8]) -> Vec<&[u8]> {
    split(line, b',').collect()
}

/// The client in one element of `Forwarded`: its `for`. Parameter names are case-insensitive; other parameters do not matter.
pub(super) fn for_of(element: &[u8]) -> Result<IpAddr, ProxyHeaderError> {
    let mut node = None;
    for pair in split(element, b';').map(<[u8]>::trim_ascii).filter(|pair| !pair.is_empty()) {
        let equals = pair.iter().position(|byte| *byte == b'=').ok_or(ProxyHeaderError::Garbled)?;
        let value = unquoted(&pair[equals + 1..]).ok_or(ProxyHeaderError::Garbled)?;
        if pair[..equals].eq_ignore_ascii_case(b"for") && node.replace(value).is_some() {
            return Err(ProxyHeaderError::Garbled);
        }
    }
    address(&node.ok_or(ProxyHeaderError::Missing)?)
}

/// An address as proxies write it: bare, or in brackets, with or without a zone and a port.
pub(super) fn address(text: &[u8]) -> Result<IpAddr, ProxyHeaderError> {
    let text = std::str::from_utf8(text).map_err(|_| ProxyHeaderError::Garbled)?.trim();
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
    let (host, port) = parts.ok_or(ProxyHeaderError::Garbled)?;
    // A port may be hidden as well (RFC 7239 §6).
    if port.is_some_and(|port| !port.starts_with('_') && port.parse::<u16>().is_err()) {
        return Err(ProxyHeaderError::Garbled);
    }
    if host.starts_with('_') || host.eq_ignore_ascii_case("unknown") {
        return Err(ProxyHeaderError::Hidden);
    }
    // A zone names an interface of the proxy's host (RFC 4007 §11).
    let (ip, zone) = host.split_once('%').map_or((host, None), |(ip, zone)| (ip, Some(zone)));
    match ip.parse::<IpAddr>() {
        Ok(ip) if zone.is_none_or(|zone| ip.is_ipv6() && !zone.is_empty()) => Ok(ip.to_canonical()),
        _ => Err(ProxyHeaderError::Garbled),
    }
}

/// The parts of `text` between separators that are not within quotes.
fn split(text: &[u8], separator: u8) -> impl Iterator<Item = &[u8]> {
    let (mut quoted, mut escaped) = (false, false);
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

/// The content of a quoted string, or a text without quotes as it is; `None` for half a quoted string.
fn unquoted(value: &[u8]) -> Option<Vec<u8>> {
    let Some(rest) = value.strip_prefix(b"\"") else { return (!value.contains(&b'"')).then(|| value.to_vec()) };
    let (mut text, mut bytes) = (Vec::new(), rest.iter());
    loop {
        match bytes.next()? {
            b'"' => return bytes.as_slice().is_empty().then_some(text),
            b'\\' => text.push(*bytes.next()?),
            byte => text.push(*byte),
        }
    }
}
