//! How a request can end: the [`Reason`] that an operator sees, and the [`Refusal`] that its client gets.
//!
//! Several refusals can share a reason, because a client needs to know what to do next, and a metric needs few labels. A
//! new refusal is one row in the second table below, and a new reason is one row in the first.

#![expect(missing_docs, reason = "strum does not document `Outcome::into_str`")]

use std::fmt;

use crate::private::MissingParameter;
use crate::query::QueryError;

/// The class of a [`Reason`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr)]
// These names are the values of the metric label `outcome`.
#[strum(const_into_str, serialize_all = "snake_case")]
pub enum Outcome {
    /// The client got what it asked for.
    Ok,
    /// A rule turned the request down.
    Refused,
    /// The request was not understood, or the client did not wait.
    Invalid,
    /// The tracker could not serve a valid request. Only this counts against availability.
    Failed,
}

/// What a [`Reason`] says about the service that clients get. Health conditions judge each reason by it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Harm {
    /// The client was served as it should be.
    None,
    /// Scanners and stray traffic cause it all the time, so it raises no condition.
    Noise,
    /// A rule, a limit or a network set-up has applied, which the operator may intend.
    Policy,
    /// A real client went without what it needed, which no operator intends.
    Fault,
}

macro_rules! reasons {
    ($($variant:ident, $label:literal, $outcome:ident, $harm:ident, $explanation:literal;)*) => {
        /// Why a request ended as it did, or a [warning](Self::is_warning) about an announce that was served.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Reason {
            $(#[doc = $explanation] $variant,)*
        }

        impl Reason {
            /// All variants, in declaration order.
            pub const ALL: [Self; [$($label),*].len()] = [$(Self::$variant),*];

            /// Returns the value of the metric label `reason`.
            pub const fn label(self) -> &'static str {
                match self {
                    $(Self::$variant => $label,)*
                }
            }

            /// Returns the class of the reason.
            pub const fn outcome(self) -> Outcome {
                match self {
                    $(Self::$variant => Outcome::$outcome,)*
                }
            }

            /// Returns what the reason says about the service that clients get.
            pub const fn harm(self) -> Harm {
                match self {
                    $(Self::$variant => Harm::$harm,)*
                }
            }

            /// Returns a clause that explains the reason to an operator.
            pub const fn explanation(self) -> &'static str {
                match self {
                    $(Self::$variant => $explanation,)*
                }
            }
        }
    };
}

