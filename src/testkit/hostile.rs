//! Parses hostile input and checks the result: for the fuzz targets in `fuzz/`, and for the tests, which mutate the same seeds.
//! A panic is a bug.

use futures_util::FutureExt;

use tidings_cluster::rpc::{
    Frame, Opening, Parsed, Reply, Request, Welcome, decode, parse, traces, write_hello, write_ping, write_pong,
    write_refuse, write_reply, write_request, write_welcome,
};
use tidings_node::access::shared::{Change, Entries, ListName};
use tidings_node::access::{BlocklistEntry, parse_blocklist_line};
use tidings_node::frontend::http::read_client;
use tidings_node::ops::{CertificateRequest, EmergencyRequest, ListRequest, PlayRequest, SiteReport};
use tidings_protocol::bencode::Value;
use tidings_protocol::query::{AnnounceQuery, ScrapeQuery};
use tidings_protocol::{Event, Family};
use tidings_protocol::{spp, udp};

/// Bytes of a frame.
const LIMIT: usize = 1 << 20;

/// Parses an input and checks the result.
pub type Parse = fn(&[u8]);

/// Each kind of input, by the name of its directory in `fuzz/seeds/`.
pub const ALL: [(&str, Parse); 7] = [
    ("udp_request", udp_request),
    ("udp_response", udp_response),
    ("http_query", http_query),
    ("bencode", bencode),
    ("frame", frame),
    ("proxy_header", proxy_header),
    ("access_list", access_list),
];

/// Datagrams that a tracker receives: no panic, no error reply longer than the request, and a parsed request that is written
/// and parsed again stays the same.
pub fn udp_request(datagram: &[u8]) {
    let mut out = Vec::new();
    match udp::parse_request(datagram) {
        Ok(request) => {
            match request {
                udp::Request::Connect { transaction_id } => udp::encode_connect(&mut out, transaction_id),
                udp::Request::Announce(announce) => {
                    assert!(announce.options.url_data().flatten().count() <= datagram.len());
                    udp::encode_announce(&mut out, &announce, &[0; 20]);
                }
                udp::Request::Scrape { connection_id, transaction_id, info_hashes } => {
                    udp::encode_scrape(&mut out, connection_id, transaction_id, info_hashes);
                }
            }
            assert_eq!(udp::parse_request(&out), Ok(request));
        }
        Err(udp::ParseError::Sendable { transaction_id, reason, .. }) => {
            udp::write_error(&mut out, transaction_id, reason.message(), usize::MAX);
            assert!(out.len() <= datagram.len());
        }
        Err(udp::ParseError::Unsendable(_)) => {}
    }
}

/// Datagrams that a client receives: no panic, and nothing is lost between the datagram and the lists.
pub fn udp_response(datagram: &[u8]) {
    for family in [Family::V4, Family::V6] {
        match udp::parse_response(datagram, family) {
            Ok(udp::Response::Announce { peers, .. }) => {
                assert_eq!(20 + peers.iter().count() * family.stride(), datagram.len());
            }
            Ok(udp::Response::Scrape { entries, .. }) => assert_eq!(8 + entries.iter().count() * 12, datagram.len()),
            Ok(udp::Response::Connect { .. } | udp::Response::Error { .. }) | Err(_) => {}
        }
    }
}

/// The query of an announce or a scrape, without the `?`: no panic, and the promises about ports and lengths hold.
pub fn http_query(query: &[u8]) {
    if let Ok(announce) = AnnounceQuery::parse(query) {
        assert!(announce.port != 0 || announce.event == Event::Stopped);
    }
    if let Ok(scrape) = ScrapeQuery::parse(query, 3) {
        assert!(scrape.info_hashes.len() <= 3);
    }
}

/// Any input to the bencode reader: no panic, no deep recursion, and what is accepted is canonical, so that writing it
/// again gives the input.
pub fn bencode(input: &[u8]) {
    if let Ok(value) = tidings_protocol::bencode::parse(input) {
        let mut out = Vec::new();
        write(&mut out, &value);
        assert_eq!(out, input);
    }
}

fn write(out: &mut Vec<u8>, value: &Value<'_>) {
    match value {
        Value::Int(int) => out.extend(format!("i{int}e").bytes()),
        Value::Bytes(bytes) => write_bytes(out, bytes),
        Value::List(values) => {
            out.push(b'l');
            values.iter().for_each(|value| write(out, value));
            out.push(b'e');
        }
        Value::Dict(entries) => {
            out.push(b'd');
            for (key, value) in entries {
                write_bytes(out, key);
                write(out, value);
            }
            out.push(b'e');
        }
    }
}

