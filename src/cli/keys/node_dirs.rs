//! The directories of nodes below the directory with the keys of a whole cluster.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::authority::{Authority, CA_KEY, now};
use super::error::KeysError;
use super::files::{failed, publish, read, stage};
use super::ledger::{ISSUED, REVOKED, lines, note_issued, serial};
use tidings_cluster::NodeId;
use tidings_cluster::key_dir::{CA, CERT, CRL, GOSSIP_KEYS, KEY, KeyDir, SECRET};
use tidings_cluster::peer_verifier::server_name;
use tidings_common::clock::SystemClock;
use tidings_common::files::{Staged, TEMPORARY};

/// The files that all nodes share.
pub(super) struct SharedFiles {
    gossip: String,
    secret: String,
    /// Empty if no certificate was ever revoked.
    revoked: String,
}

impl SharedFiles {
    pub(super) fn random() -> Self {
        let line = || format!("{}\n", hex::encode(rand::random::<[u8; 32]>()));
        Self { gossip: line(), secret: line(), revoked: String::new() }
    }

    /// Loads those of the existing nodes.
    pub(super) fn load(dir: &Path) -> Result<Self, KeysError> {
        Ok(Self { gossip: shared(dir, GOSSIP_KEYS)?, secret: shared(dir, SECRET)?, revoked: revoked(dir)? })
    }

    /// Loads those of the existing nodes. If there are none, and all that ever got keys are among the `new` ones, no node needs
    /// the old ones: the first run was interrupted, or the directories of all nodes are gone.
    pub(super) fn load_or_random(dir: &Path, new: &[String]) -> Result<Self, KeysError> {
        let issued = lines(&dir.join(ISSUED))?;
        if node_dirs(dir)?.is_empty() && !issued.is_empty() && issued.iter().all(|it| new.contains(&it.node)) {
            return Ok(Self { revoked: revoked(dir)?, ..Self::random() });
        }
        Self::load(dir)
    }
}

/// The lists of revoked certificates; empty if none ever was.
fn revoked(dir: &Path) -> Result<String, KeysError> {
    let path = dir.join(CRL);
    if path.exists() { read(&path) } else { Ok(String::new()) }
}

/// Refuses invalid ids, and ids whose directory is in use.
pub(super) fn check_new(dir: &Path, nodes: &[String]) -> Result<(), KeysError> {
    let mut taken: Vec<String> =
        node_dirs(dir).unwrap_or_default().iter().filter_map(|path| lower_name(path)).collect();
    for id in nodes {
        let path = dir.join(id);
        if is_bad_id(id) {
            return Err(KeysError::Usage(format!(
                "no certificate can be created for a node called {id}: use letters, digits and inner hyphens, at most 63"
            )));
        }
        if !is_free(&path) {
            return Err(KeysError::Usage(format!("{} exists and is not overwritten: move it away", path.display())));
        }
        let lower = id.to_lowercase();
        if taken.contains(&lower) {
            return Err(KeysError::Usage(format!("there are two nodes called {id}, ignoring case: rename one")));
        }
        taken.push(lower);
    }
    Ok(())
}

/// Whether nothing exists there, or a directory without a node's keys: an empty one, such as a new volume of a container, or one
/// in which a run was interrupted before it wrote the certificate.
fn is_free(path: &Path) -> bool {
    const UNFINISHED: [&str; 7] = [CA, KEY, GOSSIP_KEYS, SECRET, CRL, TEMPORARY, "lost+found"];
    let is_unfinished = |entry: io::Result<fs::DirEntry>| {
        entry.is_ok_and(|entry| UNFINISHED.iter().any(|name| entry.file_name() == *name))
    };
    match fs::symlink_metadata(path) {
        Ok(found) => found.is_dir() && fs::read_dir(path).is_ok_and(|mut entries| entries.all(is_unfinished)),
        Err(_) => true,
    }
}

fn lower_name(path: &Path) -> Option<String> {
    Some(path.file_name()?.to_str()?.to_lowercase())
}

/// Refuses a directory that already has an authority.
pub(super) fn check_no_authority(dir: &Path) -> Result<(), KeysError> {
    match [CA, CA_KEY].map(|name| dir.join(name)).iter().find(|path| fs::symlink_metadata(path).is_ok()) {
        Some(path) => Err(KeysError::Usage(format!(
            "{} exists and is not overwritten: add nodes with `tidings keys add`, or name a new directory",
            path.display()
        ))),
        None => Ok(()),
    }
}

