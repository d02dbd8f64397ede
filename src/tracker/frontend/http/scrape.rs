//! HTTP scrapes (BEP 48), of single torrents and of all.

use std::net::IpAddr;
use std::sync::Arc;
use std::task::{Poll, ready};

use tidings_config::MAX_SCRAPE_HASHES;
use tidings_protocol::query::ScrapeQuery;
use tidings_protocol::{InfoHash, bencode};
use tidings_telemetry::outcome::Action;

use super::body::ReplyBody;
use super::connections::Connection;
use super::context::HttpContext;
use crate::access::Refusal;
use crate::gate::{Exchange, Operation, Sender};

/// Admits and serves a scrape, and records its outcome.
pub(super) async fn serve(
    context: &HttpContext,
    connection: &Arc<Connection>,
    sender: &Sender<'_>,
    query: &[u8],
) -> Result<ReplyBody, Refusal> {
    let mut info_hashes = match ScrapeQuery::parse(query, MAX_SCRAPE_HASHES) {
        Ok(query) => query.info_hashes,
        Err(error) => return Err(context.gate().refuse(sender, Action::Scrape, None, error.into())),
    };
    let is_full = info_hashes.is_empty();
    let mut exchange = context.gate().admit(sender, Operation::Scrape(&mut info_hashes))?;
    let client = sender.caller.ip;
    let body = if is_full {
        all(context, connection.clone(), client).await
    } else {
        some(context, &mut exchange, info_hashes).await
    };
    match &body {
        Ok(_) => exchange.finish(),
        Err(refusal) => exchange.refuse_with(refusal.reason(), refusal.message()),
    }
    body
}

async fn some(
    context: &HttpContext,
    exchange: &mut Exchange,
    mut info_hashes: Vec<InfoHash>,
) -> Result<ReplyBody, Refusal> {
    info_hashes.retain(|hash| context.access.lists().permits(hash));
    // Counting a large private swarm takes time, and the reply names a torrent only once.
    info_hashes.sort_unstable();
    info_hashes.dedup();
    let counts = exchange.scrape(&context.router, &info_hashes).await?;
    let mut swarms = info_hashes.into_iter().zip(counts).collect();
    let mut out = Vec::new();
    bencode::write_scrape(&mut out, &mut swarms);
    Ok(ReplyBody::Full(out.into()))
}

async fn all(context: &HttpContext, connection: Arc<Connection>, client: IpAddr) -> Result<ReplyBody, Refusal> {
    if !context.access.lists().rules.has_full_scrapes || context.authorizer.is_some() {
        return Err(Refusal::FullScrapeDisabled);
    }
    if context.access.emergency().is_on(context.outcomes.now()) {
        return Err(Refusal::FullScrapeBusy);
    }
    let slot = context.full_scrapes.charge(context.access.host(client), 1).map_err(|_| Refusal::FullScrapeBusy)?;
    let mut batches = (context.full_scrape)().await?;
    let lists = context.access.all_lists();
    let mut head = Vec::new();
    bencode::write_scrape_begin(&mut head);
    let mut state = Some(head);
    Ok(ReplyBody::Streamed(Box::new(move |cx| {
        let _slot = &slot;
        // A client that is still reading the response is not idle.
        connection.activity.touch();
        let Some(buffer) = &mut state else { return Poll::Ready(None) };
        let batch = ready!(batches.poll_recv(cx));
        let mut out = std::mem::take(buffer);
        match batch {
            Some(Ok(batch)) => {
                for (hash, counts) in batch.iter().filter(|(hash, _)| lists.permits(hash)) {
                    bencode::write_scrape_entry(&mut out, hash, counts);
                }
            }
            Some(Err(unavailable)) => {
                state = None;
                return Poll::Ready(Some(Err(unavailable)));
            }
            None => {
                bencode::write_scrape_end(&mut out);
                state = None;
            }
        }
        Poll::Ready(Some(Ok(out.into())))
    })))
}