reasons! {
    Served, "served", Ok, None, "it was served";
    Stale, "stale", Ok, Fault, "no holder of the partition was reachable, so the reply came from stale data";
    StoreFull, "store_full", Ok, Fault, "the peer was not stored: the node has reached limits.max_swarms or limits.max_peers";
    SwarmFull, "swarm_full", Ok, Policy, "the peer was not stored: the swarm has a million peers";
    HostLimit, "host_limit", Ok, Policy, "the peer was not stored: its host, prefix or user has used up its allowance (limits.max_swarm_peers_per_host, limits.max_peers_per_host), or holds too much of a node that is filling up";
    UntrustedProxy, "untrusted_proxy", Ok, Fault, "the client got a proxy's address and shares its limits: the request has a forwarding header, but its source is not in announce.trusted_proxies";
    Moderation, "moderation", Ok, None, "the reply had no peers: the torrent is not approved";
    DownloadSlots, "download_slots", Ok, None, "the reply had no peers: all of the user's download slots are in use";
    StopIgnored, "stop_ignored", Ok, Fault, "a stop was acknowledged, but not recorded or not applied";
    Retransmission, "retransmission", Ok, Fault, "the client had to repeat itself: packets from this node get lost on their way, or arrive too late";
    BlockedNetwork, "blocked_network", Refused, Policy, "the address is in a blocked network";
    ClientRateLimit, "client_rate_limit", Refused, Policy, "the host, its prefix or the user is over rate_limit.requests_per_second";
    OverShare, "over_share", Refused, Policy, "the host or its prefix had more than its share of a queue";
    TorrentRateLimit, "torrent_rate_limit", Refused, Policy, "the torrent is over rate_limit.torrent_announces_per_second";
    BlockedClient, "blocked_client", Refused, Policy, "the client software is blocked";
    BlockedPort, "blocked_port", Refused, Policy, "the site does not allow the peer's port";
    DeniedTorrent, "denied_torrent", Refused, Policy, "the torrent is denied, or missing from the allow list";
    Evicted, "evicted", Refused, Policy, "a connection was closed at a limit, because it had sent no request, or its host or prefix held more than its share of the connections or their memory";
    ConnectionLimit, "connection_limit", Refused, Fault, "a connection in use was closed because the node is at limits.max_http_connections, which a low limit on open files (LimitNOFILE) reduces";
    ConnectionMemory, "connection_memory", Refused, Fault, "a connection in use was closed because the node is at limits.max_connection_memory";
    WebTorrentOff, "webtorrent_off", Refused, Policy, "the client asked for a WebSocket, but announce.webtorrent is off";
    DeniedOrigin, "denied_origin", Refused, Policy, "the web page that asked for a WebSocket is not in announce.webtorrent_origins";
    TooManyPeers, "too_many_peers", Refused, Policy, "the WebRTC peer's host or prefix has used up its allowance (limits.max_swarm_peers_per_host, limits.max_peers_per_host)";
    NodeFull, "node_full", Refused, Fault, "the node has no room for another WebRTC peer (limits.max_peers)";
    QueueFull, "queue_full", Refused, Policy, "a WebRTC offer or answer was dropped: its recipient was not reading, or its sender had used up its share of a queue";
    NodeUnreachable, "node_unreachable", Refused, Fault, "a WebRTC offer or answer was dropped: its recipient's node did not confirm it, or the link to that node was congested";
    NoCredential, "no_credential", Refused, Noise, "the request had no passkey, token or certificate";
    WrongCredential, "wrong_credential", Refused, Policy, "the passkey or token is unknown or invalid";
    ExpiredCredential, "expired_credential", Refused, Policy, "the credential has expired or was revoked";
    TlsRequired, "tls_required", Refused, Policy, "the credential was not encrypted, and private.require_tls is set";
    UnknownUser, "unknown_user", Refused, Policy, "the user does not exist";
    DisabledUser, "disabled_user", Refused, Policy, "the user or their group is disabled";
    SeedOnly, "seed_only", Refused, Policy, "the user may seed, but not download";
    UnregisteredTorrent, "unregistered_torrent", Refused, Policy, "the torrent is not registered";
    WrongTorrent, "wrong_torrent", Refused, Policy, "the token is for another torrent";
    FullScrape, "full_scrape", Refused, Noise, "full scrapes are disabled, or too many are running";
    BadProxy, "bad_proxy", Refused, Fault, "a trusted proxy sent no valid client address";
    UntrustedProxyHeader, "untrusted_proxy_header", Refused, Fault, "it has a PROXY or Simple Proxy Protocol header that is not expected on this port or from this source: see announce.proxy_protocol, announce.udp_proxy_listen and announce.trusted_proxies";
    MissingProxyHeader, "missing_proxy_header", Refused, Fault, "a trusted proxy left out the header that announce.proxy_protocol or announce.udp_proxy_listen requires";
    UpgradeStripped, "upgrade_stripped", Refused, Fault, "the request for a WebSocket has no Upgrade header, which a proxy must pass on";
    BadConnectionId, "bad_connection_id", Invalid, Fault, "the connection ID is expired or for another address, or the node that issued it has another connection ID key or clock";
    ForeignConnectionId, "foreign_connection_id", Invalid, Noise, "the connection ID is made up, days old or from other tracker software";
    CertificateRejected, "certificate_rejected", Invalid, Fault, "the client broke off the TLS handshake on seeing the certificate, which may lack its intermediate, have expired or be for another name: see tls.cert_file";
    TlsIncompatible, "tls_incompatible", Invalid, Fault, "the client and the node have no TLS version, cipher suite, key type or application protocol in common";
    HandshakeTimeout, "handshake_timeout", Invalid, Fault, "the TLS handshake stalled after the client's hello, as happens if large packets are lost (MTU)";
    HandshakeAbandoned, "handshake_abandoned", Invalid, Noise, "the client hung up on seeing the certificate and gave no reason, as do scanners and some clients that reject it";
    BadHandshake, "bad_handshake", Invalid, Noise, "the TLS handshake was invalid, or failed for a client that named no server, as scanners do";
    TlsOff, "tls_off", Invalid, Noise, "the client began a TLS handshake, but neither tls.cert_file nor tls.shared is set";
    NoRequest, "no_request", Invalid, Noise, "the connection was closed or timed out before its first request";
    ReplyUndelivered, "reply_undelivered", Invalid, Fault, "the connection ended with a reply that the client had not read or acknowledged, as happens if large packets are lost (MTU)";
    SocketCut, "socket_cut", Invalid, Fault, "a quiet WebSocket with peers ended without a close frame, as happens if a proxy, load balancer or NAT has an idle timeout below the 25 s between pings";
    PingTimeout, "ping_timeout", Invalid, Noise, "the client of a WebSocket stopped answering pings, and did not return within two minutes or before its connection broke";
    RecipientGone, "recipient_gone", Invalid, Noise, "a WebRTC offer or answer was dropped: its recipient had closed its socket or left the swarm";
    ConnectUnsent, "connect_unsent", Invalid, Noise, "the kernel did not send the reply to a UDP connect: a route is missing, a firewall rule or a full conntrack table is in the way, or its source is forged";
    BadParameter, "bad_parameter", Invalid, Policy, "a tracker client sent an invalid parameter, such as its info_hash; traces show which, and the client software";
    WrongPath, "wrong_path", Invalid, Policy, "a request to a private tracker has an info_hash, but not the path of an announce or scrape: torrents have a wrong URL, or a proxy rewrites the path";
    Malformed, "malformed", Invalid, Noise, "it is not a tracker request";
    Discarded, "discarded", Invalid, Noise, "the datagram is oversized, has source port 0, or came straight to a port in announce.udp_proxy_listen";
    UnexpectedAnswer, "unexpected_answer", Invalid, Noise, "the WebTorrent answer matches no offer that its socket was sent in the last two minutes";
    FloodDropped, "flood_dropped", Invalid, Noise, "a datagram was dropped because the receive queue was full, and by estimate belonged to the burst or flood that had filled it";
    Cancelled, "cancelled", Invalid, Noise, "the client went away before the reply";
    Overloaded, "overloaded", Failed, Fault, "a queue on the node was full, or an owner actor was too busy to answer a scrape";
    TooManyHandshakes, "too_many_handshakes", Failed, Fault, "its TLS handshake could not begin within 2 s, because the thread was busy with others";
    NoCertificate, "no_certificate", Failed, Fault, "the node has no TLS certificate yet: tls.shared is set, but none has been shared with it";
    AcceptFailed, "accept_failed", Failed, Fault, "the node could not accept a connection, usually because it has reached its limit on open files (LimitNOFILE)";
    ListenQueueFull, "listen_queue_full", Failed, Fault, "the kernel dropped a connection attempt because the listen queue was full: the node lacks CPU time, or net.core.somaxconn is low";
    ReceiveQueueFull, "receive_queue_full", Failed, Fault, "a datagram was dropped because the socket's receive queue was full or no longer drained: the node lacks CPU time, or net.core.rmem_max is low";
    SendDenied, "send_denied", Failed, Fault, "the kernel refused to send a UDP reply, because of a firewall rule or a full conntrack table";
    SendUnroutable, "send_unroutable", Failed, Fault, "the kernel had no route or source address for a UDP reply";
    SendFailed, "send_failed", Failed, Fault, "the kernel could not send a UDP reply: the send buffer was full, or the reply was too large";
    EmergencyRateLimit, "emergency_rate_limit", Failed, Policy, "the node is over emergency.max_requests_per_second";
    Late, "late", Failed, Fault, "it waited for more than a minute on a node that was paused, so its client has long given up";
    Timeout, "timeout", Failed, Fault, "the owner did not reply in time";
    Loading, "loading", Failed, Fault, "the node was still loading the access lists, or the users and torrents";
    Unrecorded, "unrecorded", Failed, Fault, "no node could store the announce for accounting";
    Lost, "lost", Failed, Fault, "its owner actor crashed or the node stopped";
}

