//! `tidings edge dns`: shows how the records of name servers differ from what they should be, and changes them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, anyhow};
use clap::Subcommand;
use futures_util::future::join_all;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::sleep;

use crate::failure::Failure;
use crate::output::print;
use crate::probe::Checker;
use crate::service_manager::notify_ready;
use tidings_common::clock::{Clock, SystemClock};
use tidings_common::telemetry::logs::Logs;
use tidings_edge::dns::{DnsError, DnsServer, DnsSettings, EXAMPLE, Guard, Plan, Unsafe, choose, next_serial};
use tidings_edge::plays::State;
use tidings_edge::{Health, Rules, Subject, Webhook};

/// The most attempts at a change while somebody else keeps changing the records.
const TRIES: usize = 10;
/// How long a tracker may take to answer: it may be on another continent.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Failed checks in a row before an address is left out.
const CHECKS: u32 = 3;

/// Keep the tracker's records the same on several name servers
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  tidings edge dns config > /etc/tidings-dns.toml    write a settings file to edit
  tidings edge dns plan                              show what would change, and change nothing
  tidings edge dns apply                             change it on all servers
  tidings edge dns run --every 15s                   do that again and again, without the addresses that do not answer

Exit codes: 0 all servers have the records, 1 some have not, 2 wrong usage or settings, or a change that is not safe.")]
pub struct DnsArgs {
    #[command(subcommand)]
    action: Action,
    /// The settings file
    #[arg(long, value_name = "FILE", default_value = "/etc/tidings-dns.toml", global = true)]
    config: PathBuf,
    /// Take over records that have another owner, or none
    #[arg(long, global = true)]
    adopt: bool,
    /// The greatest share of the addresses that may be removed at once
    #[arg(long, value_name = "PERCENT", default_value_t = 30, value_parser = clap::value_parser!(u8).range(0..=100), global = true)]
    most_removed: u8,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Print a settings file with an explanation of every setting
    Config,
    /// Show what would change on each server
    Plan,
    /// Make the records of all servers what they should be
    Apply,
    /// Check the tracker at each address, and apply what follows from that, until Ctrl-C
    Run {
        /// The time between two checks
        #[arg(long, value_name = "TIME", default_value = "15s", value_parser = humantime::parse_duration)]
        every: Duration,
    },
}

/// The plan for a server, or why it failed.
struct Outcome {
    server: String,
    result: Result<Plan, ServerFailure>,
}

#[derive(Debug, thiserror::Error)]
enum ServerFailure {
    #[error(transparent)]
    Dns(#[from] DnsError),
    #[error("the change is not safe: {0}")]
    Unsafe(#[from] Unsafe),
}

impl DnsArgs {
    /// # Errors
    /// See [`Failure`].
    pub fn run(self) -> Result<(), Failure> {
        if let Action::Config = self.action {
            return print(EXAMPLE).map(|_| ());
        }
        let settings = DnsSettings::load(&self.config).map_err(|error| Failure::Settings(error.into()))?;
        let servers = settings.servers().map_err(|error| Failure::Settings(anyhow!(error)))?;
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_all().build().context("cannot start a runtime")?;
        let operator = Operator { args: &self, settings: &settings, servers: &servers };
        let state = settings
            .wanted(SystemClock::start().now().wall_millis)
            .map_err(|error| Failure::Settings(anyhow!(error)))?;
        let none = BTreeSet::new();
        match self.action {
            Action::Run { every } => runtime.block_on(operator.repeat(every)),
            Action::Apply => report(&runtime.block_on(operator.on_all(&none, &state, true)), true),
            Action::Config | Action::Plan => report(&runtime.block_on(operator.on_all(&none, &state, false)), false),
        }
    }
}

struct Operator<'a> {
    args: &'a DnsArgs,
    settings: &'a DnsSettings,
    servers: &'a [Box<dyn DnsServer>],
}

impl Operator<'_> {
    /// Plans for all servers at once, and carries the plans out if `apply`. Addresses that fail are left out, see [`choose`].
    async fn on_all(&self, failing: &BTreeSet<IpAddr>, state: &State, apply: bool) -> Vec<Outcome> {
        let on_each = self.servers.iter().map(|server| async move {
            let result = self.on_one(&**server, failing, state, apply).await;
            Outcome { server: server.name(), result }
        });
        join_all(on_each).await
    }

