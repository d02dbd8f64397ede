//! Every text that a tracker sends to a BitTorrent client.

use std::fmt;

macro_rules! messages {
    ($($variant:ident => $text:literal,)*) => {
        /// A failure reason, a warning or a reason to close a WebSocket.
        ///
        /// Tools delete a torrent if its tracker's message contains certain words. The encoders therefore accept no
        /// other text, and a test checks [`Self::ALL`] against the words under "Refusals" in `docs/guide/private.md`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum TrackerMessage {
            $(#[doc = concat!("`", $text, "`")] $variant,)*
        }

        impl TrackerMessage {
            /// All variants, in declaration order.
            pub const ALL: &[Self] = &[$(Self::$variant),*];

            /// Returns the text. It is ASCII, and has at most 90 bytes so that a BEP 15 error is no longer than the
            /// announce.
            pub const fn text(self) -> &'static str {
                match self {
                    $(Self::$variant => $text,)*
                }
            }
        }
    };
}

messages! {
    // Access control and load.
    BlockedNetwork => "this tracker does not serve your network",
    ClientRateLimit => "too many requests from your address",
    PrefixRateLimit => "too many requests from your network",
    UserRateLimit => "too many requests from your account",
    TorrentRateLimit => "too many announces for this torrent, try again later",
    BlockedClient => "this tracker does not serve your BitTorrent client",
    DeniedTorrent => "this tracker does not serve this torrent",
    FullScrapeDisabled => "full scrape is disabled; scrape single torrents instead",
    FullScrapeBusy => "too many concurrent full scrapes, try again later",
    Overloaded => "the tracker is overloaded, try again later",

    // HTTP.
    NotARequest => "not a request",
    NoSuchPage => "the announce endpoint is /announce",
    WrongMethod => "use GET or POST",
    UnreadableForm => "the form is too large, too slow or malformed",
    WrongPath => "wrong announce URL: its path is /announce/ followed by your passkey",
    TlsOff => "this port does not serve TLS",

    // Proxies.
    UntrustedProxyHeader => "unexpected proxy header",
    UpgradeStripped => "a proxy has removed the Upgrade header",
    ProxyOmitsAddress => "the proxy in front of this tracker does not send the client's address",
    ProxyHidesAddress => "the proxy in front of this tracker hides the client's address",
    ProxyGarblesAddress => "the proxy in front of this tracker sends a malformed client address",

    // Parameters.
    NoInfoHash => "info_hash is missing",
    InfoHashLength => "info_hash must be 20 raw bytes, percent-encoded",
    BadPeerId => "peer_id is missing or malformed",
    BadUploaded => "the upload counter is missing or malformed",
    BadDownloaded => "the download counter is missing or malformed",
    BadLeft => "left is missing or malformed",

    // UDP. A malformed datagram gets a reply only if that is no longer, so its messages are terse.
    BadConnectionId => "connection id expired, connect again",
    TooShort => "too short",
    NoMagic => "no magic",
    BadAction => "bad action",
    NoHash => "no hash",

    // WebTorrent.
    WebTorrentOff => "this tracker does not serve WebTorrent",
    DeniedOrigin => "this tracker does not serve this web site",
    BadHandshake => "invalid WebSocket handshake",
    Unintelligible => "expected a JSON announce or scrape, with an info_hash of 20 characters",
    BadField => "invalid request: check the types, that ids have 20 characters and SDPs at most 8192 bytes",
    IncompleteAnswer => "an answer needs to_peer_id and offer_id",
    TooManyInfoHashes => "too many info hashes",
    SocketRateLimit => "too many requests from your address or network",
    TooManyPeers => "too many torrents or peers from your address",
    NodeFull => "the tracker is full, try again later",

    // Private mode. A node that lacks a row cannot tell whether it is on its way, so it asks the client to try again.
    NoCredential => "this tracker is private: use the announce URL with your passkey",
    UnknownPasskey => "the tracker does not know your passkey: try again later, or download the torrent again",
    ExpiredPasskey => "your passkey was replaced and has expired: download the torrent from the site again",
    InvalidToken => "invalid token: try again later, or download the torrent from the site again",
    TokenLifetime => "your token is valid for longer than this tracker allows",
    ExpiredToken => "your token has expired: download the torrent from the site again",
    Revoked => "your token or certificate was revoked: get a new one from the site",
    WrongTorrent => "your token is for a different torrent",
    TlsRequired => "this tracker requires HTTPS: download the torrent from the site again",
    UnknownUser => "the tracker does not know your account, try again later",
    Disabled => "your account is disabled",
    SeedOnly => "your account may seed, but not download",
    UnknownTorrent => "the tracker does not know this torrent, try again later",
    DeletedTorrent => "unregistered torrent",
    BannedClient => "this site does not allow your BitTorrent client",
    BannedPort => "this site does not allow your port: choose one from 49152 to 65535",
    Loading => "the tracker is starting, try again later",
    Excluded => "this server is out of service, try again later",
    Unrecorded => "the tracker cannot record your announce, try again later",

    // Warnings of private mode.
    Pending => "this torrent is awaiting moderation",
    Rejected => "this torrent was rejected by a moderator",
    Postponed => "this torrent was postponed by a moderator",
    DownloadSlots => "all your download slots are in use",
}

impl fmt::Display for TrackerMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.text())
    }
}
