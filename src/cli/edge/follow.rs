//! Follows the plays of all sites, and says what they want of this one.

use std::time::Duration;

use anyhow::Context;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use tidings_common::clock::{Clock, SystemClock};
use tidings_edge::plays::{Host, Judgement, LIFE, Outcome, Plan, PlaySettings, SiteState, State};
use tidings_edge::{EdgeSettings, Subject, Webhook};
use tidings_node::ops::{ApiClient, EmergencyRequest, PublishedPlay, SiteReport, Token};

/// How often the node is asked.
const EVERY: Duration = Duration::from_secs(1);

/// What is wanted of this site, and the digest of the state that wants it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Wanted {
    pub site: SiteState,
    state: String,
}

/// The connection between the worker that follows the plays and the one that steers the site.
pub(super) struct Plays {
    wanted: watch::Receiver<Wanted>,
    done: watch::Sender<SiteReport>,
}

/// The worker that follows the plays.
struct Follower {
    node: String,
    ops: String,
    settings: PlaySettings,
    clock: SystemClock,
    webhook: Webhook,
    wanted: watch::Sender<Wanted>,
    done: watch::Receiver<SiteReport>,
}

impl Plays {
    /// Starts to follow the plays, if the settings have a section for them. The last known state applies at once.
    ///
    /// # Errors
    /// When its files cannot be used.
    pub(super) fn follow(settings: &EdgeSettings, webhook: &Webhook) -> anyhow::Result<Self> {
        let (wanted, receiver) = watch::channel(Wanted::default());
        let (done, is_done) = watch::channel(SiteReport::default());
        if let Some(plays) = &settings.plays {
            let host = Host::open(plays).with_context(|| format!("cannot use {}", plays.dir.display()))?;
            let follower = Follower {
                node: settings.node.clone(),
                ops: settings.ops.clone(),
                settings: plays.clone(),
                clock: SystemClock::start(),
                webhook: webhook.clone(),
                wanted,
                done: is_done,
            };
            follower.want(&host.state(follower.now()));
            tokio::spawn(follower.run(host));
        }
        Ok(Self { wanted: receiver, done })
    }

    pub(super) fn wanted(&self) -> Wanted {
        self.wanted.borrow().clone()
    }

    /// Reports that this site is as wanted, and whether its clients are sent to others.
    pub(super) fn done(&self, wanted: &Wanted, avoided: bool) {
        self.done.send_replace(SiteReport { plays: wanted.state.clone(), avoided });
    }
}

impl Follower {
    async fn run(self, host: Host) {
        let (mut state, mut host, mut trouble) = (host.state(self.now()), Some(host), None);
        loop {
            let mut round = Box::pin(self.round(host.take()));
            // Temporary changes end in time even if the node is away or the disk hangs.
            let done = loop {
                tokio::select! {
                    done = &mut round => break done,
                    () = sleep(EVERY) => {
                        state.advance(self.now());
                        self.want(&state);
                    }
                }
            };
            let failure = match done {
                Ok((back, round)) => {
                    state = back.state(self.now());
                    host = Some(back);
                    round.err()
                }
                Err(error) => Some(error),
            };
            let failure = failure.map(|error| format!("{error:#}"));
            if failure != trouble
                && let Some(failure) = &failure
            {
                tracing::warn!(event = "plays_unknown", "{failure}: what was wanted before counts");
            }
            trouble = failure;
            state.advance(self.now());
            self.want(&state);
            sleep(EVERY).await;
        }
    }