/// Creates the directory of a node, and checks that the node can load it.
pub(super) fn make_node(
    dir: &Path,
    id: &str,
    authority: &Authority,
    shared: &SharedFiles,
    valid: Duration,
    staged: &mut Staged,
) -> Result<(), KeysError> {
    let (path, name) = (dir.join(id), NodeId::from(id));
    let (certificate, key) = authority.issue(&name, now(), valid)?;
    note_issued(dir, id, &certificate)?;
    let mut files: Vec<(&str, &str)> =
        vec![(CA, &authority.certificate), (KEY, &key), (GOSSIP_KEYS, &shared.gossip), (SECRET, &shared.secret)];
    if !shared.revoked.is_empty() {
        files.push((CRL, &shared.revoked));
    }
    // The last one: a directory without it is not finished.
    files.push((CERT, &certificate));
    let made = staged.dir(&path, &files).map_err(failed("write", &path))?;
    KeyDir::load(&made, &name, &SystemClock::start())?;
    Ok(())
}

/// Replaces the certificate of a node and its private key, and checks that the node can load them. One that was revoked also
/// gets the files that were rotated without it.
pub(super) fn renew_node(dir: &Path, id: &str, authority: &Authority, valid: Duration) -> Result<(), KeysError> {
    let (path, name) = (dir.join(id), NodeId::from(id));
    if !path.join(CERT).is_file() {
        return Err(KeysError::Usage(format!("{} has no {CERT}: see tidings keys add --help", path.display())));
    }
    let shared = if is_revoked(dir, id)? { Some(SharedFiles::load(dir)?) } else { None };
    let (certificate, key) = authority.issue(&name, now(), valid)?;
    note_issued(dir, id, &certificate)?;
    let mut staged = Staged::default();
    stage(&mut staged, &path.join(CERT), &certificate)?;
    stage(&mut staged, &path.join(KEY), &key)?;
    if let Some(SharedFiles { gossip, secret, .. }) = &shared {
        for (name, text) in [(CA, &authority.certificate), (GOSSIP_KEYS, gossip), (SECRET, secret)] {
            stage(&mut staged, &path.join(name), text)?;
        }
    }
    publish(staged, &path)?;
    KeyDir::load(&path, &name, &SystemClock::start())?;
    Ok(())
}

/// The nodes whose certificates are not revoked, in order. Only they get new keys: the thief of a revoked node may still
/// read its directory here.
pub(super) fn members(dir: &Path) -> Result<Vec<String>, KeysError> {
    let mut members = Vec::new();
    for path in node_dirs(dir)? {
        if let Some(id) = path.file_name().and_then(|name| name.to_str())
            && !is_revoked(dir, id)?
        {
            members.push(id.to_owned());
        }
    }
    Ok(members)
}

/// Whether the certificate of a node is revoked. Such a node gets a new one only if it is named.
pub(super) fn is_revoked(dir: &Path, id: &str) -> Result<bool, KeysError> {
    let serial = fs::read(dir.join(id).join(CERT)).ok().and_then(|pem| serial(&pem));
    Ok(lines(&dir.join(REVOKED))?.iter().any(|revoked| serial.as_ref() == Some(&revoked.serial)))
}

/// The directories of nodes in `dir`, in order, also of those that are revoked.
pub(super) fn node_dirs(dir: &Path) -> Result<Vec<PathBuf>, KeysError> {
    let unreadable = |error: io::Error| match error.kind() {
        io::ErrorKind::NotFound | io::ErrorKind::NotADirectory => {
            KeysError::Usage(format!("{} is not a directory: create it with `tidings keys init`", dir.display()))
        }
        _ => failed("read", dir)(error),
    };
    let mut dirs = Vec::new();
    for entry in fs::read_dir(dir).map_err(unreadable)? {
        let path = entry.map_err(unreadable)?.path();
        // An interrupted run may have left a directory under a temporary name.
        if path.join(CERT).is_file() && path.extension().is_none_or(|extension| extension != TEMPORARY) {
            dirs.push(path);
        }
    }
    dirs.sort();
    Ok(dirs)
}

/// The directories with the current keys that all nodes share: those of members, or all if every node is revoked.
pub(super) fn current_dirs(dir: &Path) -> Result<Vec<PathBuf>, KeysError> {
    let members = members(dir)?;
    if members.is_empty() { node_dirs(dir) } else { Ok(members.iter().map(|id| dir.join(id)).collect()) }
}

/// The content of a file that must be the same in all [`current_dirs`].
pub(super) fn shared(dir: &Path, name: &str) -> Result<String, KeysError> {
    let dirs = current_dirs(dir)?;
    let Some((first, others)) = dirs.split_first() else {
        return Err(KeysError::Usage(format!("{} has no node: create one with `tidings keys init`", dir.display())));
    };
    let text = read(&first.join(name))?;
    for other in others {
        if read(&other.join(name))? != text {
            return Err(KeysError::Usage(format!(
                "{name} of {} and of {} differ: an earlier run was interrupted; copy one over the other",
                first.display(),
                other.display()
            )));
        }
    }
    Ok(text)
}

/// Whether no certificate can be created for a node of this name.
fn is_bad_id(id: &str) -> bool {
    server_name(&NodeId::from(id)).is_none()
}