impl Reason {
    /// Whether this is noted in addition to the outcome of an announce: it was served, but may have been of no use.
    pub const fn is_warning(self) -> bool {
        matches!(self.outcome(), Outcome::Ok) && !matches!(self, Self::Served | Self::Stale)
    }

    /// Returns the reason with this [label](Self::label).
    pub fn from_label(label: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|reason| reason.label() == label)
    }
}

/// When a refused client should repeat its request (BEP 31).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retry {
    /// The same request would fail again, so the client is told no time.
    Futile,
    /// The cause will pass, or a change that has not reached this node yet may lift it.
    Soon,
    /// The request will hardly be served again, but its client goes on sending it.
    Late,
}

macro_rules! refusals {
    (
        with_own_text { $($(#[$own_doc:meta])* $own:ident, $own_reason:ident, $own_retry:ident, $own_text:literal;)* }
        with_shared_text { $($(#[$doc:meta])* $sharing:ident, $reason:ident, $retry:ident, $shared:ident;)* }
        with_any_text { $($(#[$any_doc:meta])* $any:ident, $any_reason:ident, $any_retry:ident;)* }
        other_texts { $($other:ident, $other_text:literal;)* }
    ) => {
        /// A request that is not served, on any transport.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
        #[error("{}", self.message())]
        pub enum Refusal {
            $($(#[$own_doc])* #[doc = concat!("`", $own_text, "`")] $own,)*
            $($(#[$doc])* $sharing,)*
            $($(#[$any_doc])* $any(TrackerMessage),)*
        }

        impl Refusal {
            /// Returns what the client is told.
            pub const fn message(self) -> TrackerMessage {
                match self {
                    $(Self::$own => TrackerMessage::$own,)*
                    $(Self::$sharing => TrackerMessage::$shared,)*
                    $(Self::$any(message) => message,)*
                }
            }

            /// Returns the reason with which the request is counted.
            pub const fn reason(self) -> Reason {
                match self {
                    $(Self::$own => Reason::$own_reason,)*
                    $(Self::$sharing => Reason::$reason,)*
                    $(Self::$any(_) => Reason::$any_reason,)*
                }
            }

            /// Returns when the client should try again.
            pub const fn retry(self) -> Retry {
                match self {
                    $(Self::$own => Retry::$own_retry,)*
                    $(Self::$sharing => Retry::$retry,)*
                    $(Self::$any(_) => Retry::$any_retry,)*
                }
            }
        }

        /// Every text that a tracker sends to a client: a failure reason, a warning or a reason to close a WebSocket.
        ///
        /// Tools delete a torrent if its tracker's message contains certain words. The encoders therefore accept no
        /// other text, and a test checks [`Self::ALL`] against the words in `tests/testkit/cleaners.md`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum TrackerMessage {
            $(#[doc = concat!("`", $own_text, "`")] $own,)*
            $(#[doc = concat!("`", $other_text, "`")] $other,)*
        }

        impl TrackerMessage {
            /// All variants, in declaration order.
            pub const ALL: &[Self] = &[$(Self::$own,)* $(Self::$other,)*];

            /// Returns the text. It is ASCII, and has at most 90 bytes so that a BEP 15 error is no longer than the
            /// announce.
            pub const fn text(self) -> &'static str {
                match self {
                    $(Self::$own => $own_text,)*
                    $(Self::$other => $other_text,)*
                }
            }
        }
    };
}

// A row has the name of the refusal, its `Reason`, its `Retry` and its text.
refusals! {
    with_own_text {
        BlockedNetwork, BlockedNetwork, Futile, "this tracker does not serve your network";
        ClientRateLimit, ClientRateLimit, Soon, "too many requests from your address";
        PrefixRateLimit, ClientRateLimit, Soon, "too many requests from your network";
        UserRateLimit, ClientRateLimit, Soon, "too many requests from your account";
        TorrentRateLimit, TorrentRateLimit, Soon, "too many announces for this torrent, try again later";
        /// The peer id or user agent has a blocked prefix.
        BlockedClient, BlockedClient, Futile, "this tracker does not serve your BitTorrent client";
        /// The info hash is on a deny list.
        DeniedTorrent, DeniedTorrent, Late, "this tracker does not serve this torrent";
        BadConnectionId, BadConnectionId, Futile, "connection id expired, connect again";
        UntrustedProxyHeader, UntrustedProxyHeader, Futile, "unexpected proxy header";
        /// The client asks for a WebSocket, but the HTTP frontend has no upgrade handler.
        WebTorrentOff, WebTorrentOff, Futile, "this tracker does not serve WebTorrent";
        /// The page that opens the WebSocket is not among the allowed origins.
        DeniedOrigin, DeniedOrigin, Futile, "this tracker does not serve this web site";
        UpgradeStripped, UpgradeStripped, Futile, "a proxy has removed the Upgrade header";
        TlsOff, TlsOff, Futile, "this port does not serve TLS";
        FullScrapeDisabled, FullScrape, Futile, "full scrape is disabled; scrape single torrents instead";
        /// Clients can cause this at will, so it must not count against availability.
        FullScrapeBusy, FullScrape, Soon, "too many concurrent full scrapes, try again later";
        WrongPath, WrongPath, Futile, "wrong announce URL: its path is /announce/ followed by your passkey";

        // Private mode. A node that lacks a row cannot tell whether it is on its way, so it asks the client to try again.
        NoCredential, NoCredential, Futile, "this tracker is private: use the announce URL with your passkey";
        UnknownPasskey, WrongCredential, Soon, "the tracker does not know your passkey: try again later, or download the torrent again";
        ExpiredPasskey, ExpiredCredential, Futile, "your passkey was replaced and has expired: download the torrent from the site again";
        InvalidToken, WrongCredential, Soon, "invalid token: try again later, or download the torrent from the site again";
        TokenLifetime, WrongCredential, Futile, "your token is valid for longer than this tracker allows";
        ExpiredToken, ExpiredCredential, Futile, "your token has expired: download the torrent from the site again";
        Revoked, ExpiredCredential, Futile, "your token or certificate was revoked: get a new one from the site";
        WrongTorrent, WrongTorrent, Futile, "your token is for a different torrent";
        TlsRequired, TlsRequired, Futile, "this tracker requires HTTPS: download the torrent from the site again";
        UnknownUser, UnknownUser, Soon, "the tracker does not know your account, try again later";
        Disabled, DisabledUser, Soon, "your account is disabled";
        SeedOnly, SeedOnly, Soon, "your account may seed, but not download";
        UnknownTorrent, UnregisteredTorrent, Soon, "the tracker does not know this torrent, try again later";
        /// Makes Transmission stop announcing, and clean-up tools delete the data.
        DeletedTorrent, UnregisteredTorrent, Futile, "unregistered torrent";
        BannedClient, BlockedClient, Futile, "this site does not allow your BitTorrent client";
        BannedPort, BlockedPort, Futile, "this site does not allow your port: choose one from 49152 to 65535";
        Loading, Loading, Soon, "the tracker is starting, try again later";
        Excluded, Loading, Soon, "this server is out of service, try again later";
        Unrecorded, Unrecorded, Soon, "the tracker cannot record your announce, try again later";
    }
    with_shared_text {
        /// The node-wide request rate limit of emergency mode is exceeded.
        EmergencyRateLimit, EmergencyRateLimit, Soon, Overloaded;
        /// The info hash is missing from the allow list, to which it may be added at any moment.
        UnlistedTorrent, DeniedTorrent, Soon, DeniedTorrent;
        /// The connection ID cannot have been issued by this cluster recently.
        ForeignConnectionId, ForeignConnectionId, Futile, BadConnectionId;
        /// No owner has replied in time.
        Unavailable, Overloaded, Soon, Overloaded;
    }
    with_any_text {
        /// Nothing shows that the sender is a tracker client.
        Malformed, Malformed, Futile;
        /// A tracker client has sent an invalid parameter.
        BadParameter, BadParameter, Futile;
        /// A trusted proxy has sent no usable client address.
        BadProxy, BadProxy, Futile;
    }
    other_texts {
        // Warnings of private mode.
        Pending, "this torrent is awaiting moderation";
        Rejected, "this torrent was rejected by a moderator";
        Postponed, "this torrent was postponed by a moderator";
        DownloadSlots, "all your download slots are in use";

        // Load.
        Overloaded, "the tracker is overloaded, try again later";

        // HTTP.
        NotARequest, "not a request";
        NoSuchPage, "the announce endpoint is /announce";
        WrongMethod, "use GET or POST";
        UnreadableForm, "the form is too large, too slow or malformed";

        // Proxies.
        ProxyOmitsAddress, "the proxy in front of this tracker does not send the client's address";
        ProxyHidesAddress, "the proxy in front of this tracker hides the client's address";
        ProxyGarblesAddress, "the proxy in front of this tracker sends a malformed client address";

        // Parameters.
        NoInfoHash, "info_hash is missing";
        InfoHashLength, "info_hash must be 20 raw bytes, percent-encoded";
        BadPeerId, "peer_id is missing or malformed";
        BadUploaded, "the upload counter is missing or malformed";
        BadDownloaded, "the download counter is missing or malformed";
        BadLeft, "left is missing or malformed";

        // UDP. A malformed datagram gets a reply only if that is no longer, so its messages are terse.
        TooShort, "too short";
        NoMagic, "no magic";
        BadAction, "bad action";
        NoHash, "no hash";

        // WebTorrent.
        BadHandshake, "invalid WebSocket handshake";
        Unintelligible, "expected a JSON announce or scrape, with an info_hash of 20 characters";
        BadField, "invalid request: check the types, that ids have 20 characters and SDPs at most 8192 bytes";
        IncompleteAnswer, "an answer needs to_peer_id and offer_id";
        TooManyInfoHashes, "too many info hashes";
        SocketRateLimit, "too many requests from your address or network";
        TooManyPeers, "too many torrents or peers from your address";
        NodeFull, "the tracker is full, try again later";
    }
}

impl Refusal {
    /// Whether the sender is refused whatever it asks for.
    pub const fn is_about_sender(self) -> bool {
        matches!(self.reason(), Reason::BlockedNetwork | Reason::ClientRateLimit)
    }

    /// Whether the rule protects against floods. Such refusals must stay cheap: they get no UDP reply.
    pub const fn is_flood_control(self) -> bool {
        self.is_about_sender() || matches!(self, Self::EmergencyRateLimit | Self::TorrentRateLimit)
    }
}

impl From<QueryError> for Refusal {
    fn from(error: QueryError) -> Self {
        match error {
            QueryError::NoInfoHash => Self::Malformed(error.message()),
            QueryError::InfoHashLength => Self::BadParameter(error.message()),
        }
    }
}

impl From<MissingParameter> for Refusal {
    fn from(MissingParameter(message): MissingParameter) -> Self {
        Self::BadParameter(message)
    }
}

impl fmt::Display for TrackerMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.text())
    }
}
