//! `tidings edge plan`, `execute` and `audit`: changes to several sites that people approve.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use anyhow::{Context, anyhow};
use clap::Subcommand;

use super::execution::Execution;
use super::file::File;
use crate::failure::Failure;
use crate::output::print;
use tidings_common::clock::{Clock, SystemClock};
use tidings_edge::EdgeSettings;
use tidings_edge::plays::{
    Approvals, Audit, AuditError, Known, LIFE, NAMESPACE, Outcome, Plan, PlaySettings, Record, Routes, SiteChange,
    Submission,
};
use tidings_node::ops::check_note;

/// Plan a change to sites, for people to approve
///
/// The plan is written to the output. It can be executed within an hour, as long as no other play changes the sites.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  tidings edge plan --reason maintenance drain eu-1 > plan.json
  tidings edge plan --reason \"eu is cut off\" promote us-1 ap-1 > plan.json

Draining needs no approval. Withdrawing routes and changing weights need those of two people, emergency mode and --break-glass one.
They run:
  ssh-keygen -Y sign -n tidings-play -f ~/.ssh/id_ed25519 < plan.json > NAME.sig")]
pub struct PlanArgs {
    #[command(flatten)]
    file: File,
    /// Why
    #[arg(long, value_name = "TEXT")]
    reason: String,
    /// Who plans it
    #[arg(long, value_name = "NAME", env = "USER", default_value = "operator")]
    by: String,
    /// Need only one approval, allow withdrawing more than half of the sites, and end after 15 minutes
    #[arg(long)]
    break_glass: bool,
    #[command(subcommand)]
    change: Change,
}

#[derive(Debug, Subcommand)]
enum Change {
    /// Send clients to other sites; routes stay for when those fail
    Drain(Sites),
    /// Let clients come again
    Resume(Sites),
    /// Take all routes away, even the last one
    Withdraw(Sites),
    /// Send all clients to these sites
    Promote(Sites),
    /// Change how many clients sites get by DNS
    Weights {
        /// Such as eu-1=50, from 0 to 100
        #[arg(required = true, value_name = "SITE=WEIGHT")]
        weights: Vec<Weight>,
    },
    /// Put all nodes into emergency mode
    Emergency {
        /// How long it lasts, up to a day
        #[arg(long = "for", value_name = "TIME", value_parser = humantime::parse_duration)]
        duration: Duration,
    },
}

#[derive(Debug, clap::Args)]
struct Sites {
    /// Their names in plays.sites
    #[arg(required = true, value_name = "SITE")]
    sites: Vec<String>,
}

#[derive(Clone, Debug)]
struct Weight(String, u8);

impl FromStr for Weight {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parts = text.split_once('=').and_then(|(site, weight)| Some((site, weight.parse().ok()?)));
        let (site, weight) = parts.filter(|(_, weight)| *weight <= 100).ok_or("write SITE=WEIGHT, from 0 to 100")?;
        Ok(Self(site.into(), weight))
    }
}

impl Change {
    /// What is to change at a site.
    fn of(&self, site: &str) -> SiteChange {
        let routes = |sites: &Sites, routes| {
            let is_named = sites.sites.iter().any(|other| other == site);
            SiteChange { routes: is_named.then_some(routes), weight: None }
        };
        match self {
            Self::Drain(sites) => routes(sites, Routes::Avoided),
            Self::Resume(sites) => routes(sites, Routes::Preferred),
            Self::Withdraw(sites) => routes(sites, Routes::Withdrawn),
            Self::Promote(sites) => match routes(sites, Routes::Preferred).routes {
                None => SiteChange { routes: Some(Routes::Avoided), weight: Some(0) },
                routes => SiteChange { routes, weight: Some(100) },
            },
            Self::Weights { weights } => {
                let weight = weights.iter().find(|weight| weight.0 == site).map(|weight| weight.1);
                SiteChange { routes: None, weight }
            }
            Self::Emergency { .. } => SiteChange::default(),
        }
    }

    /// The sites that it names.
    fn named(&self) -> Vec<&String> {
        match self {
            Self::Drain(sites) | Self::Resume(sites) | Self::Withdraw(sites) | Self::Promote(sites) => {
                sites.sites.iter().collect()
            }
            Self::Weights { weights } => weights.iter().map(|weight| &weight.0).collect(),
            Self::Emergency { .. } => Vec::new(),
        }
    }
}

/// The section `[plays]`.
pub(super) fn plays(settings: &EdgeSettings) -> Result<&PlaySettings, Failure> {
    settings
        .plays
        .as_ref()
        .ok_or_else(|| Failure::Settings(anyhow!("the settings have no section [plays]: see docs/edge.md")))
}

