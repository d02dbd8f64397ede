//! UDP response encoding and parsing.

use std::net::{Ipv4Addr, Ipv6Addr};

use super::{ConnectionId, Fields, TransactionId, action};
use crate::{Counts, Family, PeerAddr, TrackerMessage};

/// Size of an announce reply without its peers, in bytes.
pub const ANNOUNCE_REPLY_HEAD: usize = 20;
/// The action and transaction id that start every reply.
pub(super) const HEADER_LEN: usize = 8;
const SCRAPE_ENTRY_LEN: usize = 12;

/// Maximum number of peers in an announce reply of `reply_bytes` bytes.
pub const fn max_peers(family: Family, reply_bytes: usize) -> usize {
    reply_bytes.saturating_sub(ANNOUNCE_REPLY_HEAD) / family.stride()
}

/// Maximum number of entries in a scrape reply of `reply_bytes` bytes.
pub const fn max_scrape(reply_bytes: usize) -> usize {
    reply_bytes.saturating_sub(HEADER_LEN) / SCRAPE_ENTRY_LEN
}

/// Appends a connect reply. It is no longer than the request, so it cannot be used for amplification.
#[inline]
pub fn write_connect(out: &mut Vec<u8>, transaction_id: TransactionId, connection_id: ConnectionId) {
    let mut reply = [0; 16];
    reply[..8].copy_from_slice(&header(action::CONNECT, transaction_id));
    reply[8..].copy_from_slice(&connection_id.0.to_be_bytes());
    out.extend_from_slice(&reply);
}

/// Appends the header of an announce reply. The caller then appends compact peers of the request's address family.
/// `interval` is in seconds.
#[inline]
pub fn write_announce(out: &mut Vec<u8>, transaction_id: TransactionId, interval: u32, counts: &Counts) {
    let mut reply = [0; ANNOUNCE_REPLY_HEAD];
    reply[..8].copy_from_slice(&header(action::ANNOUNCE, transaction_id));
    reply[8..12].copy_from_slice(&int(interval));
    reply[12..16].copy_from_slice(&int(counts.leechers));
    reply[16..].copy_from_slice(&int(counts.seeders));
    out.extend_from_slice(&reply);
}

/// Appends the header of a scrape reply. The caller then calls [`write_scrape_entry`] for each requested hash, in
/// order, at most [`max_scrape`] times.
#[inline]
pub fn write_scrape(out: &mut Vec<u8>, transaction_id: TransactionId) {
    out.extend_from_slice(&header(action::SCRAPE, transaction_id));
}

/// Appends the counts of one swarm to a scrape reply.
#[inline]
pub fn write_scrape_entry(out: &mut Vec<u8>, counts: &Counts) {
    let mut entry = [0; SCRAPE_ENTRY_LEN];
    entry[..4].copy_from_slice(&int(counts.seeders));
    entry[4..8].copy_from_slice(&int(counts.completed));
    entry[8..].copy_from_slice(&int(counts.leechers));
    out.extend_from_slice(&entry);
}

/// Appends an error reply, truncating `message` so that the reply fits in `limit` bytes. To prevent
/// amplification, pass the request length unless the connection id was valid.
pub fn write_error(out: &mut Vec<u8>, transaction_id: TransactionId, message: TrackerMessage, limit: usize) {
    write_error_text(out, transaction_id, message.text().as_bytes(), limit);
}

/// Appends the `answer` to a [probe's question](crate::answered_by), truncated to `limit` bytes. It is the only error with
/// a variable text, and no client gets it for a torrent.
pub fn write_probe_answer(out: &mut Vec<u8>, transaction_id: TransactionId, answer: &str, limit: usize) {
    write_error_text(out, transaction_id, answer.as_bytes(), limit);
}

fn write_error_text(out: &mut Vec<u8>, transaction_id: TransactionId, text: &[u8], limit: usize) {
    let len = text.len().min(limit.saturating_sub(HEADER_LEN));
    out.extend_from_slice(&header(action::ERROR, transaction_id));
    out.extend_from_slice(&text[..len]);
}

#[inline]
fn header(action: u32, transaction_id: TransactionId) -> [u8; HEADER_LEN] {
    (u64::from(action) << 32 | u64::from(transaction_id.0)).to_be_bytes()
}

/// BEP 15 integers are signed, so large values saturate instead of turning negative.
#[inline]
fn int(value: u32) -> [u8; 4] {
    value.min(i32::MAX.cast_unsigned()).to_be_bytes()
}

/// A well-formed reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Response<'a> {
    /// Reply to a connect request.
    Connect {
        /// Echoed from the request.
        transaction_id: TransactionId,
        /// The token for subsequent announces and scrapes.
        connection_id: ConnectionId,
    },
    /// Reply to an announce.
    Announce {
        /// Echoed from the request.
        transaction_id: TransactionId,
        /// Seconds until the next announce.
        interval: u32,
        /// Number of peers without the complete torrent.
        leechers: u32,
        /// Number of peers with the complete torrent.
        seeders: u32,
        /// The peers selected for the client.
        peers: Peers<'a>,
    },
    /// Reply to a scrape.
    Scrape {
        /// Echoed from the request.
        transaction_id: TransactionId,
        /// One entry per requested hash, in request order.
        entries: ScrapeEntries<'a>,
    },
    /// The tracker rejected the request.
    Error {
        /// Echoed from the request.
        transaction_id: TransactionId,
        /// Human-readable reason, in an unspecified encoding.
        message: &'a [u8],
    },
}