    async fn on_one(
        &self,
        server: &dyn DnsServer,
        failing: &BTreeSet<IpAddr>,
        state: &State,
        apply: bool,
    ) -> Result<Plan, ServerFailure> {
        let (all, unwanted) = (self.settings.addresses().collect::<Vec<_>>(), self.settings.unwanted(state));
        let unwanted_texts = unwanted.iter().map(IpAddr::to_string).collect();
        let (names, most_removed) = (self.settings.names(), self.args.most_removed.into());
        for _ in 0..TRIES {
            let current = server.read(&names).await?;
            let published =
                current.values().flat_map(|set| &set.values).filter_map(|value| value.parse().ok()).collect();
            let addresses = choose(&all, &published, failing, &unwanted, most_removed);
            let plan = Plan::new(&current, &self.settings.records(&addresses, state, server.has_weights()));
            let owner = self.settings.owner_record();
            plan.check(Guard {
                owner: (&owner, &self.settings.owner),
                most_removed,
                configured: &all,
                unwanted: &unwanted_texts,
                adopt: self.args.adopt,
            })?;
            if !apply || plan.is_empty() {
                return Ok(plan);
            }
            let serial = next_serial(self.servers, SystemClock::start().now().wall_seconds()).await;
            match server.update(&plan, serial).await {
                Ok(()) if server.read(&names).await? == current => return Err(DnsError::Ignored.into()),
                Ok(()) => return Ok(plan),
                // Somebody else was faster: what is there now may need no change any more.
                Err(DnsError::Conflict) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Err(DnsError::Conflict.into())
    }

    /// Applies the records again and again, without the addresses that do not answer.
    async fn repeat(&self, every: Duration) -> Result<(), Failure> {
        Logs::from_env().map_err(|error| Failure::Settings(error.into()))?.install(None);
        let on = |kind| signal(kind).context("cannot listen for signals");
        let (mut interrupt, mut terminate) = (on(SignalKind::interrupt())?, on(SignalKind::terminate())?);
        let (clock, rules) =
            (SystemClock::start(), Rules { rise: 1, fall: CHECKS, interval: every, fast_interval: every });
        let mut sites: BTreeMap<IpAddr, (Checker, Health)> = BTreeMap::new();
        for address in self.settings.addresses() {
            let target = self.settings.check_url(address).into_iter().collect();
            sites.insert(address, (Checker::new(target, TIMEOUT)?, Health::new(rules)));
        }
        let webhook = Webhook::start(&self.settings.webhook).map_err(|error| Failure::Settings(anyhow!(error)))?;
        notify_ready("checking the tracker's addresses");
        let (mut troubled, mut state) = (BTreeMap::new(), State::default());
        loop {
            let checks = sites.iter_mut().map(|(address, (checker, health))| {
                let (clock, webhook) = (&clock, &webhook);
                async move {
                    let outcome = checker.check_any(clock).await;
                    let (before, answers) = (health.verdict(), outcome.is_ok());
                    // An address that answers is news only if it did not before.
                    if health.observe(answers, clock.uptime()) && (!answers || before.is_some()) {
                        let reason = outcome.err().unwrap_or_else(|| "it answers".into());
                        tracing::warn!(event = "address_changed", %address, answers, reason, "an address comes or goes");
                        let word = if answers { "answers again" } else { "does not answer" };
                        webhook.notify(Subject::Address, format!("The tracker at {address} {word}: {reason}."));
                    }
                    // An address without a verdict yet is not left out.
                    (health.verdict() == Some(false)).then_some(*address)
                }
            });
            let failing: BTreeSet<IpAddr> = join_all(checks).await.into_iter().flatten().collect();
            match self.settings.wanted(clock.now().wall_millis) {
                Ok(known) => state = known,
                Err(error) => tracing::warn!(event = "plays_unknown", "{error}: what was wanted before counts"),
            }
            for Outcome { server, result } in self.on_all(&failing, &state, true).await {
                let error = result.as_ref().err().map(ToString::to_string);
                match (&result, &error) {
                    (Ok(plan), _) if !plan.is_empty() => {
                        tracing::info!(event = "records_changed", server, "records have changed:\n{plan}");
                    }
                    (_, Some(error)) if troubled.get(&server) != Some(error) => {
                        tracing::error!(event = "records_not_changed", server, "{error}");
                        let text = format!("The records of the name server {server} cannot be changed: {error}.");
                        webhook.notify(Subject::Records, text);
                    }
                    _ => {}
                }
                match error {
                    Some(error) => _ = troubled.insert(server, error),
                    None => _ = troubled.remove(&server),
                }
            }
            tokio::select! {
                () = sleep(every) => {}
                _ = interrupt.recv() => return Ok(()),
                _ = terminate.recv() => return Ok(()),
            }
        }
    }
}

fn report(outcomes: &[Outcome], applied: bool) -> Result<(), Failure> {
    let (mut text, mut failed) = (String::new(), Vec::new());
    for Outcome { server, result } in outcomes {
        match result {
            Ok(plan) if plan.is_empty() => text += &format!("{server} has the records.\n"),
            Ok(plan) if applied => text += &format!("{server} has changed:\n{plan}"),
            Ok(plan) => text += &format!("{server} would change:\n{plan}"),
            Err(error) => failed.push((server, error)),
        }
    }
    print(&text)?;
    let reasons = || failed.iter().map(|(server, error)| format!("{server}: {error}")).collect::<Vec<_>>().join("; ");
    if failed.iter().any(|(_, error)| matches!(error, ServerFailure::Unsafe(_))) {
        return Err(Failure::Settings(anyhow!(reasons())));
    }
    if failed.is_empty() { Ok(()) } else { Err(anyhow!(reasons()).into()) }
}