impl PlanArgs {
    /// # Errors
    /// See [`Failure`].
    pub fn run(self) -> Result<(), Failure> {
        let settings = self.file.load()?;
        // Before anybody signs what no node would accept.
        check_note(&self.by, &self.reason).map_err(|error| Failure::Settings(error.into()))?;
        let (plays, now) = (plays(&settings)?, SystemClock::start().now().wall_millis);
        let sites = plays.sites();
        if let Some(unknown) = self.change.named().into_iter().find(|name| !sites.contains(*name)) {
            return Err(Failure::Settings(anyhow!("there is no site {unknown:?} in plays.sites")));
        }
        let mut state =
            Known::read(&plays.state()).with_context(|| format!("cannot read {}", plays.state().display()))?.state;
        state.advance(now);
        let changes: BTreeMap<String, SiteChange> = sites
            .iter()
            .map(|site| (site.clone(), self.change.of(site)))
            .filter(|(site, change)| {
                // A change that is already in effect temporarily can be made to last.
                state.lasting(site).changed(change) != state.lasting(site)
                    || state.site(site).changed(change) != state.site(site)
            })
            .collect();
        let emergency = match &self.change {
            Change::Emergency { duration } => duration.as_secs().clamp(1, 86_400) as u32,
            _ => 0,
        };
        let plan = Plan {
            author: self.by,
            reason: self.reason,
            sites,
            changes,
            emergency,
            break_glass: self.break_glass,
            after: state.last().into(),
            nonce: format!("{:032x}", rand::random::<u128>()),
            created: now,
            expires: now + LIFE,
        };
        let approvals = state.approvals(&plan);
        // As if there were enough approvals, to see what else is wrong.
        let people = (0..approvals).map(|number| number.to_string()).collect();
        let mut after = state.clone();
        if let Err(refusal) = after.execute(&plan.text(), now, &people) {
            return Err(Failure::Settings(anyhow!("this cannot be executed: {refusal}")));
        }
        for site in plan.changes.keys() {
            eprintln!("{site}: {} → {}", state.site(site), after.site(site));
        }
        eprintln!(
            "It needs {approvals} approvals, made with ssh-keygen -Y sign -n {NAMESPACE}, and can be executed within an hour."
        );
        print(&plan.text()).map(|_| ())
    }
}

/// Execute a plan that was approved
///
/// Every site checks the approvals by itself. A command that was cut off can be given again.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example: tidings edge execute plan.json ann.sig bob.sig

Exit codes: 0 all sites that change have done so, 1 some have not yet, 2 the plan is refused.")]
pub struct ExecuteArgs {
    #[command(flatten)]
    file: File,
    /// The plan
    plan: PathBuf,
    /// The signatures of those who approve it
    signatures: Vec<PathBuf>,
    /// Only say whether it would be executed
    #[arg(long)]
    dry_run: bool,
    /// How long to wait for the sites
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = humantime::parse_duration)]
    wait: Duration,
}

impl ExecuteArgs {
    /// # Errors
    /// See [`Failure`].
    pub fn run(self) -> Result<(), Failure> {
        let settings = self.file.load()?;
        let read = |path: &PathBuf| {
            fs::read_to_string(path)
                .map_err(|error| Failure::Settings(anyhow!("cannot read {}: {error}", path.display())))
        };
        let signatures = self.signatures.iter().map(read).collect::<Result<_, _>>()?;
        let submission = Submission { plan: read(&self.plan)?, signatures };
        let execution = Execution::new(&settings, plays(&settings)?, &submission)?;
        if self.dry_run {
            print("It would be executed.\n")?;
            return Ok(());
        }
        execution.run(self.wait)
    }
}

/// Show what was decided at this site, and whether somebody has changed that
#[derive(Debug, clap::Args)]
#[command(after_help = "Exit codes: 0 the log is as it was written, 1 it is not, 2 wrong usage or settings.")]
pub struct AuditArgs {
    #[command(flatten)]
    file: File,
    #[command(subcommand)]
    action: AuditAction,
}

#[derive(Debug, Subcommand)]
enum AuditAction {
    /// List all plays, with who has approved them
    Show,
    /// Check that no line was changed, removed or moved
    Verify,
}

impl AuditArgs {
    /// # Errors
    /// See [`Failure`].
    pub fn run(self) -> Result<(), Failure> {
        let settings = self.file.load()?;
        let plays = plays(&settings)?;
        let known = Known::read(&plays.state()).with_context(|| format!("cannot read {}", plays.state().display()))?;
        let records = Audit::verify(&plays.audit(), Some(&known.audit)).map_err(|error: AuditError| anyhow!(error))?;
        let text = match self.action {
            AuditAction::Show => records.iter().map(line).collect(),
            AuditAction::Verify => format!(
                "{} records are as they were written. The last one is {}, at all sites.\n",
                records.len(),
                known.audit.get(..16).unwrap_or("none")
            ),
        };
        print(&text).map(|_| ())
    }
}

fn line(record: &Record) -> String {
    let time = std::time::UNIX_EPOCH + Duration::from_millis(record.published);
    let outcome = match &record.outcome {
        Outcome::Executed => "executed",
        Outcome::Refused(reason) => reason,
    };
    let people = match &record.approvals {
        Approvals::By(people) => people.iter().cloned().collect::<Vec<_>>().join(", "),
        Approvals::Invalid(_) => String::new(),
    };
    let submission: Option<Submission> = serde_json::from_str(&record.text).ok();
    let plan: Option<Plan> = submission.and_then(|submission| serde_json::from_str(&submission.plan).ok());
    let (by, reason) = plan.map(|plan| (plan.author, plan.reason)).unwrap_or_default();
    format!("{}  {by}: {reason}  approved by [{people}]  {outcome}\n", humantime::format_rfc3339_seconds(time))
}
