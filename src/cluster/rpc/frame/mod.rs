//! Message framing.
//!
//! ```text
//! length: u32   size of the rest of the frame
//! kind:   u8    1 hello, 2 welcome, 3 refuse, 4 request, 5 reply, 6 ping, 7 pong, 8 reject
//! flags:  u8    bit 0 (reply): final. Bit 1 (request): trace contexts follow the message
//! id:     u64   matches replies and rejections to requests, and pongs to pings; otherwise 0
//! body          hello, welcome, reply, reject: MessagePack
//!               refuse: UTF-8
//!               request: target incarnation (u64), service ID (u8), MessagePack
//! ```
//!
//! Each trace entry is a position (u16) and a 25-byte context, and the entries are followed by their count (u16). A
//! reader without tracing support sees them as trailing bytes after the MessagePack value and ignores them.
//!
//! Integers are big-endian. The header and kinds 1 to 3 are fixed across protocol versions; everything else depends on
//! the negotiated version.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tidings_telemetry::trace::TraceContext;

use super::message::{Class, Hello, RejectReason, Request, ServiceId};

/// Size of the length prefix in bytes.
pub(crate) const PREFIX: usize = 4;
/// Size of the frame header in bytes, excluding the length prefix.
pub(crate) const HEADER: usize = 10;

const HELLO: u8 = 1;
const WELCOME: u8 = 2;
const REFUSE: u8 = 3;
const REQUEST: u8 = 4;
const REPLY: u8 = 5;
const PING: u8 = 6;
const PONG: u8 = 7;
const REJECT: u8 = 8;
/// Maximum nesting depth of a frame body.
const MAX_DEPTH: usize = 16;
/// Flag of a final reply.
const LAST: u8 = 1;
/// Flag of a request that carries trace contexts.
const TRACED: u8 = 2;
/// Size of a trace entry: a position and a context.
const TRACE_BYTES: usize = 2 + TraceContext::BYTES;
/// Maximum trace contexts in one request; the rest are dropped.
const MAX_TRACES: usize = 256;

/// The trace contexts of a request, each with the position of its announce.
pub type RequestTraces = Vec<(u16, TraceContext)>;

