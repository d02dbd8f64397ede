//! Datagrams that come through a scrubbing service, with a header of the Simple Proxy Protocol that names their client.
//!
//! They have sockets of their own, so that other datagrams do not get slower. Each is answered separately, which costs
//! more than the batches of the other frontend: about as much as an HTTP request without its text.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use tokio::net::UdpSocket;
use tokio::sync::Semaphore;
use tokio::time::sleep;

use super::context::UdpContext;
use super::metrics::{BatchCounts, Outcome};
use super::{BAD_CONNECTION_ID, FORBIDDEN, FORBIDDEN_CLIENT, MAX_REQUEST};
use crate::access::RequestKind;
use crate::partition::{Answers, Tally, jittered};
use tidings_common::clock::Pauses;
use tidings_protocol::answered_by::WHICH_NODE;
use tidings_protocol::spp::{self, HEADER_LEN};
use tidings_protocol::udp::{self, ParseError, Request, TransactionId};
use tidings_protocol::{Family, InfoHash, PeerAddr};
use tidings_swarm::SAMPLED;

/// Requests of one socket that are answered at a time.
const IN_FLIGHT: usize = 1024;
/// The pause after an error that may last, such as a lack of memory.
const ERROR_PAUSE: Duration = Duration::from_millis(10);

/// One socket for proxies.
pub struct ProxiedFrontend {
    pub context: Arc<UdpContext>,
    /// The networks whose headers are believed. Datagrams from others are dropped.
    pub proxies: Vec<IpNet>,
    pub answers: Arc<Answers>,
    /// The pauses of the thread that it runs on.
    pub pauses: Arc<Pauses>,
}

impl ProxiedFrontend {
    /// Serves until it is aborted.
    pub async fn run(self: Arc<Self>, socket: Arc<UdpSocket>) {
        let in_flight = Arc::new(Semaphore::new(IN_FLIGHT));
        let mut buffer = vec![0; HEADER_LEN + MAX_REQUEST];
        loop {
            let Ok((length, proxy)) = socket.recv_from(&mut buffer).await else {
                sleep(ERROR_PAUSE).await;
                continue;
            };
            let is_proxy = self.proxies.iter().any(|net| net.contains(&proxy.ip().to_canonical()));
            let Some((header, client, sent)) = spp::split(&buffer[..length]).filter(|_| is_proxy) else {
                self.count(proxy, Outcome::Unanswerable);
                continue;
            };
            // The semaphore is never closed.
            let Ok(permit) = in_flight.clone().acquire_owned().await else { return };
            let (shared, socket, header, sent) = (self.clone(), socket.clone(), *header, sent.to_vec());
            tokio::spawn(async move {
                let _permit = permit;
                let mut reply = header.to_vec();
                let outcome = shared.answer(client, &sent, &mut reply).await;
                shared.count(client, outcome);
                if rand::random::<u32>().is_multiple_of(SAMPLED as u32) {
                    shared.context.count_client(client.ip(), &sent, outcome, shared.context.clock.now());
                }
                if reply.len() > HEADER_LEN {
                    // If this fails, the reply is lost, as any datagram may be.
                    let _: io::Result<_> = socket.send_to(&reply, proxy).await;
                }
            });
        }
    }

    fn count(&self, client: SocketAddr, outcome: Outcome) {
        let mut counts = BatchCounts::default();
        counts.count(outcome, 1);
        self.context.metrics[usize::from(client.is_ipv6())].add(&counts);
    }

