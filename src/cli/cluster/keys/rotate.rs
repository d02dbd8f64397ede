//! `tidings cluster keys rotate`.

use std::path::PathBuf;
use std::thread::sleep;
use std::time::Duration;

use anyhow::anyhow;
use tidings_cluster::key_dir::{GOSSIP_KEYS, SECRET};
use tidings_common::clock::{Clock, SystemClock};
use tidings_pki::{self as pki, Cause, Distribution, Missing, Progress, Rollout, RotatedKey, Rotation, Step};
use tidings_tools::failure::Failure;
use tidings_tools::output::{counted, tell};
use tidings_tracker::frontend::udp::ConnectionIds;

use super::Validity;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Time for members that are running. They fetch their keys at least once a minute.
const FETCH_TIMEOUT: Duration = Duration::from_secs(90);
/// Time for a node that is silent, because it may be restarting.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Each run takes the next of three steps:
  add    accept the new key without using it yet
  use    use the new key and keep accepting the old one
  drop   stop accepting the old key

On the issuer, the command waits until every member has loaded the step. If one has not, it names that member and exits
with 3, and the next run resumes the step. It drops a connection ID key no sooner than an hour after `use`, because
clients still hold IDs that the key has signed.

With an offline CA, copy the changed files to all nodes after each step and send them SIGHUP, and keep that hour yourself.

The placement key is replaced in a single step and requires a full cluster restart.")]
pub(super) struct Rotate {
    /// Cluster key directory
    dir: PathBuf,
    /// Key to rotate
    key: KeyKind,
    /// Step to perform [default: the next one]
    #[arg(long)]
    step: Option<Step>,
    /// Drop a leaked connection ID key without the hour's wait. UDP clients with an older ID get an error and reconnect
    #[arg(long)]
    compromised: bool,
    #[command(flatten)]
    validity: Validity,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum KeyKind {
    /// Encrypts gossip (gossip.keys)
    Gossip,
    /// Signs UDP connection IDs (secret)
    ConnectionIds,
    /// Signs node certificates (ca.pem, ca.key)
    Authority,
    /// Maps torrents to partitions (secret); requires a full cluster restart
    Placement,
}

impl Rotate {
    /// Returns the text to print.
    pub(super) fn run(&self) -> Result<String, Failure> {
        let distribution = pki::with_dir(&self.dir, || Distribution::of(&self.dir))?;
        let key = match self.key {
            KeyKind::Gossip => RotatedKey::Gossip,
            KeyKind::ConnectionIds => RotatedKey::ConnectionIds,
            KeyKind::Authority => RotatedKey::Authority,
            KeyKind::Placement => return self.replace_placement_key(),
        };
        match distribution {
            Distribution::Issuer => self.roll_out(key),
            Distribution::Offline => self.rotate_offline(key),
        }
    }

    fn replace_placement_key(&self) -> Result<String, Failure> {
        if self.step.is_some() {
            return Err(Failure::Settings(anyhow!("--step does not apply to the placement key")));
        }
        let nodes = pki::with_dir(&self.dir, || pki::replace_placement_key(&self.dir))?;
        Ok(format!(
            "Replaced the placement key for {}. Nodes with different placement keys reject each other.\n\
             Now stop all nodes, copy {SECRET} to each, and start them again.\n",
            counted(nodes, "node", "nodes"),
        ))
    }

    fn rotate_offline(&self, key: RotatedKey) -> Result<String, Failure> {
        let rotate = || pki::rotate(&self.dir, key, self.step, self.validity.duration);
        let Rotation { step, nodes } = pki::with_dir(&self.dir, rotate)?;
        let files = match (key, step) {
            (RotatedKey::Gossip, _) => GOSSIP_KEYS,
            (RotatedKey::ConnectionIds, _) => SECRET,
            (RotatedKey::Authority, Step::Use) => "node.pem, node.key and any crl.pem",
            (RotatedKey::Authority, _) => "ca.pem and any crl.pem",
        };
        Ok(format!(
            "{}\nUpdated {}. Copy {files} to each, and send it SIGHUP.\n{}\n",
            describe(key, step),
            counted(nodes, "node", "nodes"),
            self.what_follows(key, step),
        ))
    }

