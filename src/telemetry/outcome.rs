//! What became of a client request, in the terms that metrics, traces and lookups share.

/// The type of a client request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, strum::IntoStaticStr)]
// These names are the values of the metric label `action`, and the names of request spans.
#[strum(const_into_str, serialize_all = "snake_case")]
pub enum Action {
    /// A request for a connection ID (BEP 15), or for a WebSocket.
    Connect,
    Announce,
    Scrape,
    /// A TLS handshake.
    Handshake,
    /// The delivery of a WebRTC offer to its recipient.
    Offer,
    /// The delivery of a WebRTC answer to its recipient.
    Answer,
    /// Any other request, input that was not understood, or what befalls a connection or an unread datagram.
    Other,
}

impl Action {
    /// All variants, in declaration order.
    pub const ALL: [Self; 7] =
        [Self::Connect, Self::Announce, Self::Scrape, Self::Handshake, Self::Offer, Self::Answer, Self::Other];
}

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