    /// Appends the reply to a request, if it gets one.
    async fn answer(&self, client: SocketAddr, data: &[u8], out: &mut Vec<u8>) -> Outcome {
        let (context, now, ip) = (&*self.context, self.context.clock.now(), client.ip());
        let lists = context.access.all_lists();
        let refuse = |out: &mut Vec<u8>, id: TransactionId, message| udp::write_error(out, id, message, data.len());
        let proven = |id| context.connection_ids.load().check(id, ip, now.wall_seconds());
        let admit = |asked| {
            let refused = |refusal| Outcome::refused(refusal, asked);
            context.access.admit(&lists, asked, ip, now.uptime).err().map(refused)
        };
        match udp::parse_request(data) {
            Ok(Request::Connect { transaction_id }) => {
                if let Some(refused) = admit(RequestKind::Connect) {
                    return refused;
                }
                let id = context.connection_ids.load().make(ip, now.wall_seconds());
                udp::write_connect(out, transaction_id, id);
                Outcome::Connect
            }
            Ok(
                Request::Announce(udp::Announce { connection_id, transaction_id, .. })
                | Request::Scrape { connection_id, transaction_id, .. },
            ) if !proven(connection_id) => {
                if let Some(refused) = admit(RequestKind::Connect) {
                    return refused;
                }
                refuse(out, transaction_id, BAD_CONNECTION_ID);
                Outcome::BadConnectionId
            }
            // See the other frontend.
            Ok(Request::Announce(_)) if self.is_late(now.uptime) => Outcome::Late,
            Ok(Request::Announce(request)) => {
                if let Some(refused) = admit(RequestKind::Announce) {
                    return refused;
                }
                if !context.access.admit_torrent(&request.info_hash, ip, now.uptime) {
                    return Outcome::LimitedAnnounce;
                }
                let is_served = lists.serve(|| udp::announced_peer_id(data));
                if !is_served || !lists.permits(&request.info_hash) {
                    refuse(out, request.transaction_id, if is_served { FORBIDDEN } else { FORBIDDEN_CLIENT });
                    return Outcome::Forbidden;
                }
                self.announce(&request, client, now.uptime, out).await
            }
            Ok(Request::Scrape { transaction_id, info_hashes, .. }) => {
                if let Some(refused) = admit(RequestKind::Scrape) {
                    return refused;
                }
                let reply_bytes = context.reply_bytes - HEADER_LEN;
                if *info_hashes == [WHICH_NODE.0] {
                    udp::write_error(out, transaction_id, &context.answered_by.to_string(), reply_bytes);
                    return Outcome::Scrape;
                }
                let fits = udp::max_scrape(reply_bytes).min(info_hashes.len());
                let info_hashes: Vec<_> = info_hashes[..fits].iter().copied().map(InfoHash).collect();
                let Ok(counts) = context.router.scrape(family(client), &info_hashes).await else {
                    return Outcome::Shed;
                };
                udp::write_scrape(out, transaction_id);
                for (info_hash, counts) in info_hashes.iter().zip(counts) {
                    let shown = if lists.permits(info_hash) { counts } else { Default::default() };
                    udp::write_scrape_entry(out, &shown);
                }
                Outcome::Scrape
            }
            Err(ParseError::Sendable { connection_id, transaction_id, reason }) => {
                if proven(connection_id) {
                    refuse(out, transaction_id, reason.message());
                }
                Outcome::Malformed
            }
            Err(ParseError::Unsendable(_)) => Outcome::Malformed,
        }
    }

    fn is_late(&self, now: Duration) -> bool {
        self.pauses.observe(now);
        self.pauses.since(Duration::ZERO, now)
    }

    async fn announce(
        &self,
        request: &udp::Announce<'_>,
        client: SocketAddr,
        received: Duration,
        out: &mut Vec<u8>,
    ) -> Outcome {
        let context = &*self.context;
        let peer = PeerAddr::new(context.external.of(client.ip()), request.port);
        let mut announce = context.announce(request, peer);
        let fits = udp::max_peers(peer.family(), context.reply_bytes - HEADER_LEN);
        announce.num_want = announce.num_want.min(fits as u16);
        let Ok(reply) = context.router.announce(announce).await else { return Outcome::Shed };
        let emergency = context.access.emergency();
        let interval = if reply.stale { emergency.stale_interval(received) } else { emergency.interval(received) };
        let interval = jittered(interval, rand::random());
        udp::write_announce(out, request.transaction_id, interval, &reply.counts);
        out.extend_from_slice(&reply.peers.compact);
        let mut tally = Tally::default();
        tally.add(peer.family(), reply.source);
        self.answers.udp(&tally, received, self.answers.now());
        Outcome::Announce
    }
}

fn family(client: SocketAddr) -> Family {
    if client.is_ipv4() { Family::V4 } else { Family::V6 }
}
