//! The users and torrents of `tidings demo --private`, and their simulated HTTP clients.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use anyhow::Context;
use rand::seq::IndexedRandom;
use tidings_api::{ApiClient, SavedUser, TorrentInfo, TorrentSpec, TorrentsRequest, UserPage, UserSpec, UsersRequest};
use tidings_protocol::client::{HttpClient, read_announce};
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep, timeout};

use super::report::CreditCounts;

const USERS: [&str; 8] = ["ann", "bob", "cleo", "dan", "eve", "finn", "gus", "hana"];
/// The user who has all torrents from the start.
const SEEDER: u32 = 1;
const TORRENTS: usize = 5;
const TORRENT_BYTES: u64 = 700 << 20;
const MAX_BYTES_PER_SECOND: f64 = 8e6;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);
const AUDIT_TIMEOUT: Duration = Duration::from_secs(10);
const AUDIT_INTERVAL: Duration = Duration::from_millis(500);
const ATTEMPTS: usize = 4;
/// Time for users and torrents to reach all nodes.
const PROPAGATION_DELAY: Duration = Duration::from_millis(1500);

/// One client for each user and torrent. They run until the demo ends.
#[derive(Default)]
pub(super) struct Members {
    trackers: RefCell<BTreeMap<String, Vec<SocketAddr>>>,
    /// For each region and user, the uploaded bytes that the tracker has acknowledged.
    uploaded: RefCell<BTreeMap<(&'static str, u32), u64>>,
    /// Responses, errors and retries.
    pub counts: [Cell<u64>; 3],
    pub max_latency: Cell<Duration>,
}

impl Members {
    /// Registers the users and torrents through `admin`, and starts clients that send about `rate` requests per second.
    pub(super) async fn start(
        admin: &ApiClient,
        regions: &[(&'static str, Vec<SocketAddr>)],
        rate: u32,
    ) -> anyhow::Result<Rc<Self>> {
        let hashes: Vec<String> = (1..=TORRENTS).map(|number| format!("{number}-tidings-demo-hash!")).collect();
        // The first torrent is freeleech.
        let torrent = |(at, hash)| TorrentSpec {
            info_hash: hex::encode(hash),
            download_factor: (at == 0).then_some(0),
            ..TorrentSpec::default()
        };
        let torrents = TorrentsRequest { torrents: hashes.iter().enumerate().map(torrent).collect() };
        let _: Vec<TorrentInfo> =
            admin.post("/api/v1/private/torrents", &torrents).await.context("cannot register the torrents")?;
        let user = |(id, name): (u32, &str)| UserSpec { id: Some(id), name: Some(name.into()), ..UserSpec::default() };
        let users = UsersRequest { users: (1..).zip(USERS).map(user).collect() };
        let users: Vec<SavedUser> =
            admin.post("/api/v1/private/users", &users).await.context("cannot add the users")?;
        sleep(PROPAGATION_DELAY).await;

        let members = Rc::new(Self::default());
        regions.iter().for_each(|(region, trackers)| members.set_trackers(region, trackers));
        let interval = Duration::from_secs((USERS.len() * TORRENTS) as u64) / rate;
        for (user, (region, _)) in users.iter().zip(regions.iter().cycle()) {
            for hash in &hashes {
                let (SavedUser { id, passkey, .. }, port) = (user, 50_000 + user.id);
                let passkey = passkey.as_deref().unwrap_or_default();
                let target = format!("/announce/{passkey}?info_hash={hash}&peer_id=-TD0100-{id:012}&port={port}");
                spawn_local(members.clone().run_client(region, *id, target, interval));
            }
        }
        Ok(members)
    }

    pub(super) fn set_trackers(&self, region: &str, trackers: &[SocketAddr]) {
        self.trackers.borrow_mut().insert(region.into(), trackers.into());
    }

    /// Compares each user's acknowledged uploads with the total at the node that `admin` picks for the user's region.
    /// Returns `None` if there is no such node, or it does not respond.
    pub(super) async fn audit(&self, admin: impl Fn(&str) -> Option<ApiClient>) -> Option<CreditCounts> {
        let acknowledged = self.uploaded.borrow().clone();
        // The clients may have announced to another node, so credit is missing only if it does not arrive.
        let deadline = Instant::now() + AUDIT_TIMEOUT;
        loop {
            let mut credit = CreditCounts::default();
            for (&(region, id), &bytes) in &acknowledged {
                let page: UserPage = admin(region)?.get("/api/v1/private/users").await.ok()?;
                let credited = page.users.iter().find(|user| user.id == id).map_or(0, |user| user.totals.raw_uploaded);
                credit.acknowledged_bytes += bytes;
                credit.missing_bytes += bytes.saturating_sub(credited);
            }
            if credit.missing_bytes == 0 || Instant::now() >= deadline {
                return Some(credit);
            }
            sleep(AUDIT_INTERVAL).await;
        }
    }

    async fn run_client(self: Rc<Self>, region: &'static str, user: u32, target: String, interval: Duration) {
        let size = if user == SEEDER { 0 } else { TORRENT_BYTES };
        let step = || (rand::random::<f64>() * MAX_BYTES_PER_SECOND * interval.as_secs_f64()) as u64;
        let (mut uploaded, mut downloaded, mut event, mut connection) = (0, 0, "&event=started", None);
        let mut acknowledged = 0;
        loop {
            let target =
                format!("{target}&uploaded={uploaded}&downloaded={downloaded}&left={}{event}", size - downloaded);
            let (began, mut failures) = (Instant::now(), 0);
            while failures < ATTEMPTS && !self.announce(region, &mut connection, &target).await {
                failures += 1;
            }
            let [responses, errors, retries] = &self.counts;
            retries.update(|count| count + failures.min(ATTEMPTS - 1) as u64);
            if failures < ATTEMPTS { responses } else { errors }.update(|count| count + 1);
            if failures < ATTEMPTS {
                *self.uploaded.borrow_mut().entry((region, user)).or_default() += uploaded - acknowledged;
                acknowledged = uploaded;
            }
            self.max_latency.update(|max| max.max(began.elapsed()));
            sleep(interval).await;
            (uploaded, downloaded, event) = (uploaded + step() / 4, size.min(downloaded + step()), "");
        }
    }

    /// After a failure, the next call uses another node of the region if there is one.
    async fn announce(
        &self,
        region: &str,
        connection: &mut Option<(SocketAddr, Option<HttpClient>)>,
        target: &str,
    ) -> bool {
        let (addr, client) = match connection.take() {
            Some((addr, Some(client))) => (addr, Some(client)),
            failed => {
                let (trackers, failed) =
                    (self.trackers.borrow().get(region).cloned().unwrap_or_default(), failed.map(|it| it.0));
                let others: Vec<_> = trackers.into_iter().filter(|addr| Some(*addr) != failed).collect();
                let Some(addr) = others.choose(&mut rand::rng()).copied().or(failed) else { return false };
                (addr, None)
            }
        };
        let mut client = client.unwrap_or_else(|| HttpClient::new(addr, "tracker.example.org", None));
        let reply = timeout(REQUEST_TIMEOUT, client.get(target.as_bytes())).await;
        let is_answered = matches!(reply, Ok(Ok(reply)) if read_announce(reply.body()).is_ok());
        *connection = Some((addr, is_answered.then_some(client)));
        is_answered
    }
}
