//! The rotation of a key in a cluster that has an issuer.
//!
//! Nodes that are one step apart work together, but nodes that are two steps apart reject each other. A node that has
//! missed the new CA even rejects the issuer, and so can never catch up. A [`Rollout`] therefore takes a step only once
//! every member has the previous one in force.
//!
//! Only the issuer's running node knows what its members have loaded. The command asks it through the CA's directory,
//! so that the answer is about that directory and no other: the command leaves an empty *inquiry* file, and the node
//! writes the missing members into it. Both hold the directory's lock, and the command empties the file whenever it
//! reads it, so no answer outlives the step that it is about.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::authority::{self, Authority, CA_KEY, unix_seconds};
use super::error::PkiError;
use super::files::{read, remove, replace, with_dir};
use super::generation::GENERATION;
use super::node_dirs::node_dirs;
use super::rotation::{RotatedKey, Step, next_step, rotate};
use super::tokens::TOKENS;

/// How the keys in a CA's directory reach the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Distribution {
    /// The nodes fetch them from the issuer.
    Issuer,
    /// An operator copies them.
    Offline,
}

impl Distribution {
    /// Tells from the files in `dir`.
    ///
    /// # Errors
    /// If `dir` has no CA, or one that each node derives for itself, so that a change would reach no other node.
    pub fn of(dir: &Path) -> Result<Self, PkiError> {
        node_dirs(dir)?;
        let key = authority::keys(dir).next().unwrap_or(CA_KEY);
        if Authority::load(dir, key)?.is_derived() {
            return Err(PkiError::Bootstrapped(dir.to_owned()));
        }
        let has_issuer = [TOKENS, GENERATION].iter().any(|name| dir.join(name).exists());
        Ok(if has_issuer { Self::Issuer } else { Self::Offline })
    }
}

/// A member that does not have the last step in force.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Missing {
    pub node: String,
    pub cause: Cause,
}

/// Why a member is [`Missing`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// It is running, but has not loaded the keys.
    Behind,
    /// The issuer does not hear from it.
    Down,
}

/// The result of [`Rollout::poll`].
#[derive(Debug, PartialEq, Eq)]
pub enum Progress {
    /// The issuer's node has not answered since the last poll.
    Unanswered,
    Waiting(Vec<Missing>),
    /// Clients need the old key for this much longer, so it was not dropped.
    TooEarly(Duration),
    /// The step is in the CA's directory, and the members have yet to load it.
    Taken(Step),
    /// Every member has the step in force.
    InForce(Step),
}

/// What one run of the command leaves for the next.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
enum Record {
    /// No run has seen this step in force yet.
    Taken(Step),
    /// The step before `next` has been in force everywhere since this time.
    Ready { next: Step, since_unix_seconds: u64 },
}

/// One step of a rotation, on its way to all members. Its methods lock the directory.
pub struct Rollout {
    dir: PathBuf,
    key: RotatedKey,
    requested: Option<Step>,
    validity: Duration,
    grace: Duration,
    taken: Option<Step>,
}

impl Rollout {
    /// Prepares the `requested` step, or by default the next one. `grace` is the time for which clients need the old key
    /// after the last node has stopped using it, and `validity` is that of new certificates.
    ///
    /// A step that an earlier run has not seen through is resumed. Otherwise, repeating an unfinished last step would
    /// begin another rotation.
    pub fn start(
        dir: &Path,
        key: RotatedKey,
        requested: Option<Step>,
        validity: Duration,
        grace: Duration,
    ) -> Result<Self, PkiError> {
        with_dir(dir, || {
            let taken = match read_json(&record_file(dir, key)) {
                Some(Record::Taken(step)) if requested.is_none_or(|requested| requested == step) => Some(step),
                _ => None,
            };
            if taken.is_none() {
                next_step(dir, key, requested)?;
            }
            replace(&inquiry_file(dir, key), "")?;
            Ok(Self { dir: dir.to_owned(), key, requested, validity, grace, taken })
        })
    }

    /// Returns the step, once it is in the CA's directory.
    pub fn taken(&self) -> Option<Step> {
        self.taken
    }

    /// Reads the answer of the issuer's node, asks again, and goes on if no member is missing.
    pub fn poll(&mut self, now: SystemTime) -> Result<Progress, PkiError> {
        let dir = self.dir.clone();
        with_dir(&dir, || {
            if is_asked(&dir, self.key) {
                return Ok(Progress::Unanswered);
            }
            let inquiry = inquiry_file(&dir, self.key);
            let answer: Option<Vec<Missing>> = read_json(&inquiry);
            replace(&inquiry, "")?;
            match answer {
                None => Ok(Progress::Unanswered),
                Some(missing) if missing.is_empty() => self.advance(unix_seconds(now)),
                Some(missing) => Ok(Progress::Waiting(missing)),
            }
        })
    }

