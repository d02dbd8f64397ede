//! Checks of keys, certificates and the data directory.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use rustix::fs::{Access, access, statvfs};
use tidings_cluster::key_dir::{CA, CERT, GOSSIP_KEYS, KEY, SECRET};
use tidings_cluster::{KeyDir, NodeId};
use tidings_common::clock::{Clock, SystemClock};
use tidings_common::format::{self, FormatError};
use tidings_config::Settings;
use tidings_pki::not_after;

use super::report::{Check, Report, Severity};

const DAY: i64 = 24 * 3600;
const EXPIRY_WARNING_DAYS: i64 = 30;
const EXPIRY_ERROR_DAYS: i64 = 7;
/// Free space required regardless of the snapshot size.
const MIN_FREE_BYTES: u64 = 16 << 20;
const MIN_FREE_PERCENT: u64 = 5;

#[derive(Clone, Debug, Default)]
pub(crate) struct FileFacts {
    pub private: Vec<PrivateFile>,
    pub certificates: Vec<Certificate>,
    /// Error messages for unreadable or invalid files.
    pub broken: Vec<String>,
    /// Directories from a later release, with their format versions.
    pub newer: Vec<(PathBuf, u64)>,
    pub data_dir: Option<DataDirFacts>,
}

/// A file that must not be accessible to other users.
#[derive(Clone, Debug)]
pub(crate) struct PrivateFile {
    pub path: PathBuf,
    pub mode: u32,
    /// Whether the node refuses to start if the file is world-accessible.
    pub enforced: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct Certificate {
    pub path: PathBuf,
    /// Negative after expiry.
    pub remaining_seconds: i64,
    pub kind: CertificateKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CertificateKind {
    Node,
    Authority,
    Https,
}

#[derive(Clone, Debug)]
pub(crate) struct DataDirFacts {
    pub path: PathBuf,
    /// The error from the write access check.
    pub unwritable: Option<String>,
    /// Free and total bytes of the file system.
    pub disk: Option<(u64, u64)>,
    /// Total size of the current snapshots in bytes.
    pub snapshots: u64,
}

impl FileFacts {
    pub(crate) fn gather(settings: &Settings) -> Self {
        let mut it = Self::default();
        let clock = SystemClock::start();
        let now = i64::try_from(clock.now().wall_millis / 1000).unwrap_or(i64::MAX);
        if let Some(dir) = &settings.cluster.keys_dir {
            for name in [KEY, GOSSIP_KEYS, SECRET] {
                it.private(dir.join(name), true);
            }
            it.certificate(dir.join(CERT), CertificateKind::Node, now);
            it.certificate(dir.join(CA), CertificateKind::Authority, now);
            let id = NodeId::from(settings.node.id.as_str());
            // Avoid reporting the same problem twice: any error found so far would also fail the load.
            let mut known = Report::default();
            it.check(settings, &mut known);
            if known.errors() == 0
                && let Err(error) = KeyDir::load(dir, &id, &clock)
            {
                it.broken.push(error.to_string());
            }
        }
        if let Some(path) = &settings.cluster.secret_file {
            it.private(path.clone(), false);
        }
        if let Some(path) = &settings.tls.key_file {
            it.private(path.clone(), false);
        }
        if let Some(path) = settings.admin_token_file().filter(|path| path.exists()) {
            it.private(path, false);
        }
        if let Some(path) = &settings.tls.cert_file {
            it.certificate(path.clone(), CertificateKind::Https, now);
        }
        for dir in [&settings.node.data_dir, &settings.cluster.authority_dir].into_iter().flatten() {
            if let Err(FormatError::Newer(newer)) = format::check_dir(dir) {
                it.newer.push((newer.path, newer.found));
            }
        }
        it.data_dir = settings.node.data_dir.as_deref().map(DataDirFacts::gather);
        it
    }

    fn private(&mut self, path: PathBuf, enforced: bool) {
        match fs::metadata(&path) {
            Ok(found) => self.private.push(PrivateFile { path, mode: found.permissions().mode() & 0o777, enforced }),
            Err(error) => self.broken.push(format!("cannot read {}: {error}", path.display())),
        }
    }

    fn certificate(&mut self, path: PathBuf, kind: CertificateKind, now: i64) {
        match not_after(&path) {
            Ok(end) => self.certificates.push(Certificate { path, remaining_seconds: end.saturating_sub(now), kind }),
            Err(error) => self.broken.push(format!("cannot read a certificate from {}: {error}", path.display())),
        }
    }

    pub(crate) fn check(&self, settings: &Settings, report: &mut Report) {
        for file in self.private.iter() {
            file.check(report);
        }
        for certificate in self.certificates.iter() {
            certificate.check(settings, report);
        }
        for problem in &self.broken {
            report.error(
                Check::Keys,
                problem.clone(),
                "The node cannot start or reload with this file.",
                "check the configured path and the file's permissions; see tidings cluster keys --help for new keys"
                    .into(),
            );
        }
        for (dir, version) in &self.newer {
            report.error(
                Check::DataDirectory,
                format!("{} is from a newer release of Tidings: it has format version {version}", dir.display()),
                "This release refuses to start with it.",
                "use the newer release, or restore a backup from before the upgrade into an empty directory".into(),
            );
        }
        match &self.data_dir {
            None => report.skip(Check::DataDirectory, "node.data_dir is not set: a restart loses all peers"),
            Some(dir) => dir.check(report),
        }
    }
}

impl PrivateFile {
    fn check(&self, report: &mut Report) {
        let Self { path, mode, enforced } = self;
        if mode & 0o007 == 0 {
            return;
        }
        let (severity, effect) = if *enforced {
            (Severity::Error, "The node refuses to start, and any local user can impersonate it.")
        } else {
            (Severity::Warning, "Any local user can copy the file and impersonate this node.")
        };
        let problem = format!("{} is world-accessible (mode {mode:03o})", path.display());
        let quoted = path.display().to_string().replace('\'', r"'\''");
        let finding = report.add(Check::Keys, severity, problem, effect, "remove the access of other users".into());
        finding.fixed_by(format!("chmod o= '{quoted}'"));
    }
}

impl Certificate {
    fn check(&self, settings: &Settings, report: &mut Report) {
        let Self { path, remaining_seconds, kind } = self;
        let days = remaining_seconds.div_euclid(DAY);
        if days >= EXPIRY_WARNING_DAYS {
            return;
        }
        let path = path.display();
        let problem = match remaining_seconds {
            ..=0 => format!("certificate {path} expired {} days ago", -days),
            _ => format!("certificate {path} expires in {days} days"),
        };
        let id = &settings.node.id;
        let (effect, action) = match kind {
            CertificateKind::Node => (
                "After expiry, other nodes close their links to this node.",
                format!(
                    "on the CA host: tidings cluster keys renew DIR --node {id}; then copy the files here and send SIGHUP"
                ),
            ),
            CertificateKind::Authority => (
                "After expiry, all links between nodes fail.",
                "tidings cluster keys rotate DIR authority (see --help for the steps)".to_owned(),
            ),
            CertificateKind::Https => (
                "After expiry, HTTPS announces fail.",
                "renew it with its issuer (for example, certbot renew); the node reloads it automatically".to_owned(),
            ),
        };
        let severity = if days < EXPIRY_ERROR_DAYS { Severity::Error } else { Severity::Warning };
        report.add(Check::Certificates, severity, problem, effect, action);
    }
}

impl DataDirFacts {
    fn gather(path: &Path) -> Self {
        // The node creates missing directories.
        let existing = path.ancestors().find(|path| path.exists()).unwrap_or(path);
        let unwritable =
            access(existing, Access::WRITE_OK | Access::EXEC_OK).err().map(|error| io::Error::from(error).to_string());
        let disk = statvfs(existing).ok().map(|disk| (disk.f_bavail * disk.f_frsize, disk.f_blocks * disk.f_frsize));
        let files = fs::read_dir(path.join("snapshot")).into_iter().flatten().filter_map(Result::ok);
        let snapshots = files.filter(|file| file.path().extension().is_some_and(|it| it == "snap"));
        let snapshots = snapshots.filter_map(|file| Some(file.metadata().ok()?.len())).sum();
        Self { path: path.to_owned(), unwritable, disk, snapshots }
    }

    fn check(&self, report: &mut Report) {
        let path = self.path.display();
        if let Some(error) = &self.unwritable {
            report.error(
                Check::DataDirectory,
                format!("{path} is not writable: {error}"),
                "The node cannot start, or will lose all peers at its next restart.",
                format!("chown -R tidings: {path} (the node's user), or change node.data_dir"),
            );
        }
        let Some((free, all)) = self.disk else {
            return report.skip(Check::DataDirectory, "cannot determine free disk space");
        };
        // The old snapshot remains until the new one is complete.
        let required = MIN_FREE_BYTES.max(self.snapshots + self.snapshots / 10);
        let bytes = |bytes| indicatif::HumanBytes(bytes).to_string();
        let problem = format!("the disk of {path} has {} free of {}", bytes(free), bytes(all));
        let action = format!("df -h {path}; free up space or change node.data_dir");
        if free < required {
            let effect = "The next snapshot will not fit, so a restart would restore stale peers or none.";
            report.error(Check::DataDirectory, problem, effect, action);
        } else if free < 3 * required || free * 100 < all * MIN_FREE_PERCENT {
            let effect = "The disk is nearly full, and snapshots may soon fail.";
            report.warning(Check::DataDirectory, problem, effect, action);
        }
    }
}
