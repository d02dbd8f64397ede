//! CA rotation without downtime: nodes trust both CAs, get certificates from the new one, then drop the old one.

use std::path::Path;
use std::time::Duration;

use tidings_cluster::key_dir::CA;

use super::authority::{Authority, CA_KEY, CA_NEXT_KEY, CA_OLD_KEY, now};
use super::error::PkiError;
use super::files::{read, remove, rename, replace};
use super::node_dirs::{members, renew_node};
use super::revocation::write_crls;
use super::rotation::{Rotation, Step};

/// File name of the incoming CA's certificate.
const CA_NEXT: &str = "ca.next.pem";

/// Performs the next rotation step, which must equal `requested` if that is given.
pub fn rotate_authority(dir: &Path, requested: Option<Step>, validity: Duration) -> Result<Rotation, PkiError> {
    let step = next_step(dir).check_requested(requested)?;
    let nodes = members(dir)?.len();
    match step {
        Step::Add => add(dir)?,
        Step::Use => activate(dir, validity)?,
        Step::Drop => drop_old(dir)?,
    }
    Ok(Rotation { step, nodes })
}

/// Derived from the files present, so that an interrupted step is repeated.
fn next_step(dir: &Path) -> Step {
    let exists = |name: &str| dir.join(name).exists();
    match (exists(CA_NEXT_KEY), exists(CA_OLD_KEY)) {
        (true, _) => Step::Use,
        (false, true) => Step::Drop,
        (false, false) => Step::Add,
    }
}

fn add(dir: &Path) -> Result<(), PkiError> {
    let authority = Authority::new(now())?;
    let trusted = format!("{}{}", read(&dir.join(CA))?, authority.certificate);
    replace(&dir.join(CA_NEXT), &authority.certificate)?;
    write_trust_bundle(dir, &trusted)?;
    replace(&dir.join(CA_NEXT_KEY), &authority.key)?;
    write_crls(dir)?;
    Ok(())
}

fn activate(dir: &Path, validity: Duration) -> Result<(), PkiError> {
    let authority = Authority::load(dir, CA_NEXT_KEY)?;
    for id in members(dir)? {
        renew_node(dir, &id, &authority, validity)?;
    }
    if !dir.join(CA_OLD_KEY).exists() {
        rename(&dir.join(CA_KEY), &dir.join(CA_OLD_KEY))?;
    }
    rename(&dir.join(CA_NEXT_KEY), &dir.join(CA_KEY))
}

fn drop_old(dir: &Path) -> Result<(), PkiError> {
    write_trust_bundle(dir, &read(&dir.join(CA_NEXT))?)?;
    remove(&dir.join(CA_OLD_KEY))?;
    write_crls(dir)?;
    remove(&dir.join(CA_NEXT))
}

/// Writes the trust bundle to `dir` and to every member's directory.
fn write_trust_bundle(dir: &Path, text: &str) -> Result<(), PkiError> {
    replace(&dir.join(CA), text)?;
    members(dir)?.iter().try_for_each(|id| replace(&dir.join(id).join(CA), text))
}
