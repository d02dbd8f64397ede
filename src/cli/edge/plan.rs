//! `tidings-edge plan`, `execute` and `audit`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Subcommand;
use tidings_api::check_note;
use tidings_common::clock::{Clock, SystemClock};
use tidings_common::text;
use tidings_edge::plans::{
    Approvals, AuditRecord, Draft, Execution, NAMESPACE, Operation, PlanError, PlanOutcome, Routes, Submission,
    verify_audit_log,
};
use tidings_tools::failure::Failure;
use tidings_tools::output::{print, tell, utc};
use tidings_tools::runtime::block_on;

use super::{ConfigArg, failed, invalid};

/// Draft a change plan for approval
///
/// Writes the plan to standard output. It is valid for one hour, unless another approved plan is executed first.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  tidings-edge plan --reason maintenance drain eu-1 > plan.json
  tidings-edge plan --reason \"eu outage\" promote us-1 ap-1 > plan.json

Approvals: none for drain and resume, one for emergency or --break-glass, two to withdraw routes or change weights.
Each approver runs:
  ssh-keygen -Y sign -n tidings-plan -f ~/.ssh/id_ed25519 < plan.json > NAME.sig")]
pub(crate) struct PlanArgs {
    #[command(flatten)]
    config: ConfigArg,
    /// Reason for the change, recorded in the audit log
    #[arg(long, value_name = "TEXT")]
    reason: String,
    /// Author of the change, recorded in the audit log
    #[arg(long, value_name = "NAME", env = "USER", hide_env_values = true, default_value = "operator")]
    by: String,
    /// Require only one approval and allow withdrawing all but one PoP. PoP changes revert after 15 minutes
    #[arg(long)]
    break_glass: bool,
    #[command(subcommand)]
    command: PlanCommand,
}

#[derive(Debug, Subcommand)]
enum PlanCommand {
    /// Depreference PoPs
    Drain(Pops),
    /// Restore the routes of drained or withdrawn PoPs
    Resume(Pops),
    /// Withdraw all routes of PoPs, including the fallback routes
    Withdraw(Pops),
    /// Move all anycast and DNS traffic to the given PoPs
    Promote(Pops),
    /// Set DNS weights
    Weights {
        /// PoP and weight from 0 to 100, such as eu-1=50
        #[arg(required = true, value_name = "POP=WEIGHT", value_parser = parse_weight)]
        weights: Vec<(String, u8)>,
    },
    /// Start emergency mode on all nodes
    Emergency {
        /// Duration, at most one day
        #[arg(long = "for", value_name = "TIME", value_parser = humantime::parse_duration)]
        duration: Duration,
    },
}

#[derive(Debug, clap::Args)]
struct Pops {
    /// PoP names from plans.sites
    #[arg(required = true, value_name = "POP")]
    pops: Vec<String>,
}

fn parse_weight(text: &str) -> Result<(String, u8), &'static str> {
    let parsed = text.split_once('=').and_then(|(pop, weight)| Some((pop.to_owned(), weight.parse().ok()?)));
    parsed.filter(|(_, weight)| *weight <= 100).ok_or("expected POP=WEIGHT with a weight from 0 to 100")
}

impl PlanArgs {
    pub(crate) fn run(self) -> Result<(), Failure> {
        let settings = self.config.load()?;
        // Nodes apply this check at publication, which would be after the plan was signed.
        check_note(&self.by, &self.reason).map_err(invalid)?;
        let operation = match self.command {
            PlanCommand::Drain(Pops { pops }) => Operation::SetRoutes(Routes::Depreferenced, pops),
            PlanCommand::Resume(Pops { pops }) => Operation::SetRoutes(Routes::Preferred, pops),
            PlanCommand::Withdraw(Pops { pops }) => Operation::SetRoutes(Routes::Withdrawn, pops),
            PlanCommand::Promote(Pops { pops }) => Operation::Promote(pops),
            PlanCommand::Weights { weights } => Operation::SetWeights(weights),
            PlanCommand::Emergency { duration } => Operation::Emergency(duration),
        };
        let now = SystemClock::start().now().wall_millis;
        let plans = settings.plans().map_err(failure)?;
        let draft = Draft::new(plans, &operation, self.by, self.reason, self.break_glass, now).map_err(failure)?;
        for pop in draft.plan.changes.keys() {
            tell(format!("{pop}: {} → {}", draft.before.pop(pop), draft.after.pop(pop)));
        }
        match draft.required_approvals {
            0 => tell("No approval needed. Valid for one hour."),
            count => {
                tell(format!("Approvals needed: {count} (ssh-keygen -Y sign -n {NAMESPACE}). Valid for one hour."))
            }
        }
        print(&draft.plan.text())
    }
}