    fn roll_out(&self, key: RotatedKey) -> Result<String, Failure> {
        let clock = SystemClock::start();
        let mut rollout = Rollout::start(&self.dir, key, self.step, self.validity.duration, self.grace(key))?;
        let mut started = clock.uptime();
        // Empty until the issuer's node has answered.
        let mut missing = Vec::new();
        let step = loop {
            match rollout.poll(clock.now().wall_time())? {
                Progress::InForce(step) => break step,
                Progress::TooEarly(remaining) => return Err(too_early(remaining)),
                Progress::Taken(step) => {
                    tell(format!("Handing out step {}.", title(step)));
                    started = clock.uptime();
                    missing.clear();
                }
                Progress::Waiting(latest) if latest != missing => {
                    tell(format!("Waiting for {}.", list(&latest)));
                    missing = latest;
                }
                Progress::Waiting(_) | Progress::Unanswered => {}
            }
            let are_running = !missing.is_empty() && missing.iter().all(|member| member.cause == Cause::Behind);
            let timeout = if are_running { FETCH_TIMEOUT } else { SILENCE_TIMEOUT };
            if clock.uptime().duration_since(started) >= timeout {
                return Err(unfinished(rollout.taken(), &missing));
            }
            sleep(POLL_INTERVAL);
        };
        let mut text =
            format!("{}\nIt is in force on every member.\n{}\n", describe(key, step), self.what_follows(key, step));
        if (key, step) == (RotatedKey::Authority, Step::Drop) {
            text += "Earlier join tokens and the CA in earlier backups are obsolete, so back up this node now.\n";
        }
        Ok(text)
    }

    /// Returns the time between `use` and `drop`.
    fn grace(&self, key: RotatedKey) -> Duration {
        if key == RotatedKey::ConnectionIds && !self.compromised { ConnectionIds::LIFETIME } else { Duration::ZERO }
    }

    fn what_follows(&self, key: RotatedKey, step: Step) -> String {
        let command = format!("tidings cluster keys rotate {} {}", self.dir.display(), key.into_str());
        match step {
            Step::Drop => "That completes the rotation.".to_owned(),
            Step::Use if key == RotatedKey::ConnectionIds && self.compromised => {
                format!("Then run: {command} --compromised")
            }
            Step::Use if key == RotatedKey::ConnectionIds => format!("Then wait an hour and run: {command}"),
            Step::Add | Step::Use => format!("Then run: {command}"),
        }
    }
}

fn title(step: Step) -> String {
    format!("{} of 3, {}", step as u8 + 1, step.into_str())
}

fn describe(key: RotatedKey, step: Step) -> String {
    let effect = match (key, step) {
        (RotatedKey::Authority, Step::Add) => "the new authority is trusted but not used yet",
        (RotatedKey::Authority, Step::Use) => "the new authority has reissued all certificates",
        (RotatedKey::Authority, Step::Drop) => "the old authority is no longer trusted",
        (_, Step::Add) => "the new key is accepted but not used yet",
        (_, Step::Use) => "the new key is in use and the old key is still accepted",
        (_, Step::Drop) => "the old key is no longer accepted",
    };
    format!("Step {}: {effect}.", title(step))
}

fn list(missing: &[Missing]) -> String {
    let name = |Missing { node, cause }: &Missing| match cause {
        Cause::Behind => node.clone(),
        Cause::Down => format!("{node} (down)"),
    };
    missing.iter().map(name).collect::<Vec<_>>().join(", ")
}

fn too_early(remaining: Duration) -> Failure {
    Failure::Unfinished(anyhow!(
        "no step was taken, because UDP clients still hold connection IDs of the old key. Repeat this command in {}, or \
         add --compromised if that key has leaked",
        counted(remaining.as_secs().div_ceil(60) as usize, "minute", "minutes")
    ))
}

fn unfinished(taken: Option<Step>, missing: &[Missing]) -> Failure {
    let mut text = match taken {
        Some(step) => format!("step {}, is not in force everywhere yet", title(step)),
        None => "no step was taken, because not every member is known to have the current keys".to_owned(),
    };
    if missing.is_empty() {
        text += "\n  The issuer's node does not answer. Start it, or restart it if it has just been upgraded.";
    }
    for Missing { node, cause } in missing {
        text += &match cause {
            Cause::Behind => format!(
                "\n  {node} has not loaded the keys. `tidings status` and its log say why; it must reach the issuer's join port."
            ),
            Cause::Down => {
                format!("\n  {node} is down. Start it, or if it is gone for good, run `tidings cluster revoke {node}`.")
            }
        };
    }
    Failure::Unfinished(anyhow!("{text}\n  Then repeat this command."))
}
