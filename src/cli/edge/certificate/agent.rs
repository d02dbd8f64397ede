//! The agent that looks after the certificate: it orders one when the nodes need it and no other agent does.

use std::cell::Cell;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, anyhow};
use hyper::StatusCode;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::failure::Failure;
use crate::service_manager::notify_ready;
use tidings_common::clock::{Clock, SystemClock};
use tidings_common::files;
use tidings_edge::certificate::{CertificateSettings, Lease, Schedule, is_due, order};
use tidings_edge::dns::DnsServer;
use tidings_edge::{Subject, Webhook};
use tidings_node::ops::{ApiClient, CertificateReport, CertificateRequest, ClientError, Token};

/// Operators are reminded daily of a certificate that cannot be renewed when it has at most this many days left.
const LAST_DAYS: i64 = 14;
/// In seconds.
const DAY: u64 = 86_400;

pub(super) struct Agent {
    pub(super) settings: CertificateSettings,
    pub(super) name: String,
    servers: Vec<Box<dyn DnsServer>>,
    /// The name of this agent in the record that says who orders.
    holder: String,
    clock: SystemClock,
    schedule: Cell<Schedule>,
    pub(super) webhook: Webhook,
    /// Turns true when the agent has to stop.
    pub(super) stop: watch::Receiver<bool>,
    /// When the certificate of the nodes ends, in seconds since the Unix epoch.
    ends: Cell<i64>,
    /// The last reported failure, until it is over.
    trouble: Option<String>,
    /// The certificate that has to be replaced although it is valid, in PEM.
    pub(super) unwanted: Option<String>,
}

impl Agent {
    pub(super) fn new(
        settings: CertificateSettings,
        name: String,
        servers: Vec<Box<dyn DnsServer>>,
        webhook: Webhook,
        stop: watch::Receiver<bool>,
    ) -> Self {
        Self {
            settings,
            name,
            servers,
            holder: format!("agent-{:016x}", rand::random::<u64>()),
            clock: SystemClock::start(),
            schedule: Cell::default(),
            webhook,
            stop,
            ends: Cell::new(0),
            trouble: None,
            unwanted: None,
        }
    }

    pub(super) async fn run(mut self, every: Duration, once: bool) -> Result<(), Failure> {
        notify_ready("looking after the certificate");
        let mut stop = self.stop.clone();
        while !*stop.borrow() {
            let pause = match self.look().await {
                Ok(true) if once => {
                    self.webhook.flush().await;
                    return Ok(());
                }
                Ok(_) => {
                    self.trouble = None;
                    every
                }
                Err(error) if once => return Err(error.into()),
                Err(error) => {
                    self.report(format!("{error:#}"));
                    every.max(self.schedule.get().pause(rand::random()))
                }
            };
            // Random, so that agents that were started together do not always look at the same time.
            let pause = pause.mul_f64(0.75 + rand::random::<f64>() / 2.0);
            let _ = timeout(pause, stop.wait_for(|stop| *stop)).await;
        }
        Ok(())
    }

    /// Logs a failure and sends a message, unless it is the same as before. In the last days of the certificate the text
    /// changes daily, so it is reported again.
    fn report(&mut self, mut failure: String) {
        failure += &notice(self.ends.get(), self.now());
        if self.trouble.as_ref() != Some(&failure) {
            tracing::error!(event = "certificate_failed", "there is no new certificate: {failure}");
            let text = format!("There is no new certificate for {:?}: {failure}.", self.settings.names);
            self.webhook.notify(Subject::Certificate, text);
            self.trouble = Some(failure);
        }
    }

    /// Where a certificate is kept until the nodes have it: an authority does not issue the same one often. The file is named
    /// for the end of the certificate that it replaces.
    fn issued_file(&self) -> PathBuf {
        self.settings.accounts.join(format!("issued-{}.json", self.ends.get()))
    }

    /// Removes such certificates when they are a day old, or the nodes no longer have the one that they replace: they could
    /// replace a newer one of another agent.
    fn forget_issued(&self) {
        for (replaces, file) in self.files("issued-").unwrap_or_default() {
            let written = fs::metadata(&file).and_then(|file| file.modified()).ok();
            let written = written.and_then(|written| written.duration_since(UNIX_EPOCH).ok()).unwrap_or_default();
            if replaces != self.ends.get() || u64::from(self.now()).saturating_sub(written.as_secs()) >= DAY {
                // The next look tries again.
                let _ = fs::remove_file(file);
            }
        }
    }

    /// The files in `certificate.accounts` that are named `start` and the end of a certificate, with that end.
    pub(super) fn files(&self, start: &str) -> io::Result<Vec<(i64, PathBuf)>> {
        let end = |file: &Path| file.file_stem()?.to_str()?.strip_prefix(start)?.parse().ok();
        let files = fs::read_dir(&self.settings.accounts)?.flatten().map(|file| file.path());
        Ok(files.filter_map(|file| Some((end(&file)?, file))).collect())
    }

    pub(super) fn now(&self) -> u32 {
        self.clock.now().wall_seconds()
    }

    /// A client for the node of this host, with its current token.
    fn client(&self) -> anyhow::Result<ApiClient> {
        Ok(ApiClient::new(&self.settings.ops.to_string(), Some(Token::read(&self.settings.token_file)?)))
    }

    /// The certificate that the nodes have.
    pub(super) async fn current(&self) -> anyhow::Result<CertificateReport> {
        let report = self.client()?.certificate().await;
        report.with_context(|| format!("{} does not answer", self.settings.ops))
    }

