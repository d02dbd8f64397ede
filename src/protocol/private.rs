//! The parts of a request that only a private tracker reads: the credential in its URL, and the transfer counters.
//!
//! ```
//! use tidings_protocol::private::{Endpoint, credential, split_path};
//!
//! assert_eq!(split_path(b"/KEY/announce"), Some((Endpoint::Announce, Some(&b"KEY"[..]))));
//! assert_eq!(credential(b"/announce", b"passkey=KEY&port=6881"), Some(&b"KEY"[..]));
//! ```

use std::borrow::Cow;

use percent_encoding::percent_decode;

use crate::TrackerMessage;
use crate::query::{number, pairs, parse_20_bytes};

/// Minimum length of a passkey, in bytes.
pub const MIN_PASSKEY_LEN: usize = 16;
/// xbtit uses the second, and some descendants of TBDev the third.
const PASSKEY_PARAMETERS: [&[u8]; 3] = [b"passkey", b"pid", b"torrent_pass"];

/// The resource that a path names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Endpoint {
    /// BEP 3.
    Announce,
    /// BEP 48.
    Scrape,
}

impl Endpoint {
    fn named(segment: &[u8]) -> Option<Self> {
        match segment {
            b"announce" | b"announce.php" => Some(Self::Announce),
            b"scrape" | b"scrape.php" => Some(Self::Scrape),
            _ => None,
        }
    }
}

/// Parses `/announce`, `/announce/KEY` and `/KEY/announce` into the endpoint and the key. `scrape` may stand for
/// `announce`, either may end in `.php`, and the last form may have further directories in front.
pub fn split_path(path: &[u8]) -> Option<(Endpoint, Option<&[u8]>)> {
    let mut segments = path.rsplit(|byte| *byte == b'/').filter(|segment| !segment.is_empty());
    let last = segments.next()?;
    let previous = segments.next();
    if let Some(endpoint) = Endpoint::named(last) {
        return Some((endpoint, previous));
    }
    let endpoint = Endpoint::named(previous?)?;
    segments.next().is_none().then_some((endpoint, Some(last)))
}

/// Returns the passkey or token in the path or, failing that, in the parameter `passkey`, `pid` or `torrent_pass`. It is
/// not percent-decoded.
pub fn credential<'a>(path: &'a [u8], query: &'a [u8]) -> Option<&'a [u8]> {
    let in_path = split_path(path).and_then(|(_, key)| key);
    // A shorter segment may be a directory, as in `/tracker/announce.php?passkey=KEY`.
    if in_path.is_some_and(|key| key.len() >= MIN_PASSKEY_LEN) {
        return in_path;
    }
    let parameter = pairs(query).find(|(name, value)| PASSKEY_PARAMETERS.contains(&&**name) && !value.is_empty());
    parameter.map(|(_, value)| value).or(in_path)
}

/// Splits the URL data of a UDP announce (BEP 41) into its path and query.
pub fn split_url(url: &[u8]) -> (&[u8], &[u8]) {
    memchr::memchr(b'?', url).map_or((url, &[]), |at| (&url[..at], &url[at + 1..]))
}

/// The identity and transfer counters in an announce.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transfer<'a> {
    /// The client's ID for this torrent.
    pub peer_id: [u8; 20],
    /// The decoded `key` parameter; empty if there is none.
    pub key: Cow<'a, [u8]>,
    /// Bytes uploaded since the client last reset its counters. A negative number is `u64::MAX`.
    pub uploaded: u64,
    /// Bytes downloaded, likewise.
    pub downloaded: u64,
    /// Bytes that failed the hash check; zero if not reported.
    pub corrupt: u64,
    /// Bytes left to download; huge while the size is unknown.
    pub left: u64,
    /// The `tracker id` of an earlier reply (BEP 3); empty if there is none.
    pub tracker_id: &'a [u8],
}

/// A parameter that accounting needs is missing or malformed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct MissingParameter(pub TrackerMessage);

impl<'a> Transfer<'a> {
    /// Parses an HTTP query string without the leading `?`. If a key is repeated, the last value wins.
    ///
    /// # Errors
    /// If `peer_id`, `uploaded`, `downloaded` or `left` is missing or malformed.
    pub fn from_query(query: &'a [u8]) -> Result<Self, MissingParameter> {
        let mut peer_id: &[u8] = &[];
        let mut key: &[u8] = &[];
        let mut uploaded: &[u8] = &[];
        let mut downloaded: &[u8] = &[];
        let mut corrupt: &[u8] = &[];
        let mut left: &[u8] = &[];
        let mut tracker_id: &[u8] = &[];
        for (name, value) in pairs(query) {
            *match &*name {
                b"peer_id" => &mut peer_id,
                b"key" => &mut key,
                b"uploaded" => &mut uploaded,
                b"downloaded" => &mut downloaded,
                b"corrupt" => &mut corrupt,
                b"left" => &mut left,
                b"trackerid" => &mut tracker_id,
                _ => continue,
            } = value;
        }
        let counter = |value: &[u8], message| match value.strip_prefix(b"-") {
            Some(digits) => number(digits).map(|_| u64::MAX).ok_or(MissingParameter(message)),
            None => number(value).ok_or(MissingParameter(message)),
        };
        Ok(Self {
            peer_id: parse_20_bytes(peer_id).ok_or(MissingParameter(TrackerMessage::BadPeerId))?,
            key: percent_decode(key).into(),
            uploaded: counter(uploaded, TrackerMessage::BadUploaded)?,
            downloaded: counter(downloaded, TrackerMessage::BadDownloaded)?,
            corrupt: number(corrupt).unwrap_or_default(),
            left: counter(left, TrackerMessage::BadLeft)?,
            tracker_id,
        })
    }

