//! The agent: in every round it checks the tracker, decides, and sends commands to BIRD. It repeats them even if nothing has
//! changed, as BIRD forgets them when it reloads its configuration.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, anyhow};
use hyper::header::ACCEPT;
use hyper::{Request, StatusCode};
use serde::{Deserialize, Serialize};
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::LocalSet;
use tokio::time::sleep;

use super::follow::Plays;
use crate::failure::Failure;
use crate::probe::Checker;
use crate::service_manager::{notify_ready, notify_stopping};
use crate::small_server::{Reply, listen, reply, text};
use tidings_common::clock::{Clock, SystemClock};
use tidings_common::telemetry::edge_metrics as metric;
use tidings_common::telemetry::exposition::{Exposition, Format};
use tidings_common::telemetry::logs::Logs;
use tidings_edge::{Bird, BirdError, BirdSettings, EdgeSettings, Health, Steering, Subject, Webhook};
use tidings_node::ops::ApiClient;

/// How long a tracker that serves clients may say that it is not ready. A node that reaches no other node never says that it
/// is, which must not keep clients away.
const READY_WAIT: Duration = Duration::from_secs(60);

/// What `/state` answers.
#[derive(Deserialize, Serialize)]
pub(super) struct Steered {
    /// BIRD has turned the preferred routes off.
    pub avoided: bool,
}

/// What is known, for the metrics.
#[derive(Default)]
struct State {
    healthy: bool,
    preferred: bool,
    avoided: bool,
    drained: bool,
    /// Passed and failed.
    checks: [u64; 2],
    changes: u64,
    bird_errors: u64,
}

pub(super) fn run(settings: &EdgeSettings) -> Result<(), Failure> {
    Logs::from_env().map_err(|error| Failure::Settings(error.into()))?.install(None);
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().context("cannot start a runtime")?;
    runtime.block_on(LocalSet::new().run_until(steer(settings)))
}

async fn steer(settings: &EdgeSettings) -> Result<(), Failure> {
    let targets = settings.targets().map_err(|error| Failure::Settings(anyhow!(error)))?;
    let mut checker = Checker::new(targets, settings.timeout())?;
    let state = Rc::new(RefCell::new(State::default()));
    if let Some(addr) = settings.metrics().map_err(|error| Failure::Settings(anyhow!(error)))? {
        let state = state.clone();
        listen(addr, async move |request| answer(&state.borrow(), &request)).await?;
    }
    let on = |kind| signal(kind).context("cannot listen for signals");
    let (mut interrupt, mut terminate) = (on(SignalKind::interrupt())?, on(SignalKind::terminate())?);
    let webhook = Webhook::start(&settings.webhook).map_err(|error| Failure::Settings(anyhow!(error)))?;
    let plays = Plays::follow(settings, &webhook)?;
    notify_ready("checking the tracker");

    let (clock, mut health) = (SystemClock::start(), Health::new(settings.rules()));
    let (mut start, mut preferred, mut troubled) = (Start::new(settings, clock.uptime()), None, false);
    loop {
        let outcome = checker.check(&settings.node, &clock).await;
        let now = clock.uptime();
        if start.judge(outcome.is_ok(), &mut health, now).await {
            match &outcome {
                Ok(()) => tracing::info!(event = "site_healthy", "the tracker serves clients"),
                Err(reason) => {
                    start = Start::new(settings, now);
                    tracing::warn!(event = "site_unhealthy", reason, "the tracker does not serve clients");
                }
            }
        }
        let wanted = plays.wanted();
        let steering = Steering::new(health.verdict(), settings.drain_file.exists(), wanted.site.routes);
        let Steering { drained, preferred: prefer, .. } = steering;
        if let Some(prefer) = prefer
            && preferred != Some(prefer)
        {
            let word = if prefer { "preferred" } else { "avoided" };
            tracing::info!(event = "site_steered", preferred = prefer, drained, "this site is now {word}");
            if preferred.is_some() {
                let why = match &outcome {
                    _ if drained => "operators want it",
                    Err(reason) => reason,
                    Ok(()) => "its tracker works",
                };
                let text = format!("The site of {} is now {word}: {why}.", settings.node);
                webhook.notify(Subject::Site, text);
            }
        }
        match set_routes(settings, steering).await {
            Err(error) if !troubled => {
                tracing::error!(event = "bird_failed", "{error}: routes stay as they are, and BIRD is asked again");
                troubled = true;
            }
            Err(_) => {}
            Ok(()) => {
                plays.done(&wanted, steering.preferred == Some(false));
                troubled = false;
            }
        }
        {
            let mut state = state.borrow_mut();
            state.checks[usize::from(outcome.is_err())] += 1;
            state.changes += u64::from(preferred.is_some() && prefer != preferred);
            state.bird_errors += u64::from(troubled);
            (state.healthy, state.drained) = (health.verdict() == Some(true), drained);
            [state.preferred, state.avoided] = [true, false].map(|wanted| prefer == Some(wanted) && !troubled);
        }
        preferred = prefer;
        tokio::select! {
            () = sleep(health.next_check(now)) => {}
            _ = interrupt.recv() => break,
            _ = terminate.recv() => break,
        }
    }
    notify_stopping();
    Ok(())
}

