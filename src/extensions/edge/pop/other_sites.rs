//! Asks the agents of the other PoPs what they offer. No tracker is involved, since the local one may be dead.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tidings_api::{ApiClient, ClientError};
use tidings_common::clock::Uptime;

use super::status::PopStatus;
use super::steering::Service;

/// Allows for a new connection to another continent.
const TIMEOUT: Duration = Duration::from_secs(1);
/// How long an answer counts while its site is silent, so that a lost packet changes no route.
const ANSWER_TTL: Duration = Duration::from_secs(3);

/// The agent of another PoP, and its last answer.
pub(super) struct OtherSite {
    client: ApiClient,
    service: Service,
    expires: Uptime,
}

impl OtherSite {
    pub(super) fn new(address: SocketAddr) -> Self {
        let client = ApiClient::new(&address.to_string(), None).with_timeout(TIMEOUT);
        Self { client, service: Service::None, expires: Uptime::ZERO }
    }

    pub(super) async fn ask(&self) -> Result<PopStatus, ClientError> {
        self.client.get("/state").await
    }

    async fn service(&mut self, families: &BTreeSet<String>, now: Uptime) -> Service {
        if let Ok(status) = self.ask().await {
            self.service = status.service_in(families);
            self.expires = now + ANSWER_TTL;
        }
        if now < self.expires { self.service } else { Service::None }
    }
}

/// Returns the best service that one of the `sites` is known to offer in all these address `families`.
pub(super) async fn best_service(sites: &mut [OtherSite], families: &BTreeSet<String>, now: Uptime) -> Service {
    let mut answers: FuturesUnordered<_> = sites.iter_mut().map(|site| site.service(families, now)).collect();
    let mut best = Service::None;
    // A silent site must not delay the failover to a preferred one.
    while best < Service::Preferred
        && let Some(service) = answers.next().await
    {
        best = best.max(service);
    }
    best
}