/// Publish an approved change plan and wait for the PoPs to apply it
///
/// Each PoP verifies the signatures independently. It is safe to repeat an interrupted command.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example: tidings-edge execute plan.json ann.sig bob.sig

Exit codes: 0 applied at all affected PoPs, 1 failed or still pending, 2 plan rejected or invalid settings,
3 a member that is up lacks the plan.")]
pub(crate) struct ExecuteArgs {
    #[command(flatten)]
    config: ConfigArg,
    /// Plan file written by `tidings-edge plan`
    plan: PathBuf,
    /// Signature files of the approvers
    signatures: Vec<PathBuf>,
    /// Validate the plan and its signatures without publishing
    #[arg(long)]
    dry_run: bool,
    /// Maximum time to wait for the PoPs
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = humantime::parse_duration)]
    wait: Duration,
}

impl ExecuteArgs {
    pub(crate) fn run(self) -> Result<(), Failure> {
        let settings = self.config.load()?;
        let unreadable = |path: &PathBuf, error| invalid(anyhow::anyhow!("cannot read {}: {error}", path.display()));
        let read = |path| text::read_to_string(path).map_err(|error| unreadable(path, error));
        let signatures = self.signatures.iter().map(read).collect::<Result<_, _>>()?;
        let plan = text::read_exact(&self.plan).map_err(|error| unreadable(&self.plan, error))?;
        if plan.starts_with(text::BYTE_ORDER_MARK) {
            let path = self.plan.display();
            return Err(invalid(anyhow::anyhow!(
                "{path} starts with a byte order mark; remove that, and sign it again"
            )));
        }
        let submission = Submission { plan, signatures };
        let clock = SystemClock::start();
        let execution = Execution::new(&settings, &submission, &clock).map_err(failure)?;
        if self.dry_run {
            return print("Plan is valid. Not published (dry run).\n");
        }
        let plan = block_on(execution.with_change_hook(crate::copies::record).run(self.wait))?.map_err(failure)?;
        if plan.emergency > 0 {
            print("Emergency mode started.\n")?;
        }
        if !plan.changes.is_empty() {
            print(&format!("Applied at {}.\n", plan.changes.into_keys().collect::<Vec<_>>().join(", ")))?;
        }
        Ok(())
    }
}

/// Show or verify this PoP's audit log of change plans
#[derive(Debug, clap::Args)]
#[command(after_help = "Exit codes: 0 log intact, 1 log modified or unreadable, 2 invalid arguments or settings.")]
pub(crate) struct AuditArgs {
    #[command(flatten)]
    config: ConfigArg,
    #[command(subcommand)]
    command: AuditCommand,
}

#[derive(Debug, Subcommand)]
enum AuditCommand {
    /// List all plans with their approvers and outcomes
    Show,
    /// Verify the hash chain
    Verify,
}

impl AuditArgs {
    pub(crate) fn run(self) -> Result<(), Failure> {
        let (records, head) = self.config.load()?.plans().and_then(verify_audit_log).map_err(failure)?;
        let text = match self.command {
            AuditCommand::Show => records.iter().map(format_record).collect(),
            AuditCommand::Verify => {
                format!("Audit log intact. Records: {}, head: {}.\n", records.len(), head.get(..16).unwrap_or("none"))
            }
        };
        print(&text)
    }
}

fn format_record(record: &AuditRecord) -> String {
    let time = utc(record.published / 1000);
    let outcome = match &record.outcome {
        PlanOutcome::Executed => "executed".to_owned(),
        PlanOutcome::Rejected(reason) => format!("rejected: {reason}"),
    };
    let approvers = match &record.approvals {
        Approvals::By(approvers) => approvers.iter().cloned().collect::<Vec<_>>().join(", "),
        Approvals::Invalid(_) => String::new(),
    };
    let (changes, author, reason) =
        record.plan().map(|plan| (plan.summary(), plan.author, plan.reason)).unwrap_or_default();
    format!("{time}  {author}: {reason}  ({changes})  approved by [{approvers}]  {outcome}\n")
}

fn failure(error: PlanError) -> Failure {
    match error {
        PlanError::NotConfigured | PlanError::Rejected(_) | PlanError::Token(_) => invalid(error),
        _ => failed(error),
    }
}