/// A parsed frame. MessagePack bodies are borrowed undecoded; pass them to [`decode`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Frame<'a> {
    /// The first frame on a connection, sent by the node that opened it: an [`Opening`].
    Hello(&'a [u8]),
    /// The connection is accepted: a [`Welcome`].
    Welcome(&'a [u8]),
    /// The connection is refused, with a human-readable reason.
    Refuse(&'a str),
    /// A [`Request`].
    Request {
        /// Chosen by the sender; its replies carry it.
        id: u64,
        /// The incarnation of the target node.
        incarnation: u64,
        service: ServiceId,
        body: &'a [u8],
        /// Encoded trace contexts for [`traces`]; usually empty.
        traces: &'a [u8],
    },
    /// A partial or final reply.
    Reply {
        /// The id of the request.
        id: u64,
        /// No further reply to this request follows.
        last: bool,
        body: &'a [u8],
    },
    /// Ends request `id` with an error. The body is a [`RejectReason`].
    Reject { id: u64, body: &'a [u8] },
    /// A liveness probe that requires an immediate [`Frame::Pong`].
    Ping(u64),
    /// The reply to a ping, with the same ID.
    Pong(u64),
}

/// The body of [`Frame::Hello`].
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Opening {
    /// The node that opens the connection.
    pub hello: Hello,
    pub class: Class,
    /// Position among the parallel connections of the class; 0 for the permanent one.
    pub index: u8,
    /// ID of the target node.
    pub target: String,
    /// Incarnation of the target node.
    pub target_incarnation: u64,
}

/// The body of [`Frame::Welcome`].
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Welcome {
    /// The node that accepted the connection.
    pub hello: Hello,
    /// The protocol version used from here on.
    pub version: u16,
}

/// Failure to encode or decode a frame.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum FrameError {
    #[error("frame exceeds the limit of {0} bytes")]
    TooLong(usize),
    #[error("frame is shorter than its header")]
    TooShort,
    /// The kind is not valid here in the negotiated version.
    #[error("unexpected frame kind")]
    Kind,
    /// The body does not match the kind.
    #[error("malformed frame body")]
    Body,
}

/// The result of [`parse`].
#[derive(Debug, PartialEq, Eq)]
pub enum Parsed<'a> {
    /// A complete frame, and its length in bytes.
    Frame(Frame<'a>, usize),
    /// An incomplete frame. Call again once this many bytes are available.
    Need(usize),
}

/// Parses the frame at the start of `input`. `limit` is the maximum frame size, excluding the length prefix.
///
/// # Errors
/// If the frame is invalid. The stream cannot be resynchronized afterwards.
pub fn parse(input: &[u8], limit: usize) -> Result<Parsed<'_>, FrameError> {
    let Some((length, rest)) = input.split_first_chunk::<PREFIX>() else {
        return Ok(Parsed::Need(PREFIX));
    };
    let length = u32::from_be_bytes(*length) as usize;
    if length > limit {
        return Err(FrameError::TooLong(limit));
    }
    if length < HEADER {
        return Err(FrameError::TooShort);
    }
    let Some(frame) = rest.get(..length) else {
        return Ok(Parsed::Need(PREFIX + length));
    };
    let ([kind, flags], frame) = frame.split_first_chunk().ok_or(FrameError::TooShort)?;
    let (id, body) = frame.split_first_chunk().ok_or(FrameError::TooShort)?;
    let id = u64::from_be_bytes(*id);
    let frame = match *kind {
        HELLO => Frame::Hello(body),
        WELCOME => Frame::Welcome(body),
        REFUSE => Frame::Refuse(std::str::from_utf8(body).map_err(|_| FrameError::Body)?),
        REQUEST => {
            let (incarnation, body) = body.split_first_chunk().ok_or(FrameError::Body)?;
            let (&service, body) = body.split_first().ok_or(FrameError::Body)?;
            let (body, traces) = if flags & TRACED == 0 { (body, &[][..]) } else { split_traces(body)? };
            let incarnation = u64::from_be_bytes(*incarnation);
            let service = ServiceId(service);
            Frame::Request { id, incarnation, service, body, traces }
        }
        REPLY => Frame::Reply { id, last: flags & LAST != 0, body },
        REJECT => Frame::Reject { id, body },
        PING => Frame::Ping(id),
        PONG => Frame::Pong(id),
        _ => return Err(FrameError::Kind),
    };
    Ok(Parsed::Frame(frame, PREFIX + length))
}

fn split_traces(body: &[u8]) -> Result<(&[u8], &[u8]), FrameError> {
    let (rest, count) = body.split_last_chunk().ok_or(FrameError::Body)?;
    let bytes = usize::from(u16::from_be_bytes(*count)) * TRACE_BYTES;
    let at = rest.len().checked_sub(bytes).ok_or(FrameError::Body)?;
    Ok(rest.split_at(at))
}

/// Decodes the trace contexts of a request, skipping invalid ones.
pub fn traces(bytes: &[u8]) -> RequestTraces {
    let entries = bytes.as_chunks::<TRACE_BYTES>().0.iter().take(MAX_TRACES);
    let entry = |bytes: &[u8; TRACE_BYTES]| {
        let (position, context) = bytes.split_first_chunk()?;
        Some((u16::from_be_bytes(*position), TraceContext::from_bytes(context.first_chunk()?)?))
    };
    entries.filter_map(entry).collect()
}

/// Decodes untrusted MessagePack, skipping unknown fields.
///
/// # Errors
/// [`FrameError::Body`] if the input is invalid or nested too deeply.
pub fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, FrameError> {
    let mut deserializer = rmp_serde::Deserializer::from_read_ref(body);
    deserializer.set_max_depth(MAX_DEPTH);
    T::deserialize(&mut deserializer).map_err(|_| FrameError::Body)
}

/// Appends an opening.
///
/// # Errors
/// [`FrameError::TooLong`] if the frame exceeds `limit`, in which case `out` is unchanged.
pub fn write_hello(out: &mut Vec<u8>, opening: &Opening, limit: usize) -> Result<(), FrameError> {
    write(out, HELLO, 0, 0, limit, |out| pack(out, opening))
}

/// Appends a welcome.
///
/// # Errors
/// [`FrameError::TooLong`] if the frame exceeds `limit`, in which case `out` is unchanged.
pub fn write_welcome(out: &mut Vec<u8>, welcome: &Welcome, limit: usize) -> Result<(), FrameError> {
    write(out, WELCOME, 0, 0, limit, |out| pack(out, welcome))
}

/// Appends the refusal of a connection.
///
/// # Errors
/// [`FrameError::TooLong`] if the frame exceeds `limit`, in which case `out` is unchanged.
pub fn write_refuse(out: &mut Vec<u8>, reason: &str, limit: usize) -> Result<(), FrameError> {
    write(out, REFUSE, 0, 0, limit, |out| {
        out.extend_from_slice(reason.as_bytes());
        Ok(())
    })
}

/// Appends a request addressed to one incarnation of a node.
///
/// # Errors
/// [`FrameError::TooLong`] if the frame exceeds `limit`, in which case `out` is unchanged.
pub fn write_request<R: Request>(
    out: &mut Vec<u8>,
    id: u64,
    incarnation: u64,
    request: &R,
    traces: &[(u16, TraceContext)],
    limit: usize,
) -> Result<(), FrameError> {
    let traces = &traces[..traces.len().min(MAX_TRACES)];
    let flags = if traces.is_empty() { 0 } else { TRACED };
    write(out, REQUEST, flags, id, limit, |out| {
        out.extend_from_slice(&incarnation.to_be_bytes());
        out.push(R::SERVICE.0);
        pack(out, request)?;
        if !traces.is_empty() {
            for (position, context) in traces {
                out.extend_from_slice(&position.to_be_bytes());
                out.extend_from_slice(&context.to_bytes());
            }
            out.extend_from_slice(&(traces.len() as u16).to_be_bytes());
        }
        Ok(())
    })
}

/// Appends a reply.
///
/// # Errors
/// [`FrameError::TooLong`] if the frame exceeds `limit`, in which case `out` is unchanged.
pub fn write_reply(
    out: &mut Vec<u8>,
    id: u64,
    last: bool,
    reply: &impl Serialize,
    limit: usize,
) -> Result<(), FrameError> {
    write(out, REPLY, if last { LAST } else { 0 }, id, limit, |out| pack(out, reply))
}

/// Appends the rejection of a request.
pub fn write_reject(out: &mut Vec<u8>, id: u64, reason: RejectReason) {
    let _ = write(out, REJECT, 0, id, usize::MAX, |out| pack(out, &reason));
}

/// Appends a ping.
pub fn write_ping(out: &mut Vec<u8>, id: u64) {
    let _ = write(out, PING, 0, id, HEADER, |_| Ok(()));
}

/// Appends a pong.
pub fn write_pong(out: &mut Vec<u8>, id: u64) {
    let _ = write(out, PONG, 0, id, HEADER, |_| Ok(()));
}

fn pack(out: &mut Vec<u8>, value: &impl Serialize) -> Result<(), FrameError> {
    rmp_serde::encode::write_named(out, value).map_err(|_| FrameError::Body)
}

fn write(
    out: &mut Vec<u8>,
    kind: u8,
    flags: u8,
    id: u64,
    limit: usize,
    body: impl FnOnce(&mut Vec<u8>) -> Result<(), FrameError>,
) -> Result<(), FrameError> {
    let start = out.len();
    out.extend_from_slice(&[0, 0, 0, 0, kind, flags]);
    out.extend_from_slice(&id.to_be_bytes());
    let result = body(out).and_then(|()| {
        let length = out.len() - start - PREFIX;
        let length = u32::try_from(length).ok().filter(|_| length <= limit).ok_or(FrameError::TooLong(limit))?;
        out[start..start + PREFIX].copy_from_slice(&length.to_be_bytes());
        Ok(())
    });
    if result.is_err() {
        out.truncate(start);
    }
    result
}

#[cfg(test)]
mod tests;
