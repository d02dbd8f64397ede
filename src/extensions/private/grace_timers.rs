//! Ends grace periods by the monotonic clock.
//!
//! A period has begun by the time that a node first sees it, so it is certainly over one length later. The node then
//! stores that. A clock that was ahead when the period was written thus cannot stretch it, and one that is behind later
//! cannot revive it.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tidings_common::clock::Uptime;
use tidings_tracker::metadata::{Audit, Index, MetadataError, Mutation};
use tokio::time::sleep;

use super::Private;
use crate::directory::{Grace, PasskeyDigest, TokenSecret};

const MIN_INTERVAL: Duration = Duration::from_secs(1);
/// Sleeps do not count the time for which the host is suspended.
const MAX_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of periods that end in one pass, which keeps a change below its size limit.
const MAX_ENDED: usize = 1024;

/// A replaced credential.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Replaced {
    Passkey { user: u32, digest: PasskeyDigest },
    TokenSecret(u32),
}

/// The uptime by which each period is certainly over.
pub(crate) type Timers = HashMap<(Replaced, Grace), Uptime>;

impl Private {
    /// Ends each grace period whose length has passed. Never returns.
    pub async fn run_grace_timers(self: Arc<Self>) {
        let mut users = self.directory.users.subscribe();
        let mut secrets = self.directory.token_secrets.subscribe();
        let mut timers = Timers::new();
        loop {
            let private = self.clone();
            timers = self.tables.volume().run(move || private.update_grace_timers(&timers)).await;
            sleep(MIN_INTERVAL).await;
            let next = timers.values().min().map_or(MAX_INTERVAL, |due| due.duration_since(self.clock.uptime()));
            tokio::select! {
                biased;
                Ok(()) = users.changed() => {}
                Ok(()) = secrets.changed() => {}
                () = sleep(next.min(MAX_INTERVAL)) => {}
            }
        }
    }

    /// Starts a timer for each new period, and ends those that are due. Blocks on disk I/O.
    pub(crate) fn update_grace_timers(&self, earlier: &Timers) -> Timers {
        let periods = self.grace_periods();
        let uptime = self.clock.uptime();
        let mut timers = Timers::new();
        for period @ (_, grace) in periods {
            let due = uptime.saturating_add(Duration::from_secs(grace.seconds));
            timers.insert(period, earlier.get(&period).copied().unwrap_or(due));
        }
        let due = timers.iter().filter(|(_, due)| **due <= uptime).map(|(period, _)| *period);
        let due: Vec<_> = due.take(MAX_ENDED).collect();
        if !due.is_empty()
            && let Err(error) = self.end_grace_periods(&due)
        {
            // The next pass tries again, and a failing disk is a health condition of its own.
            tracing::debug!(%error, "cannot store the end of a grace period");
        }
        timers
    }

    /// Returns the periods that are not yet stored as over.
    fn grace_periods(&self) -> Vec<(Replaced, Grace)> {
        let mut periods = Vec::new();
        for (user, passkey) in self.directory.users.snapshot().index().passkeys_in_grace() {
            periods.extend(passkey.grace.map(|grace| (Replaced::Passkey { user, digest: passkey.digest }, grace)));
        }
        for (id, secret) in self.directory.token_secrets.snapshot().index().iter() {
            periods.extend(secret.grace.map(|grace| (Replaced::TokenSecret(*id), grace)));
        }
        periods.retain(|(_, grace)| grace.seconds > 0);
        periods
    }

    fn end_grace_periods(&self, periods: &[(Replaced, Grace)]) -> Result<(), MetadataError> {
        let _editing = self.editing.lock();
        let users = self.directory.users.snapshot();
        let secrets = self.directory.token_secrets.snapshot();
        let over = Some(Grace::starting(self.clock.now().wall_millis, 0));
        let mut user_rows = HashMap::new();
        let mut secret_rows = Vec::new();
        for &(replaced, grace) in periods {
            let ended = Grace::shorter(Some(grace), over);
            match replaced {
                Replaced::Passkey { user, digest } => {
                    let Some(stored) = users.index().find(user) else { continue };
                    let row = user_rows.entry(user).or_insert_with(|| stored.clone());
                    for passkey in row
                        .passkeys
                        .iter_mut()
                        .filter(|passkey| passkey.digest == digest && passkey.grace == Some(grace))
                    {
                        passkey.grace = ended;
                    }
                }
                Replaced::TokenSecret(id) => {
                    let Some(stored) = secrets.index().get(&id) else { continue };
                    secret_rows
                        .push((id, TokenSecret { grace: Grace::shorter(stored.grace, ended), ..stored.clone() }));
                }
            }
        }
        let audit = Audit { author: "cluster".into(), reason: "end of a grace period".into() };
        self.directory.users.write(Mutation::Put(user_rows.into_iter().collect()), audit.clone())?;
        self.directory.token_secrets.write(Mutation::Put(secret_rows), audit)?;
        Ok(())
    }
}