fn write_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    out.extend(format!("{}:", bytes.len()).bytes());
    out.extend_from_slice(bytes);
}

/// Frames of other nodes: no panic, and a parsed frame that is written and parsed again stays the same.
pub fn frame(input: &[u8]) {
    let mut rest = input;
    while let Ok(Parsed::Frame(frame, used)) = parse(rest, LIMIT) {
        rest = &rest[used..];
        write_again(frame);
    }
}

/// Writes a parsed frame, and parses it again.
fn write_again(frame: Frame<'_>) {
    let mut out = Vec::new();
    // Numbers may become longer when they are written, so more is allowed.
    let limit = 16 * LIMIT;
    let written = match frame {
        Frame::Hello(body) => decode::<Opening>(body).map(|opening| write_hello(&mut out, &opening, limit)),
        Frame::Welcome(body) => decode::<Welcome>(body).map(|welcome| write_welcome(&mut out, &welcome, limit)),
        Frame::Refuse(why) => Ok(write_refuse(&mut out, why, limit)),
        Frame::Request { id, incarnation, body, traces: list } => {
            let list = traces(list);
            decode::<Request>(body).map(|request| write_request(&mut out, id, incarnation, &request, &list, limit))
        }
        Frame::Reply { id, last, body } => {
            decode::<Reply>(body).map(|reply| write_reply(&mut out, id, last, &reply, limit))
        }
        Frame::Ping(id) => {
            write_ping(&mut out, id);
            Ok(Ok(()))
        }
        Frame::Pong(id) => {
            write_pong(&mut out, id);
            Ok(Ok(()))
        }
    };
    let Ok(written) = written else { return };
    written.expect("it fits");
    let Ok(Parsed::Frame(second, used)) = parse(&out, limit) else { panic!("not a frame") };
    assert_eq!(used, out.len());
    match (frame, second) {
        (Frame::Hello(one), Frame::Hello(two)) => assert_eq!(decode::<Opening>(one), decode(two)),
        (Frame::Welcome(one), Frame::Welcome(two)) => assert_eq!(decode::<Welcome>(one), decode(two)),
        (Frame::Request { body: one, .. }, Frame::Request { body: two, .. }) => {
            assert_eq!(decode::<Request>(one), decode(two));
        }
        (Frame::Reply { body: one, .. }, Frame::Reply { body: two, .. }) => {
            assert_eq!(decode::<Reply>(one), decode(two));
        }
        (one, two) => assert_eq!(one, two),
    }
}

/// The header with which a trusted proxy begins a connection or a datagram: no panic, and nothing after it is read.
pub fn proxy_header(input: &[u8]) {
    let mut rest = input;
    // A slice never makes its reader wait.
    let read = read_client(&mut rest).now_or_never().expect("it reads from memory");
    if let Ok(client) = read {
        let mut header = &input[..input.len() - rest.len()];
        let again = read_client(&mut header).now_or_never().expect("it reads from memory");
        assert_eq!(again.ok(), Some(client), "the header is whole without what follows it");
    }
    if let Some((_, _, data)) = spp::split(input) {
        assert!(input.ends_with(data));
    }
}

/// Blocklists, requests to the admin API, and changes from other nodes: no panic, and entries survive being packed.
pub fn access_list(input: &[u8]) {
    let Some((kind, input)) = input.split_first() else { return };
    match kind % 4 {
        0 => {
            if let Some(BlocklistEntry::Blocked((first, last))) = parse_blocklist_line(input) {
                assert!(first.is_ipv4() == last.is_ipv4() && first <= last);
            }
        }
        1 => {
            for list in ListName::ALL {
                if let Ok((request, _)) = ListRequest::parse(list, input) {
                    assert_eq!(Entries::unpack(list, &request.entries.pack()), Some(request.entries));
                }
            }
        }
        2 => {
            // Requests that change something other than a list.
            let _ = serde_json::from_slice::<EmergencyRequest>(input);
            let _ = serde_json::from_slice::<PlayRequest>(input);
            let _ = serde_json::from_slice::<SiteReport>(input);
            let _ = serde_json::from_slice::<CertificateRequest>(input);
        }
        _ => {
            if let Ok(change) = rmp_serde::from_slice::<Change>(input) {
                let _ = Entries::unpack(change.list, &change.entries);
            }
        }
    }
}
