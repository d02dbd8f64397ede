//! Request parameters and their HTTP encoding (BEP 3, 7, 23, 48).

use std::io::Write as _;

use crate::{Event, InfoHash, udp};

/// The parameters of an announce over any transport.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AnnounceParams {
    /// The torrent to announce.
    pub info_hash: InfoHash,
    /// The client's peer id (BEP 20). In public mode, Tidings identifies peers by address and port instead.
    pub peer_id: [u8; 20],
    /// Identifies the client across address changes. Ignored by Tidings.
    pub key: u32,
    /// The state change to report.
    pub event: Event,
    /// Bytes that the peer still has to download.
    pub left: i64,
    /// Number of peers requested; -1 for the tracker's default.
    pub num_want: i32,
    /// The port on which the peer accepts connections.
    pub port: u16,
}

impl AnnounceParams {
    /// Appends the announce as a datagram.
    pub fn encode_udp(
        &self,
        out: &mut Vec<u8>,
        connection_id: udp::ConnectionId,
        transaction_id: udp::TransactionId,
        options: udp::Options<'_>,
    ) {
        let announce = udp::Announce {
            connection_id,
            transaction_id,
            info_hash: self.info_hash,
            event: self.event,
            left: self.left,
            key: self.key,
            num_want: self.num_want,
            port: self.port,
            options,
            downloaded: 0,
        };
        udp::encode_announce(out, &announce, &self.peer_id);
    }
}

/// Appends the target of an HTTP announce: `path`, which may have a query already, with the parameters.
pub fn announce_target(out: &mut Vec<u8>, path: &str, params: &AnnounceParams) {
    announce_target_with_counters(out, path, params, 0, 0);
}

/// Like [`announce_target`], for a client that has uploaded and downloaded this many bytes (BEP 3).
pub fn announce_target_with_counters(
    out: &mut Vec<u8>,
    path: &str,
    params: &AnnounceParams,
    uploaded: u64,
    downloaded: u64,
) {
    // Writing to a vector does not fail.
    let _ = write!(out, "{path}{}info_hash=", if path.contains('?') { '&' } else { '?' });
    percent_encode(out, &params.info_hash.0);
    out.extend_from_slice(b"&peer_id=");
    percent_encode(out, &params.peer_id);
    let _ = write!(
        out,
        "&port={}&uploaded={uploaded}&downloaded={downloaded}&left={}&compact=1&key={:08x}",
        params.port, params.left, params.key
    );
    if let Ok(num_want) = u32::try_from(params.num_want) {
        let _ = write!(out, "&numwant={num_want}");
    }
    out.extend_from_slice(match params.event {
        Event::Started => b"&event=started",
        Event::Completed => b"&event=completed",
        Event::Stopped => b"&event=stopped",
        Event::None | Event::Paused => b"",
    });
}

/// Appends the request target of an HTTP scrape. Following BEP 48, the last `/announce` in `path` becomes `/scrape`; if
/// there is none, `/scrape` is appended.
pub fn scrape_target(out: &mut Vec<u8>, path: &str, info_hashes: impl IntoIterator<Item = InfoHash>) {
    let (path, query) = path.split_once('?').unwrap_or((path, ""));
    let (before, after) = path.rsplit_once("/announce").unwrap_or((path, ""));
    // Writing to a vector does not fail.
    let _ = write!(out, "{before}/scrape{after}");
    let mut separator = b'?';
    if !query.is_empty() {
        let _ = write!(out, "?{query}");
        separator = b'&';
    }
    for info_hash in info_hashes {
        out.push(separator);
        out.extend_from_slice(b"info_hash=");
        percent_encode(out, &info_hash.0);
        separator = b'&';
    }
}

/// Encodes the path and query of an announce URL as UDP options (BEP 41).
pub fn url_data(path: &str) -> Vec<u8> {
    let mut out = Vec::with_capacity(path.len() + 2);
    for chunk in path.as_bytes().chunks(255) {
        out.extend_from_slice(&[udp::URL_DATA, chunk.len() as u8]);
        out.extend_from_slice(chunk);
    }
    out
}

fn percent_encode(out: &mut Vec<u8>, bytes: &[u8]) {
    const HEX: &[u8; 16] = b"0123456789ABCDEF";
    for byte in bytes {
        match byte {
            b'0'..=b'9' | b'a'..=b'z' | b'A'..=b'Z' | b'-' | b'.' | b'_' | b'~' => out.push(*byte),
            _ => out.extend_from_slice(&[b'%', HEX[usize::from(byte >> 4)], HEX[usize::from(byte & 15)]]),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::query::{AnnounceQuery, ScrapeQuery};

    const PARAMS: AnnounceParams = AnnounceParams {
        info_hash: InfoHash(*b"\x00\xff~ &?=%0123456789ab"),
        peer_id: *b"-TI0001-0123456789ab",
        key: 7,
        event: Event::Started,
        left: 1,
        num_want: 50,
        port: 6881,
    };

    fn target(write: impl Fn(&mut Vec<u8>)) -> String {
        let mut out = Vec::new();
        write(&mut out);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn announce_appends_to_existing_query() {
        for (path, before) in [("/announce", "/announce?info_hash="), ("/announce?k=1", "/announce?k=1&info_hash=")] {
            let target = target(|out| announce_target(out, path, &PARAMS));
            assert!(target.starts_with(before), "{target}");
            let query = AnnounceQuery::parse(target.split_once('?').unwrap().1.as_bytes()).unwrap();
            assert_eq!((query.info_hash, query.port, query.event), (PARAMS.info_hash, 6881, Event::Started));
            assert_eq!((query.seeder, query.num_want, query.compact), (false, Some(50), true));
        }
    }

    #[test]
    fn scrape_url_follows_bep_48() {
        let hashes = [PARAMS.info_hash, InfoHash([1; 20])];
        for (path, before) in [
            ("/announce", "/scrape?info_hash="),
            ("/x/announce.php", "/x/scrape.php?info_hash="),
            ("/announce/announce?k=1", "/announce/scrape?k=1&info_hash="),
            ("/a", "/a/scrape?info_hash="),
        ] {
            let target = target(|out| scrape_target(out, path, hashes));
            assert!(target.starts_with(before), "{target}");
            let query = ScrapeQuery::parse(target.split_once('?').unwrap().1.as_bytes(), 10).unwrap();
            assert_eq!(query.info_hashes, hashes);
        }
    }

    #[test]
    fn long_url_spans_several_options() {
        let path = format!("/announce?k={}", "x".repeat(300));
        let options = url_data(&path);
        assert_eq!(options.len(), path.len() + 4);
        let joined: Vec<u8> = udp::Options::new(&options).url_data().flatten().copied().collect();
        assert_eq!(joined, path.as_bytes());
    }
}
