//! The kinds of input that the generator sends.

use rand::RngExt;
use serde_json::{Value, json};

use super::http::malformed_request;
use super::{Forge, Target, WEBRTC_SWARMS, swarm};
use crate::http::{announce_target, escaped};
use crate::udp_client::{Announce, CONNECT, CONNECT_MAGIC, head, leecher};
use crate::websocket_client::{announce, answer, id};

const UPGRADE: &[u8] = b"GET /announce HTTP/1.1\r\nhost: a\r\nconnection: upgrade\r\nupgrade: websocket\r\n\
    sec-websocket-version: 13\r\nsec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n";
/// The first bytes of WebSocket frames (RFC 6455).
const TEXT: u8 = 0x81;
const PING: u8 = 0x89;
const PONG: u8 = 0x8a;
/// The least length of a repeated body, so that one write can fill a turn.
const REPEATED_BYTES: usize = 16 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Udp(Udp),
    Http(Http),
    WebSocket(WebSocket),
    /// A TLS handshake and one request per connection.
    Https,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Udp {
    Connects,
    /// From new ports, to new swarms and to those of the honest clients.
    Announces,
    Scrapes,
    Garbage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Http {
    PipelinedRoot,
    PipelinedAnnounces,
    PipelinedScrapes,
    /// Unknown paths, `HEAD` and `OPTIONS`.
    PipelinedOthers,
    ConnectionPerRequest,
    Malformed,
    Idle,
    /// Just below the limit on the size of a head.
    UnfinishedHeads,
    TrickledHeads,
    UnreadReplies,
    AbandonedHandshakes,
    Http2,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum WebSocket {
    Pings,
    UnreadPings,
    Pongs,
    /// Just below the limit on the size of a message.
    UnfinishedMessages,
    FullOffers,
    EmptyOffers,
    Scrapes,
    UnexpectedAnswers,
}

/// What one connection sends.
pub struct Script {
    /// Sent first, if there is one. The body follows once the node has replied.
    pub greeting: Option<&'static [u8]>,
    pub body: Vec<u8>,
    pub end: End,
    pub replies: Replies,
}

/// What follows the body.
#[derive(Clone, Copy)]
pub enum End {
    Repeat,
    Reconnect,
    Silence,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Replies {
    Unread,
    Discarded,
    /// Responses with status 200 are counted as served.
    Responses,
    /// Empty pongs are counted as served.
    Pongs,
}

impl Replies {
    pub fn count_served(self, bytes: &[u8]) -> usize {
        match self {
            Self::Unread | Self::Discarded => 0,
            Self::Responses => String::from_utf8_lossy(bytes).matches("HTTP/1.1 200").count(),
            Self::Pongs => bytes.iter().filter(|byte| **byte == PONG).count(),
        }
    }
}

impl Script {
    fn once(body: impl Into<Vec<u8>>, end: End) -> Self {
        Self { greeting: None, body: body.into(), end, replies: Replies::Discarded }
    }

    fn repeat(unit: impl AsRef<[u8]>, replies: Replies) -> Self {
        let unit = unit.as_ref();
        Self { greeting: None, body: unit.repeat(REPEATED_BYTES.div_ceil(unit.len())), end: End::Repeat, replies }
    }
}

impl Udp {
    pub fn datagram(self, connection_id: u64, forge: &mut Forge) -> Vec<u8> {
        let random = &mut forge.rng;
        match self {
            Self::Connects => head(CONNECT_MAGIC, CONNECT, 1),
            Self::Announces => {
                let info_hash = if random.random() { random.random() } else { swarm(random.random::<u8>().into()) };
                Announce { info_hash, ..leecher(random.random_range(1024..u16::MAX)) }.bytes(connection_id, 1)
            }
            Self::Scrapes => forge.scrape(connection_id, 1..=70),
            Self::Garbage => forge.datagram(connection_id),
        }
    }
}

impl Http {
    /// Scripts differ by `variant` in their swarms and ports.
    pub fn script(self, variant: usize, target: &Target) -> Script {
        let request = |line: &str| format!("{line} HTTP/1.1\r\nhost: a\r\n\r\n");
        let announce = format!("GET {}", announce_target(&swarm(variant), 2000 + variant as u16, "&numwant=200"));
        let unfinished = format!("GET /announce HTTP/1.1\r\nx: {}", "a".repeat(15 << 10));
        match self {
            Self::PipelinedRoot => Script::repeat(request("GET /"), Replies::Responses),
            Self::PipelinedAnnounces => Script::repeat(request(&announce), Replies::Discarded),
            Self::PipelinedScrapes => {
                let query: Vec<_> = (0..=variant).map(|it| format!("info_hash={}", escaped(&swarm(it)))).collect();
                Script::repeat(request(&format!("GET /scrape?{}", query.join("&"))), Replies::Discarded)
            }
            Self::PipelinedOthers => Script::repeat(
                request(["GET /missing", "HEAD /", "OPTIONS /announce"][variant % 3]),
                Replies::Discarded,
            ),
            Self::ConnectionPerRequest => {
                Script::once(format!("{announce} HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n"), End::Reconnect)
            }
            Self::Malformed => Script::once(malformed_request(&mut Forge::new(variant as u64)), End::Reconnect),
            Self::Idle => Script::once("", End::Silence),
            Self::UnfinishedHeads | Self::TrickledHeads => Script::once(unfinished, End::Silence),
            Self::UnreadReplies => Script::repeat(request("GET /") + &request(&announce), Replies::Unread),
            Self::AbandonedHandshakes => {
                let mut hello = Vec::new();
                target.tls().write_tls(&mut hello).unwrap();
                Script::once(hello, End::Reconnect)
            }
            Self::Http2 => http2_requests(),
        }
    }
}

/// Sends `GET /` on 90 streams of a connection without TLS (RFC 9113).
fn http2_requests() -> Script {
    const PREFACE_AND_SETTINGS: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    const SETTINGS_ACK: &[u8] = b"\0\0\0\x04\x01\0\0\0\0";
    let mut body = SETTINGS_ACK.to_vec();
    for stream in (1..180).step_by(2) {
        // A HEADERS frame that ends its stream, with the method, scheme, path and authority (RFC 7541).
        body.extend([0, 0, 6, 1, 5, 0, 0, 0, stream, 0x82, 0x86, 0x84, 1, 1, b'a']);
    }
    Script { greeting: Some(PREFACE_AND_SETTINGS), ..Script::once(body, End::Reconnect) }
}

impl WebSocket {
    /// Scripts differ by `variant` in their swarms, roles and peer ids.
    pub fn script(self, variant: usize) -> Script {
        let torrent = WEBRTC_SWARMS[variant % WEBRTC_SWARMS.len()];
        let peer = format!("{self:?}{variant}");
        let messages = |message: Value| Script::repeat(frame(TEXT, message.to_string().as_bytes()), Replies::Discarded);
        let offers = |count: usize, sdp_bytes: usize| {
            let mut message = announce(torrent, &peer, variant as u64 % 2, count);
            for offer in message["offers"].as_array_mut().unwrap() {
                offer["offer"]["sdp"] = "a".repeat(sdp_bytes).into();
            }
            messages(message)
        };
        let script = match self {
            Self::Pings => Script::repeat(frame(PING, b""), Replies::Pongs),
            Self::UnreadPings => Script::repeat(frame(PING, &[0; 125]), Replies::Unread),
            Self::Pongs => Script::repeat(frame(PONG, b""), Replies::Discarded),
            Self::UnfinishedMessages => Script::once(&frame(TEXT, &vec![b' '; 63 << 10])[..62 << 10], End::Silence),
            Self::FullOffers => offers(7, 8000),
            Self::EmptyOffers => offers(20, 0),
            Self::Scrapes => messages(json!({"action": "scrape", "info_hash": WEBRTC_SWARMS.map(id)})),
            Self::UnexpectedAnswers => {
                let offer = json!({"info_hash": id(torrent), "peer_id": id("seeder"), "offer_id": id("0")});
                messages(answer(&offer, &peer))
            }
        };
        Script { greeting: Some(UPGRADE), ..script }
    }
}

/// Encodes a client's frame. Its mask is zero, which leaves the payload as it is.
fn frame(first: u8, payload: &[u8]) -> Vec<u8> {
    const MASKED: u8 = 0x80;
    let length = match u16::try_from(payload.len()).unwrap() {
        short @ ..126 => vec![MASKED | short as u8],
        long => [&[MASKED | 126][..], &long.to_be_bytes()].concat(),
    };
    [&[first][..], &length, &[0; 4], payload].concat()
}
