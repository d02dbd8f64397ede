//! Keeps a node's key directory current, which the node reloads by itself, and asks the issuer where the members are.
//!
//! Renewal keeps the private key, so a crash cannot leave a node with a key that does not match its certificate.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use anyhow::ensure;
use tidings_cluster::Membership;
use tidings_common::clock::Uptime;
use tidings_config::Settings;
use tidings_diagnosis::setup::{CONNECTION_ID_KEYS, Facts, GOSSIP_KEY_RING, SIGNING_CA, Setup, TRUSTED_CAS};
use tidings_pki::{self as pki, RotatedKey};
use tidings_tracker::member::LocalMember;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::client::{self, ClientError};
use super::message::Request;
use super::{RevocationMark, SavedLists};

/// Also the time that a revocation list or a new read token needs to reach all key directories.
const MAX_INTERVAL: Duration = Duration::from_secs(60);
/// Interval at which a node checks whether it is time to fetch its keys.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The first wait of a node that has met nobody. It doubles up to [`MAX_INTERVAL`].
const REFERRAL_DELAY: Duration = Duration::from_secs(2);

/// Has gossip contact the members that the issuer sees, for as long as this node is alone. They may all have moved.
pub(super) async fn ask_for_members(local: Arc<LocalMember>, membership: Weak<Membership>) {
    let settings = &local.settings;
    let (Some(issuer), Some(dir)) = (&settings.cluster.issuer, &settings.cluster.keys_dir) else {
        return std::future::pending().await;
    };
    let mut delay = REFERRAL_DELAY;
    loop {
        sleep(delay).await;
        delay = MAX_INTERVAL.min(delay * 2);
        let Some(membership) = membership.upgrade() else { continue };
        let mut seeds = Vec::new();
        if membership.status().live <= 1
            // `run` reports a failure.
            && let Ok(reply) = client::refresh(issuer, dir, Request::Refresh { node: settings.node.id.clone() }).await
        {
            seeds = reply.seeds;
        }
        membership.set_referred(seeds.iter().filter_map(|seed| seed.parse().ok()).collect());
    }
}

pub(super) async fn run(local: Arc<LocalMember>, setup: Arc<Setup>) {
    let interval = (local.settings.cluster.certificate_validity / 20).min(MAX_INTERVAL);
    let mut schedule = Schedule::new(interval, local.clock.uptime());
    let mut is_failing = false;
    loop {
        sleep(local.clock.until_tick(CHECK_INTERVAL)).await;
        let key_sets: KeySets = setup.known.load().values().map(|facts| key_set(facts)).collect();
        if !schedule.is_due(key_sets, local.clock.uptime()) {
            continue;
        }
        let result = refresh(&local.settings).await;
        match &result {
            Ok(changed) if changed.is_empty() => {}
            Ok(changed) => tracing::info!(event = "keys_refreshed", files = changed, "cluster keys updated"),
            Err(_) if is_failing => {}
            Err(error) => tracing::warn!(
                event = "keys_refresh_failed",
                "cannot refresh the cluster keys; the current certificate stays valid until it expires: {error:#}"
            ),
        }
        is_failing = result.is_err();
    }
}

