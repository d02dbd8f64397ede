//! A run of `tidings probe`: rounds until the last one, and what they print.

use anyhow::{Context, anyhow};
use rand::SeedableRng;
use rand::rngs::{StdRng, SysRng};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::task::LocalSet;
use tokio::time::{MissedTickBehavior, interval};

use super::args::{Args, OfFile, Output, Spec};
use super::round::Round;
use super::service::Service;
use crate::failure::Failure;
use crate::output::{Reader, print};
use crate::runtime::block_on;
use tidings_common::clock::{Clock, SystemClock};

impl Args {
    /// Probes and prints the results.
    ///
    /// # Errors
    /// [`Failure::Settings`] for a wrong command line; [`Failure::Run`] if a probe failed, or if no socket can be opened.
    pub fn run(self) -> Result<(), Failure> {
        if let Some(OfFile::Torrent(torrent)) = &self.file {
            return torrent.run();
        }
        let spec = self.check().map_err(Failure::Settings)?;
        let mut random = StdRng::try_from_rng(&mut SysRng).context("the system has no random numbers")?;
        let clock = SystemClock::start();
        block_on(async { LocalSet::new().run_until(probe(&spec, &clock, &mut random)).await })?
    }
}

async fn probe(spec: &Spec, clock: &dyn Clock, random: &mut StdRng) -> Result<(), Failure> {
    let mut ended = Ended::new()?;
    let service = match &spec.service {
        Some((listen, vantage)) => Some(Service::start(*listen, spec.clone(), vantage.clone()).await?),
        None => None,
    };
    if spec.targets.is_empty() {
        ended.wait().await;
        return Ok(());
    }
    let mut ticks = spec.every.map(interval);
    if let Some(ticks) = &mut ticks {
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    }
    let (mut rounds, mut failed, mut last) = (0, 0, String::new());
    loop {
        if let Some(ticks) = &mut ticks {
            tokio::select! {
                _ = ticks.tick() => {}
                () = ended.wait() => break,
            }
        }
        let mut round = Round::new(spec, clock, random);
        let complete = tokio::select! {
            biased;
            () = ended.wait() => false,
            () = round.run() => true,
        };
        round.stop(!complete).await;
        if !complete {
            if spec.every.is_none() {
                return Err(anyhow!("ended by a signal before the probe was complete").into());
            }
            break;
        }
        if let Some(service) = &service {
            service.note(&round);
        }
        let (ok, text) = round.verdict();
        let reader = match spec.output {
            Output::Json => print(&format!("{}\n", round.json()))?,
            Output::Quiet if ok || spec.every.is_none() => Reader::There,
            Output::Text if spec.every.is_none() => {
                let summary = if ok { format!("{text}.\n") } else { String::new() };
                print(&(round.table() + &summary))?
            }
            _ => print(&round.line())?,
        };
        rounds += 1;
        if !ok {
            (failed, last) = (failed + 1, text);
        }
        if reader == Reader::Gone || spec.every.is_none() || spec.count.is_some_and(|count| rounds >= count.get()) {
            break;
        }
    }
    match (failed, spec.every) {
        // A service has reported its failures.
        _ if service.is_some() => Ok(()),
        (0, _) => Ok(()),
        (_, None) => Err(anyhow!(last).into()),
        (_, Some(_)) => Err(anyhow!("{failed} of {rounds} rounds failed; the last failure: {last}").into()),
    }
}

/// Ctrl-C and SIGTERM.
struct Ended([Signal; 2]);

impl Ended {
    fn new() -> anyhow::Result<Self> {
        let on = |kind| signal(kind).context("cannot listen for signals");
        Ok(Self([on(SignalKind::interrupt())?, on(SignalKind::terminate())?]))
    }

    async fn wait(&mut self) {
        let [interrupt, terminate] = &mut self.0;
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    }
}