    /// Reads a UDP announce (BEP 15).
    ///
    /// # Errors
    /// If the datagram is too short.
    pub fn from_datagram(datagram: &'a [u8]) -> Result<Self, MissingParameter> {
        let fields: &[u8; 92] = datagram.first_chunk().ok_or(MissingParameter(TrackerMessage::TooShort))?;
        let counter = |at: usize| u64::from_be_bytes(std::array::from_fn(|byte| fields[at + byte]));
        Ok(Self {
            peer_id: std::array::from_fn(|byte| fields[36 + byte]),
            key: fields[88..].into(),
            downloaded: counter(56),
            left: counter(64),
            uploaded: counter(72),
            corrupt: 0,
            tracker_id: &[],
        })
    }
}

/// One client of one user, to which a peer of a private tracker belongs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UserClient {
    /// The user's ID, or zero for the bearer of an invite token.
    pub user: u32,
    /// A hash of the peer ID. It only has to tell apart the clients of one user.
    pub client: u32,
}

impl UserClient {
    /// Identifies the client with this peer ID.
    pub fn new(user: u32, peer_id: &[u8; 20]) -> Self {
        // FNV-1a.
        let client =
            peer_id.iter().fold(0x811c_9dc5, |hash: u32, byte| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193));
        Self { user, client }
    }

    /// Returns the user and the client in network byte order.
    pub fn to_bytes(self) -> [u8; 8] {
        (u64::from(self.user) << 32 | u64::from(self.client)).to_be_bytes()
    }

    /// Decodes the output of [`UserClient::to_bytes`].
    pub fn from_bytes(bytes: [u8; 8]) -> Self {
        let number = u64::from_be_bytes(bytes);
        Self { user: (number >> 32) as u32, client: number as u32 }
    }
}

/// What a private tracker adds to an announce on its way to the swarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UserAnnounce {
    /// Whose peer it is.
    pub client: UserClient,
    /// Present if the announce is recorded and the event stream is enabled.
    pub counters: Option<ByteCounters>,
}

/// The byte counters of one announce (BEP 3).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ByteCounters {
    /// The `uploaded` parameter.
    pub uploaded: u64,
    /// The `downloaded` parameter.
    pub downloaded: u64,
    /// The `left` parameter.
    pub left: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_credential_in_each_url_form() {
        const KEY: &str = "0123456789abcdef";
        let find = |url: &str| {
            let url = url.replace("KEY", KEY);
            let (path, query) = split_url(url.as_bytes());
            credential(path, query).map(<[u8]>::to_vec)
        };
        for url in [
            "/announce/KEY",
            "/KEY/announce/",
            "//scrape/KEY?passkey=other",
            "/KEY/scrape?info_hash=x",
            "/announce?passkey=KEY?info_hash=x",
            "/announce?port=1&passkey=KEY",
            "/announce.php?passkey=KEY",
            "/announce.php/KEY",
            "/scrape.php?torrent_pass=KEY",
            "/tracker/announce.php?pid=KEY",
            "/tracker.php/KEY/announce",
        ] {
            assert_eq!(find(url), Some(KEY.into()), "{url}");
        }
        for url in ["/announce/K.1", "/K.1/announce/", "/K.1/scrape?info_hash=x", "/announce?port=1&passkey=K.1"] {
            assert_eq!(find(url), Some(b"K.1".into()), "{url}");
        }
        for url in ["", "/announce", "/announce/?passkey=", "/KEY/L", "/announce/KEY/users", "/x/announce/KEY"] {
            assert_eq!(find(url), None, "{url}");
        }
    }

    #[test]
    fn parses_counters() {
        let query = "peer_id=-TR3000-0123456789ab&key=%41b&uploaded=-1&downloaded=2&left=3&corrupt=4&trackerid=t";
        let it = Transfer::from_query(query.as_bytes()).unwrap();
        assert_eq!([it.uploaded, it.downloaded, it.left, it.corrupt], [u64::MAX, 2, 3, 4]);
        assert_eq!((&*it.key, it.tracker_id), (&b"Ab"[..], &b"t"[..]));
        for (name, message) in [
            ("peer_id", TrackerMessage::BadPeerId),
            ("uploaded", TrackerMessage::BadUploaded),
            ("downloaded", TrackerMessage::BadDownloaded),
            ("left", TrackerMessage::BadLeft),
        ] {
            assert_eq!(Transfer::from_query(format!("{query}&{name}=x").as_bytes()), Err(MissingParameter(message)));
        }
    }
}