/// Returns the names of the changed files, separated by commas.
async fn refresh(settings: &Settings) -> anyhow::Result<String> {
    let id = settings.node.id.clone();
    let cluster = settings.cluster.clone();
    match (cluster.authority_dir, cluster.issuer, cluster.keys_dir) {
        (Some(dir), ..) => {
            let renew = move || pki::with_dir(&dir, || pki::renew_own(&dir, &id, cluster.certificate_validity));
            Ok(spawn_blocking(renew).await??)
        }
        (None, Some(issuer), Some(dir)) => {
            let mark = RevocationMark::new(settings);
            let presented = mark.as_ref().map(RevocationMark::certificate).unwrap_or_default();
            let result = client::refresh(&issuer, &dir, Request::Refresh { node: id.clone() }).await;
            if let (Err(ClientError::Refused(reason)), Some(mark)) = (&result, mark)
                && *reason == pki::Refusal::NotMember.to_string()
                && !mark.is_set()
            {
                spawn_blocking(move || mark.set(&presented)).await?;
            }
            let mut credentials = result?.credentials;
            if let Some(keys) = credentials.newer_keys(&dir)? {
                let revocations = SavedLists::new(settings).map(|lists| lists.load()).unwrap_or_default();
                let request = Request::Return { node: id.clone(), keys, revocations };
                credentials = client::refresh(&issuer, &dir, request).await?.credentials;
                ensure!(credentials.newer_keys(&dir)?.is_none(), "the issuer has earlier keys than this node");
            }
            Ok(spawn_blocking(move || credentials.update(&dir, &id)).await??)
        }
        _ => Ok(String::new()),
    }
}

/// The first wait while the members' keys differ. It doubles, because the issuer may be unable to end the difference.
const FIRST_RETRY: Duration = Duration::from_secs(2);

/// The distinct results of [`key_set`] among the live members.
type KeySets = BTreeSet<Vec<Option<u64>>>;

/// Returns the fingerprints that are equal on two nodes if they are at the same step in the rotation of `key`.
pub(crate) fn fingerprints(facts: &Facts, key: RotatedKey) -> Vec<Option<u64>> {
    let names: &[&str] = match key {
        RotatedKey::Gossip => &[GOSSIP_KEY_RING],
        RotatedKey::ConnectionIds => &[CONNECTION_ID_KEYS],
        RotatedKey::Authority => &[TRUSTED_CAS, SIGNING_CA],
    };
    names.iter().map(|name| facts.fingerprint(name)).collect()
}

/// Returns the [`fingerprints`] of all keys.
fn key_set(facts: &Facts) -> Vec<Option<u64>> {
    RotatedKey::ALL.into_iter().flat_map(|key| fingerprints(facts, key)).collect()
}

/// When a node fetches its keys from the issuer.
///
/// An operator waits for each step of a rotation, and the regular interval would make that a minute. The issuer cannot
/// call its members either. But they see in its facts that it has other keys than they do, and then fetch at once.
struct Schedule {
    interval: Duration,
    /// The wait after the next fetch.
    delay: Duration,
    due: Uptime,
    key_sets: KeySets,
}

impl Schedule {
    /// The first fetch waits for the regular `interval` too, because the issuer may be starting at the same time.
    fn new(interval: Duration, now: Uptime) -> Self {
        Self { interval, delay: interval, due: now + interval, key_sets: KeySets::new() }
    }

    /// Returns whether to fetch now, and if so, plans the next time.
    fn is_due(&mut self, key_sets: KeySets, now: Uptime) -> bool {
        if key_sets.len() <= 1 {
            self.delay = self.interval;
        } else if key_sets != self.key_sets {
            self.delay = FIRST_RETRY.min(self.interval);
            self.due = now;
        }
        self.key_sets = key_sets;
        if now < self.due {
            return false;
        }
        self.due = now + self.delay;
        self.delay = self.interval.min(self.delay * 2);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::ops::Range;

    #[test]
    fn node_fetches_at_once_when_a_member_has_other_keys() {
        let mut schedule = Schedule::new(Duration::from_secs(60), Uptime::from_secs(0));
        let mut fetches = |seconds: Range<u64>, keys: &[u64]| -> Vec<u64> {
            let key_sets: KeySets = keys.iter().map(|key| vec![Some(*key)]).collect();
            seconds.filter(|second| schedule.is_due(key_sets.clone(), Uptime::from_secs(*second))).collect()
        };
        assert_eq!(fetches(0..130, &[1]), [60, 120]);
        assert_eq!(fetches(130..320, &[1, 2]), [130, 132, 136, 144, 160, 192, 252, 312]);
        assert_eq!(fetches(320..321, &[2, 3]), [320]);
        assert_eq!(fetches(321..400, &[3]), [322, 382]);
    }
}