    /// Every member has the keys that are in the directory.
    fn advance(&mut self, now: u64) -> Result<Progress, PkiError> {
        let requested = self.requested.filter(|_| self.taken.is_none());
        let next = next_step(&self.dir, self.key, requested)?;
        let file = record_file(&self.dir, self.key);
        let since = match read_json(&file) {
            // A clock that was set back must not prolong the wait.
            Some(Record::Ready { next: step, since_unix_seconds }) if step == next => since_unix_seconds.min(now),
            _ => now,
        };
        write_json(&file, &Record::Ready { next, since_unix_seconds: since })?;
        if let Some(step) = self.taken {
            return Ok(Progress::InForce(step));
        }
        let remaining = self.grace.saturating_sub(Duration::from_secs(now - since));
        if next == Step::Drop && !remaining.is_zero() {
            return Ok(Progress::TooEarly(remaining));
        }
        rotate(&self.dir, self.key, Some(next), self.validity)?;
        write_json(&file, &Record::Taken(next))?;
        self.taken = Some(next);
        Ok(Progress::Taken(next))
    }
}

impl Drop for Rollout {
    fn drop(&mut self) {
        // A leftover does no harm, because the next run empties it first.
        let _ = with_dir(&self.dir, || remove(&inquiry_file(&self.dir, self.key)));
    }
}

/// Whether a [`Rollout`] waits for an [`answer_inquiry`].
pub fn is_asked(dir: &Path, key: RotatedKey) -> bool {
    fs::metadata(inquiry_file(dir, key)).is_ok_and(|file| file.len() == 0)
}

/// Tells a [`Rollout`] which members lack the `key` in `dir`. The directory must stay locked from reading that key
/// until this returns.
pub fn answer_inquiry(dir: &Path, key: RotatedKey, missing: &[Missing]) -> Result<(), PkiError> {
    if is_asked(dir, key) { write_json(&inquiry_file(dir, key), &missing) } else { Ok(()) }
}

/// Forgets the progress of the shared keys, which have been replaced by others.
pub(super) fn forget_shared_keys(dir: &Path) -> Result<(), PkiError> {
    remove(&record_file(dir, RotatedKey::Gossip))?;
    remove(&record_file(dir, RotatedKey::ConnectionIds))
}

/// No node ID starts with a dot.
fn inquiry_file(dir: &Path, key: RotatedKey) -> PathBuf {
    dir.join(format!(".inquiry-{}", key.into_str()))
}

fn record_file(dir: &Path, key: RotatedKey) -> PathBuf {
    dir.join(format!(".rotation-{}", key.into_str()))
}

/// A missing or damaged file only costs another wait.
fn read_json<T: DeserializeOwned>(path: &Path) -> Option<T> {
    serde_json::from_str(&read(path).ok()?).ok()
}