impl Response<'_> {
    /// The transaction id echoed from the request.
    pub const fn transaction_id(&self) -> TransactionId {
        match *self {
            Self::Connect { transaction_id, .. }
            | Self::Announce { transaction_id, .. }
            | Self::Scrape { transaction_id, .. }
            | Self::Error { transaction_id, .. } => transaction_id,
        }
    }
}

/// Peers of one family in compact form.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Peers<'a> {
    /// IPv4 addresses and ports in network byte order (BEP 23).
    V4(&'a [[u8; 6]]),
    /// IPv6 addresses and ports in network byte order (BEP 7).
    V6(&'a [[u8; 18]]),
}

impl<'a> Peers<'a> {
    /// Wraps compact peers; `None` if the length is not a multiple of [`Family::stride`].
    pub fn from_compact(family: Family, bytes: &'a [u8]) -> Option<Self> {
        match family {
            Family::V4 => exact_chunks(bytes).map(Self::V4),
            Family::V6 => exact_chunks(bytes).map(Self::V6),
        }
    }

    /// Returns the number of peers.
    pub const fn len(&self) -> usize {
        match self {
            Self::V4(peers) => peers.len(),
            Self::V6(peers) => peers.len(),
        }
    }

    /// Returns `true` if there are no peers.
    pub const fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The peers, in the order of the reply.
    pub fn iter(&self) -> impl Iterator<Item = PeerAddr> + use<'a> {
        // Chaining with an empty slice avoids a boxed iterator.
        let (v4, v6): (&[_], &[_]) = match *self {
            Self::V4(peers) => (peers, &[]),
            Self::V6(peers) => (&[], peers),
        };
        let v4 = v4
            .iter()
            .map(|&[a, b, c, d, port @ ..]| PeerAddr::new(Ipv4Addr::new(a, b, c, d).into(), u16::from_be_bytes(port)));
        let v6 = v6.iter().filter_map(|peer| {
            let (ip, port) = peer.split_first_chunk::<16>()?;
            Some(PeerAddr::new(Ipv6Addr::from(*ip).into(), u16::from_be_bytes(port.try_into().ok()?)))
        });
        v4.chain(v6)
    }
}

/// The per-swarm counts in a scrape reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScrapeEntries<'a>(&'a [[u8; SCRAPE_ENTRY_LEN]]);

impl<'a> ScrapeEntries<'a> {
    /// Returns the number of entries.
    pub const fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns `true` if there are no entries.
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The counts, in the order of the reply. UDP scrapes do not carry partial seeds, so these are zero.
    pub fn iter(&self) -> impl Iterator<Item = Counts> + use<'a> {
        self.0.iter().filter_map(|entry| {
            let mut fields = Fields(entry);
            let seeders = fields.u32()?;
            let completed = fields.u32()?;
            let leechers = fields.u32()?;
            Some(Counts { seeders, leechers, partial_seeds: 0, completed })
        })
    }
}

/// A datagram is not a valid BEP 15 reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ResponseError {
    /// The action is not connect, announce, scrape or error.
    #[error("unknown action {0}")]
    UnknownAction(u32),
    /// The datagram is too short, too long, or ends within a peer or entry.
    #[error("invalid length for {action} reply: {len} bytes")]
    Length {
        /// Name of the action, or `tracker` if the header is incomplete.
        action: &'static str,
        /// Length of the datagram, in bytes.
        len: usize,
    },
}

/// Parses a reply. `family` is the address family of the socket, which determines the peer format.
///
/// # Errors
/// Fails on an unknown action, and on missing or trailing bytes.
pub fn parse_response(datagram: &[u8], family: Family) -> Result<Response<'_>, ResponseError> {
    let length = |action| move || ResponseError::Length { action, len: datagram.len() };
    let mut fields = Fields(datagram);
    let action = fields.u32().ok_or_else(length("tracker"))?;
    let transaction_id = TransactionId(fields.u32().ok_or_else(length("tracker"))?);
    match action {
        action::CONNECT => parse_connect(transaction_id, fields).ok_or_else(length("connect")),
        action::ANNOUNCE => parse_announce(transaction_id, fields, family).ok_or_else(length("announce")),
        action::SCRAPE => exact_chunks(fields.0)
            .map(|entries| Response::Scrape { transaction_id, entries: ScrapeEntries(entries) })
            .ok_or_else(length("scrape")),
        action::ERROR => Ok(Response::Error { transaction_id, message: fields.0 }),
        action => Err(ResponseError::UnknownAction(action)),
    }
}

fn parse_connect(transaction_id: TransactionId, mut fields: Fields<'_>) -> Option<Response<'_>> {
    let connection_id = ConnectionId(fields.u64()?);
    fields.0.is_empty().then_some(Response::Connect { transaction_id, connection_id })
}

fn parse_announce(transaction_id: TransactionId, mut fields: Fields<'_>, family: Family) -> Option<Response<'_>> {
    let interval = fields.u32()?;
    let leechers = fields.u32()?;
    let seeders = fields.u32()?;
    let peers = Peers::from_compact(family, fields.0)?;
    Some(Response::Announce { transaction_id, interval, leechers, seeders, peers })
}

fn exact_chunks<const N: usize>(bytes: &[u8]) -> Option<&[[u8; N]]> {
    let (chunks, rest) = bytes.as_chunks();
    rest.is_empty().then_some(chunks)
}