/// The time from the start of a tracker until it says that it is ready.
struct Start {
    client: ApiClient,
    began: Duration,
    is_over: bool,
}

impl Start {
    fn new(settings: &EdgeSettings, now: Duration) -> Self {
        let client = ApiClient::new(&settings.ops, None).within(settings.timeout());
        Self { client, began: now, is_over: false }
    }

    /// Judges the health by a check. Returns whether it has changed. A tracker that is not ready yet gets no clients back, but
    /// keeps those that it has: perhaps only the agent has started.
    async fn judge(&mut self, passed: bool, health: &mut Health, now: Duration) -> bool {
        if passed && !self.is_over(now).await {
            health.observe_start();
            return false;
        }
        health.observe(passed, now)
    }

    async fn is_over(&mut self, now: Duration) -> bool {
        if !self.is_over {
            let waited = now.saturating_sub(self.began) >= READY_WAIT;
            self.is_over = waited || self.client.get::<serde_json::Value>("/readyz").await.is_ok();
        }
        self.is_over
    }
}

/// Turns the preferred routes on or off, if that is known, and then those that only a play withdraws.
async fn set_routes(settings: &EdgeSettings, steering: Steering) -> Result<(), BirdError> {
    let BirdSettings { socket, preferred, floor: last } = &settings.bird;
    if preferred.is_empty() && last.is_empty() {
        return Ok(());
    }
    let mut bird = Bird::connect(socket).await?;
    if let Some(prefer) = steering.preferred {
        for protocol in preferred {
            bird.set_protocol(protocol, prefer).await?;
        }
    }
    for protocol in last {
        bird.set_protocol(protocol, steering.floor).await?;
    }
    Ok(())
}

fn answer<B>(state: &State, request: &Request<B>) -> Reply {
    let format = Format::accepted(request.headers().get(ACCEPT).and_then(|accept| accept.to_str().ok()));
    match request.uri().path() {
        "/metrics" => reply(StatusCode::OK, format.content_type(), metrics(state, format).text()),
        "/healthz" => text(StatusCode::OK, "ok\n"),
        "/state" => match serde_json::to_vec(&Steered { avoided: state.avoided }) {
            Ok(steered) => reply(StatusCode::OK, "application/json", steered),
            Err(error) => text(StatusCode::INTERNAL_SERVER_ERROR, &format!("{error}\n")),
        },
        _ => text(StatusCode::NOT_FOUND, "here are /metrics, /state and /healthz\n"),
    }
}

fn metrics(state: &State, format: Format) -> Exposition {
    let mut out = Exposition::new(format);
    let flag = |flag: bool| f64::from(u8::from(flag));
    out.single(&metric::HEALTHY, flag(state.healthy));
    out.single(&metric::PREFERRED, flag(state.preferred));
    out.single(&metric::DRAINED, flag(state.drained));
    let [passed, failed] = state.checks.map(|count| count as f64);
    out.by_label(&metric::CHECKS, [(["passed"], passed), (["failed"], failed)]);
    out.single(&metric::CHANGES, state.changes as f64);
    out.single(&metric::BIRD_ERRORS, state.bird_errors as f64);
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use tidings_edge::Rules;

    #[tokio::test]
    async fn a_tracker_that_works_but_is_not_ready_keeps_its_clients() {
        let second = Duration::from_secs(1);
        let mut health = Health::new(Rules { rise: 3, fall: 3, interval: second, fast_interval: second });
        // Nothing listens at this address.
        let client = ApiClient::new("127.0.0.1:1", None);
        let mut start = Start { client, began: Duration::ZERO, is_over: false };
        for _ in 0..10 {
            assert!(!start.judge(true, &mut health, second).await);
        }
        assert_eq!(health.verdict(), None);
        for changes in [false, false, true] {
            assert_eq!(start.judge(true, &mut health, READY_WAIT).await, changes);
        }
        assert_eq!(health.verdict(), Some(true));
    }
}