fn write_json(path: &Path, value: &impl Serialize) -> Result<(), PkiError> {
    replace(path, &format!("{}\n", serde_json::json!(value)))
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;
    use tidings_cluster::key_dir::{CA, CERT, GOSSIP_KEYS, SECRET};

    use super::*;
    use crate::{DAY, bootstrap, create_token, ensure};

    const HOUR: Duration = Duration::from_hours(1);

    struct Issuer {
        dir: TempDir,
        key: RotatedKey,
        grace: Duration,
        now: SystemTime,
    }

    impl Issuer {
        fn new(key: RotatedKey, grace: Duration) -> Self {
            let dir = TempDir::new().unwrap();
            ensure(dir.path(), &["a".into()]).unwrap();
            Self { dir, key, grace, now: authority::now() }
        }

        fn start(&self, requested: Option<Step>) -> Rollout {
            Rollout::start(self.dir.path(), self.key, requested, DAY, self.grace).unwrap()
        }

        fn answer(&self, rollout: &mut Rollout, missing: &[Missing]) -> Progress {
            answer_inquiry(self.dir.path(), self.key, missing).unwrap();
            rollout.poll(self.now).unwrap()
        }

        /// Runs the command while all members follow.
        fn run(&self) -> Progress {
            let mut rollout = self.start(None);
            match self.answer(&mut rollout, &[]) {
                Progress::Taken(_) => self.answer(&mut rollout, &[]),
                progress => progress,
            }
        }

        fn keys(&self) -> [String; 4] {
            [CA, CERT, GOSSIP_KEYS, SECRET].map(|name| read(&self.dir.path().join("a").join(name)).unwrap())
        }
    }

    fn missing(cause: Cause) -> Vec<Missing> {
        vec![Missing { node: "b".into(), cause }]
    }

    #[test]
    fn no_step_is_taken_before_every_member_has_the_last_one() {
        for key in RotatedKey::ALL {
            let issuer = Issuer::new(key, Duration::ZERO);
            for step in [Step::Add, Step::Use, Step::Drop] {
                let before = issuer.keys();
                let mut rollout = issuer.start(None);
                assert_eq!(rollout.poll(issuer.now).unwrap(), Progress::Unanswered);
                for missing in [Cause::Down, Cause::Behind].map(missing) {
                    assert_eq!(issuer.answer(&mut rollout, &missing), Progress::Waiting(missing));
                }
                assert_eq!(issuer.keys(), before);
                assert_eq!(issuer.answer(&mut rollout, &[]), Progress::Taken(step));
                assert_ne!(issuer.keys(), before);
                assert_eq!(rollout.poll(issuer.now).unwrap(), Progress::Unanswered, "that answer is used up");
                assert_eq!(issuer.answer(&mut rollout, &[]), Progress::InForce(step));
            }
        }
    }

    #[test]
    fn answer_to_an_interrupted_run_does_not_count() {
        let issuer = Issuer::new(RotatedKey::Authority, Duration::ZERO);
        let _interrupted = issuer.start(None);
        answer_inquiry(issuer.dir.path(), issuer.key, &[]).unwrap();
        assert_eq!(issuer.start(None).poll(issuer.now).unwrap(), Progress::Unanswered);
    }

    #[test]
    fn repeating_an_unfinished_step_takes_no_other() {
        let issuer = Issuer::new(RotatedKey::Gossip, Duration::ZERO);
        for (step, requested) in [(Step::Add, None), (Step::Use, Some(Step::Use)), (Step::Drop, None)] {
            assert_eq!(issuer.answer(&mut issuer.start(requested), &[]), Progress::Taken(step));
            let keys = issuer.keys();
            assert_eq!(issuer.answer(&mut issuer.start(requested), &[]), Progress::InForce(step));
            assert_eq!(issuer.keys(), keys);
        }
    }

    #[test]
    fn grace_begins_when_the_last_member_uses_the_new_key() {
        let mut issuer = Issuer::new(RotatedKey::ConnectionIds, HOUR);
        assert_eq!(issuer.run(), Progress::InForce(Step::Add));
        assert_eq!(issuer.answer(&mut issuer.start(None), &[]), Progress::Taken(Step::Use));
        issuer.now += DAY;
        assert_eq!(issuer.run(), Progress::InForce(Step::Use));
        let keys = issuer.keys();
        issuer.now += HOUR / 4;
        assert_eq!(issuer.run(), Progress::TooEarly(HOUR * 3 / 4));
        issuer.now -= DAY * 30;
        assert_eq!(issuer.run(), Progress::TooEarly(HOUR), "the clock was set back");
        assert_eq!(issuer.keys(), keys);
        issuer.now += HOUR;
        assert_eq!(issuer.run(), Progress::InForce(Step::Drop));
    }

    #[test]
    fn grace_is_kept_for_a_rotation_without_a_record() {
        let issuer = Issuer::new(RotatedKey::ConnectionIds, HOUR);
        for _ in 0..2 {
            rotate(issuer.dir.path(), issuer.key, None, DAY).unwrap();
        }
        assert_eq!(issuer.run(), Progress::TooEarly(HOUR));
    }

    #[test]
    fn directory_tells_how_its_keys_are_distributed() {
        let issuer = Issuer::new(RotatedKey::Gossip, HOUR);
        let dir = issuer.dir.path();
        assert_eq!(Distribution::of(dir).unwrap(), Distribution::Offline);
        create_token(dir, DAY).unwrap();
        assert_eq!(Distribution::of(dir).unwrap(), Distribution::Issuer);
        bootstrap(dir, &[7; 32], "a", DAY).unwrap();
        assert!(matches!(Distribution::of(dir), Err(PkiError::Bootstrapped(_))));
        remove(&dir.join(CA_KEY)).unwrap();
        assert!(matches!(Distribution::of(dir), Err(PkiError::NotFound(_))), "the data directory of a member");
    }
}