    /// Whether the nodes have a certificate that needs no renewal yet.
    pub(super) async fn is_good(&self) -> anyhow::Result<bool> {
        let report = self.current().await?;
        self.ends.set(report.not_after);
        self.forget_issued();
        let has = |name: &String| report.names.iter().any(|other| other.eq_ignore_ascii_case(name));
        let is_due = is_due(report.not_before, report.not_after, self.now().into());
        Ok(self.settings.names.iter().all(has) && !is_due && self.unwanted.as_ref() != Some(&report.certificate))
    }

    /// Orders a certificate if one is needed and no other agent does. Returns whether the nodes have a good one.
    pub(super) async fn look(&self) -> anyhow::Result<bool> {
        if self.is_good().await? {
            return Ok(true);
        }
        if self.issued_file().exists() {
            return self.share().await;
        }
        let (now, limit) = (self.now(), self.settings.timeout().as_secs() as u32);
        let until = now.saturating_add(2 * limit);
        let lease = Lease::take(&self.servers, &self.name, &self.holder, now, until).await;
        let Some(lease) = lease.context("the name servers do not say who may order")? else {
            tracing::debug!("another agent orders a certificate");
            return Ok(false);
        };
        let ordered = if self.now().saturating_add(limit) > until {
            Err(anyhow!("the name servers are too slow for certificate.timeout"))
        } else {
            self.order(&lease).await
        };
        self.plan(|schedule, now| if ordered.is_ok() { schedule.succeeded() } else { schedule.failed(now) });
        // The nodes get the certificate before the lease ends, so that the next agent sees that none is needed.
        let good = match ordered {
            Ok(()) => self.share().await,
            Err(error) => Err(error),
        };
        lease.give_back(self.now()).await;
        good
    }

    fn plan(&self, change: impl FnOnce(&mut Schedule, Duration)) {
        let mut schedule = self.schedule.get();
        change(&mut schedule, self.clock.now().uptime);
        self.schedule.set(schedule);
    }

    /// Orders a certificate, unless another agent has just done so.
    async fn order(&self, lease: &Lease<'_>) -> anyhow::Result<()> {
        if self.is_good().await? {
            return Ok(());
        }
        let directories = &self.settings.directories;
        let directory = &directories[self.schedule.get().authority(self.clock.now().uptime, directories.len())];
        tracing::info!(event = "certificate_ordered", directory, names = ?self.settings.names, "ordering a certificate");
        let (limit, mut stop) = (self.settings.timeout(), self.stop.clone());
        let issued = tokio::select! {
            ordered = timeout(limit, order(&self.settings, directory, lease, self.now())) => {
                ordered.map_err(|_| anyhow!("{directory} has taken longer than {limit:?}"))??
            }
            _ = stop.wait_for(|stop| *stop) => return Err(anyhow!("interrupted")),
        };
        let reason = "a new certificate from the authority".into();
        let issued = CertificateRequest { chain: issued.chain, key: issued.key, author: self.holder.clone(), reason };
        files::replace(&self.issued_file(), &serde_json::to_vec(&issued)?)
            .context("cannot write to certificate.accounts")
    }

    /// Gives the issued certificate to the node. If the node cannot take it now, the next look tries again.
    async fn share(&self) -> anyhow::Result<bool> {
        let file = self.issued_file();
        if file.exists() {
            let issued = fs::read(&file).context("cannot read what is in certificate.accounts")?;
            let issued: CertificateRequest =
                serde_json::from_slice(&issued).with_context(|| format!("{} is damaged: remove it", file.display()))?;
            let shared = self.client()?.share_certificate(&issued).await;
            if matches!(shared, Ok(_) | Err(ClientError::Refused { status: StatusCode::BAD_REQUEST, .. })) {
                // If this fails, it will soon be too old.
                let _ = fs::remove_file(file);
            }
            shared.with_context(|| format!("{} does not take the new certificate", self.settings.ops))?;
            if !self.is_good().await? {
                self.plan(Schedule::failed);
                return Err(anyhow!(
                    "the authority has issued a certificate without all names, or one that ends at once"
                ));
            }
            tracing::info!(event = "certificate_shared", "the nodes have a new certificate");
            let text = format!("The nodes have a new certificate for {:?}.", self.settings.names);
            self.webhook.notify(Subject::Certificate, text);
        }
        Ok(true)
    }
}

/// What a failure means for the certificate that ends at `ends`; nothing if that is weeks away, or the certificate unknown (0).
fn notice(ends: i64, now: u32) -> String {
    match (ends - i64::from(now)).div_euclid(86_400) {
        _ if ends == 0 => String::new(),
        days @ 0..=LAST_DAYS => format!("; the one that the nodes have ends in {days} days"),
        days if days < 0 => format!("; the one that the nodes have ended {} days ago", -days - 1),
        _ => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_notice_changes_daily_from_two_weeks_before_the_end() {
        let (now, day) = (1_800_000_000, 86_400);
        let days = [15, 14, 1, 0, -1, -2].map(|days| notice(i64::from(now) + days * day + 60, now));
        let ends = |text: &str| format!("; the one that the nodes have {text}");
        let texts = ["ends in 14 days", "ends in 1 days", "ends in 0 days", "ended 0 days ago", "ended 1 days ago"];
        assert_eq!(days[0], "");
        assert_eq!(days[1..], texts.map(ends));
        assert_eq!(notice(0, now), "", "the certificate was never read");
    }
}
