//! Replaces the authority of a cluster in steps that interrupt nothing: nodes first trust both authorities, then get
//! certificates from the new one, and finally trust only that.

use std::path::Path;
use std::time::Duration;

use super::authority::{Authority, CA_KEY, CA_NEXT_KEY, CA_OLD_KEY, now};
use super::error::KeysError;
use super::files::{read, remove, rename, replace};
use super::node_dirs::{members, renew_node};
use super::revocation::write_lists;
use super::rotate::Step;
use tidings_cluster::key_dir::CA;

/// The certificate of the new authority alone.
const CA_NEXT: &str = "ca.next.pem";

/// Does a step, by default the next one, and returns what the operator has to do then.
pub(super) fn rotate(dir: &Path, step: Option<Step>, valid: Duration) -> Result<String, KeysError> {
    let due = due(dir);
    if let Some(step) = step.filter(|step| *step != due) {
        let (step, due) = (step.name(), due.name());
        return Err(KeysError::Usage(format!("--step {step} is not next: the next step is {due}")));
    }
    let nodes = members(dir)?.len();
    let again = format!("tidings keys rotate {} authority", dir.display());
    Ok(match due {
        Step::Add => {
            add(dir)?;
            format!(
                "Step 1 of 3, add: a new authority is trusted, but has signed nothing yet.\n\
                 Now copy ca.pem to each of the {nodes} nodes and send it SIGHUP. When all have it, run again: {again}\n"
            )
        }
        Step::Use => {
            put_to_use(dir, valid)?;
            format!(
                "Step 2 of 3, use: the new authority has signed the certificates of all nodes.\n\
                 Now copy node.pem and node.key (and crl.pem, if there is one) to each of the {nodes} nodes and send it SIGHUP. \
                 When all have them, run again: {again}\n"
            )
        }
        Step::Drop => {
            drop_old(dir)?;
            format!(
                "Step 3 of 3, drop: the old authority is no longer trusted.\n\
                 Now copy ca.pem to each of the {nodes} nodes and send it SIGHUP. Then the rotation is complete.\n"
            )
        }
    })
}

/// An interrupted step is done again.
fn due(dir: &Path) -> Step {
    let exists = |name: &str| dir.join(name).exists();
    match (exists(CA_NEXT_KEY), exists(CA_OLD_KEY)) {
        (true, _) => Step::Use,
        (false, true) => Step::Drop,
        (false, false) => Step::Add,
    }
}

fn add(dir: &Path) -> Result<(), KeysError> {
    let authority = Authority::new(now())?;
    let trusted = format!("{}{}", read(&dir.join(CA))?, authority.certificate);
    replace(&dir.join(CA_NEXT), &authority.certificate)?;
    trust(dir, &trusted)?;
    replace(&dir.join(CA_NEXT_KEY), &authority.key)?;
    write_lists(dir)?;
    Ok(())
}

fn put_to_use(dir: &Path, valid: Duration) -> Result<(), KeysError> {
    let authority = Authority::load(dir, CA_NEXT_KEY)?;
    for id in members(dir)? {
        renew_node(dir, &id, &authority, valid)?;
    }
    if !dir.join(CA_OLD_KEY).exists() {
        rename(&dir.join(CA_KEY), &dir.join(CA_OLD_KEY))?;
    }
    rename(&dir.join(CA_NEXT_KEY), &dir.join(CA_KEY))
}

fn drop_old(dir: &Path) -> Result<(), KeysError> {
    trust(dir, &read(&dir.join(CA_NEXT))?)?;
    remove(&dir.join(CA_OLD_KEY))?;
    write_lists(dir)?;
    remove(&dir.join(CA_NEXT))
}

/// Writes the certificates that nodes trust, here and into the directories of all members.
fn trust(dir: &Path, text: &str) -> Result<(), KeysError> {
    replace(&dir.join(CA), text)?;
    members(dir)?.iter().try_for_each(|id| replace(&dir.join(id).join(CA), text))
}
