//! Signatures of people, made with their SSH keys and checked by OpenSSH, which supports hardware keys and lists of
//! allowed signers.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, UNIX_EPOCH};

use super::judge::{Approvals, Submission};
use tidings_common::files;

/// The purpose of the signatures, so that none made for something else counts: `ssh-keygen -Y sign -n tidings-play`.
pub const NAMESPACE: &str = "tidings-play";

/// How long `ssh-keygen` may take, and how often to look whether it is done.
const DEADLINE: Duration = Duration::from_secs(10);
const LOOK: Duration = Duration::from_millis(2);

/// Who may approve plays.
#[derive(Clone, Debug)]
pub struct Signers {
    /// See "ALLOWED SIGNERS" in the manual of `ssh-keygen`.
    pub list: PathBuf,
    /// Where to put a signature for `ssh-keygen` to read.
    pub dir: PathBuf,
}

/// Why the signer cannot be determined. The signature itself may be good.
#[derive(Debug, thiserror::Error)]
pub enum SignatureError {
    #[error("cannot run ssh-keygen: {0}")]
    Run(#[from] io::Error),
    #[error("cannot read the signers in {}", .0.display())]
    List(PathBuf),
    #[error("ssh-keygen says: {0}")]
    Other(String),
}

/// Why a signature does not count, for good.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
enum Invalid {
    #[error("a signature is malformed")]
    Malformed,
    #[error("a signature is for something else: sign with -n {NAMESPACE}")]
    Namespace,
    #[error("the plan is not what was signed")]
    Altered,
    #[error("an approval is by a key that is not among the signers")]
    Unknown,
    #[error("the key of an approval has expired or is not valid yet")]
    NotValid,
    #[error("an approval is by a key that is not for plays")]
    NotForPlays,
}

impl Signers {
    /// Who approves a plan that was published at this time, in milliseconds since the Unix epoch. A single invalid
    /// signature makes all of them void.
    ///
    /// # Errors
    /// When that cannot be determined.
    pub fn approvals(&self, submission: &Submission, time: u64) -> Result<Approvals, SignatureError> {
        let mut people = BTreeSet::new();
        for signature in &submission.signatures {
            match self.signer(&submission.plan, signature, time)? {
                Ok(name) => _ = people.insert(name),
                Err(invalid) => return Ok(Approvals::Invalid(invalid.to_string())),
            }
        }
        Ok(Approvals::By(people))
    }

    /// Who has signed a text, as the list names the key at this time.
    fn signer(&self, text: &str, signature: &str, time: u64) -> Result<Result<String, Invalid>, SignatureError> {
        if fs::File::open(&self.list).is_err() {
            return Err(SignatureError::List(self.list.clone()));
        }
        files::make_dir(&self.dir)?;
        let file = self.dir.join(format!("signature-{}", std::process::id()));
        files::replace(&file, signature.as_bytes())?;
        let checked = self.check(text, &file, time);
        // If this fails, the next signature overwrites the file.
        let _ = fs::remove_file(&file);
        checked
    }

    fn check(&self, text: &str, file: &Path, time: u64) -> Result<Result<String, Invalid>, SignatureError> {
        // Without the list, only the signature itself can be at fault.
        if let Err(said) = run(&["check-novalidate", "-n", NAMESPACE], file, None, text)? {
            let is = |part| said.contains(part);
            return Ok(Err(match () {
                () if is("namespace") => Invalid::Namespace,
                () if is("incorrect signature") => Invalid::Altered,
                () => Invalid::Malformed,
            }));
        }
        let seconds = UNIX_EPOCH + Duration::from_secs(time / 1000);
        let time = humantime::format_rfc3339_seconds(seconds).to_string().replace(['-', ':', 'T', 'Z'], "");
        let list = Some((&*self.list, &*time));
        let found = match run(&["find-principals"], file, list, "")? {
            Ok(found) => found,
            Err(said) => return unlisted(&said).map(Err).ok_or(SignatureError::Other(said)),
        };
        // A key that the list has under several names belongs to one person.
        let name = found.lines().next().unwrap_or_default().to_owned();
        let verified = run(&["verify", "-n", NAMESPACE, "-I", &name], file, list, text)?;
        Ok(verified.map(|_| name).map_err(|_| Invalid::NotForPlays))
    }
}

/// Why a signature is from none of the people on the list, by what `ssh-keygen` says; `None` if the fault may be elsewhere.
fn unlisted(said: &str) -> Option<Invalid> {
    // OpenSSH before 9.7 complains about blank lines.
    let said: Vec<&str> = said.lines().filter(|line| !line.ends_with(": missing key")).collect();
    let is = |part| said.iter().any(|line| line.contains(part));
    match said[..] {
        ["No principal matched."] => Some(Invalid::Unknown),
        _ if is("expired") || is("not yet valid") || is("no valid principals found") => Some(Invalid::NotValid),
        _ => None,
    }
}

/// What `ssh-keygen -Y` says of a signature of this text, with a list of signers and the time at which to read it.
fn run(
    action: &[&str],
    signature: &Path,
    list: Option<(&Path, &str)>,
    text: &str,
) -> io::Result<Result<String, String>> {
    let mut command = Command::new("ssh-keygen");
    command.arg("-Y").args(action).arg("-s").arg(signature);
    if let Some((list, time)) = list {
        command.arg("-f").arg(list).arg(format!("-Overify-time={time}"));
    }
    // It reads the time in the local time zone.
    command.env("TZ", "UTC").env("LC_ALL", "C");
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    if let Some(mut input) = child.stdin.take() {
        // If it does not read the text to its end, it refuses it.
        let _ = input.write_all(text.as_bytes());
    }
    wait(&mut child)?;
    let output = child.wait_with_output()?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    Ok(if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) })
}

/// Waits for a process that writes less than a pipe holds, and kills it if it takes too long: the list may be on a disk
/// that hangs.
fn wait(child: &mut Child) -> io::Result<()> {
    for _ in 0..DEADLINE.as_millis() / LOOK.as_millis() {
        if child.try_wait()?.is_some() {
            return Ok(());
        }
        sleep(LOOK);
    }
    child.kill()?;
    child.wait()?;
    Err(io::Error::new(io::ErrorKind::TimedOut, format!("it has taken longer than {DEADLINE:?}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_blank_line_in_the_list_hides_no_refusal() {
        // What OpenSSH 9.2 prints.
        for (said, expected) in [
            ("No principal matched.", Some(Invalid::Unknown)),
            ("signers:2: missing key\r\nsigners:4: missing key\r\nNo principal matched.", Some(Invalid::Unknown)),
            (
                "signers:2: missing key\r\nsigners:5: key has expired: verify time 2026-01-01T00:00:00 > valid-before \
                 2025-01-01T00:00:00\r\nNo principal matched.",
                Some(Invalid::NotValid),
            ),
            ("signers:6: no valid principals found\r\nNo principal matched.", Some(Invalid::NotValid)),
            // This may be the line of the signer.
            ("signers:3: invalid key\r\nNo principal matched.", None),
        ] {
            assert_eq!(unlisted(said), expected, "{said}");
        }
    }
}