    /// Judges what the node has published, and reports what this site has done. Returns the host, or why there is none.
    async fn round(&self, host: Option<Host>) -> anyhow::Result<(Host, anyhow::Result<()>)> {
        let mut host = match host {
            Some(host) => host,
            None => {
                Host::open(&self.settings).with_context(|| format!("cannot use {}", self.settings.dir.display()))?
            }
        };
        let published = match self.published().await {
            Ok(published) => published,
            Err(error) => return Ok((host, Err(error))),
        };
        let now = self.now();
        let plays = published.into_iter().map(|play| (play.wall_millis, play.text)).collect();
        // It waits for the disk and for ssh-keygen.
        let judged = spawn_blocking(move || {
            let judged = host.judge(plays, now);
            (host, judged)
        });
        let (mut host, judged) = judged.await.context("plays could not be judged")?;
        let judged = match judged {
            Ok(judged) => judged,
            Err(error) => return Ok((host, Err(error.into()))),
        };
        judged.judgements.iter().for_each(|judgement| self.announce(judgement));
        let done = match self.begin_emergency(&mut host).await {
            Ok(()) => self.report_done().await,
            Err(error) => Err(error.context("emergency mode does not begin")),
        };
        Ok((host, done))
    }

    fn now(&self) -> u64 {
        self.clock.now().wall_millis
    }

    fn client(&self) -> anyhow::Result<ApiClient> {
        Ok(ApiClient::new(&self.ops, Some(Token::read(&self.settings.token_file)?)))
    }

    async fn published(&self) -> anyhow::Result<Vec<PublishedPlay>> {
        let report = self.client()?.plays().await;
        Ok(report.with_context(|| format!("{} does not say what the plays are", self.ops))?.plays)
    }

    fn want(&self, state: &State) {
        let wanted = Wanted { site: state.site(&self.node), state: state.digest() };
        self.wanted.send_if_modified(|before| {
            let is_new = *before != wanted;
            *before = wanted;
            is_new
        });
    }

    /// Reports in every round, as the node forgets it when it restarts.
    async fn report_done(&self) -> anyhow::Result<()> {
        let report = self.done.borrow().clone();
        let reported = self.client()?.report_site(&report).await;
        reported.map(|_| ()).with_context(|| format!("{} takes no reports", self.ops))
    }

    /// Logs the outcome of a plan. Sends a message about a new plan that was refused, concerns this site or is urgent.
    fn announce(&self, judgement: &Judgement) {
        // A new site judges all plays that there ever were.
        let is_new = self.now() < judgement.published.saturating_add(LIFE);
        let notify = |text| {
            if is_new {
                self.webhook.notify(Subject::Play, text);
            }
        };
        match (&judgement.outcome, &judgement.plan) {
            (Outcome::Refused(reason), _) => {
                let undone = if judgement.was_executed { "undone" } else { "refused" };
                tracing::warn!(event = "play_refused", reason, "a play is {undone}");
                notify(format!("A play is {undone} at {}: {reason}.", self.node));
            }
            (Outcome::Executed, Some(plan)) => {
                let Plan { author, reason, break_glass, .. } = plan;
                tracing::info!(event = "play_executed", author, reason, break_glass, "a play is executed");
                if plan.changes.contains_key(&self.node) || *break_glass || plan.emergency > 0 {
                    let glass = if *break_glass { ", without the usual approvals" } else { "" };
                    notify(format!("{author} changes sites{glass} ({reason}): {}.", plan.summary()));
                }
            }
            (Outcome::Executed, None) => {}
        }
    }

    /// Begins emergency mode if a play wants it. Every site tries, so one is enough, and all name the same end.
    async fn begin_emergency(&self, host: &mut Host) -> anyhow::Result<()> {
        let Some(emergency) = host.emergency(self.now()) else { return Ok(()) };
        let (client, seconds) = (self.client()?, (emergency.until.saturating_sub(self.now()) / 1000) as u32);
        let left = client.emergency().await?.seconds_left;
        if seconds > 0 && (left == 0 || left + 5 < seconds.into()) {
            let (author, reason) = (emergency.author.clone(), emergency.reason.clone());
            client.change_emergency(&EmergencyRequest { seconds, author, reason }).await?;
        }
        host.begun(&emergency).context("cannot write to plays.dir")
    }
}
