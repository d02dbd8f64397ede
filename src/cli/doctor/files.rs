//! Keys, certificates and the data directory.

use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use rustix::fs::{Access, access, statvfs};

use super::report::{Check, Report, Severity};
use crate::keys::not_after;
use tidings_cluster::key_dir::{CA, CERT, GOSSIP_KEYS, KEY, SECRET};
use tidings_cluster::{KeyDir, NodeId};
use tidings_common::clock::{Clock, SystemClock};
use tidings_common::config::Settings;

const DAY: i64 = 24 * 3600;
/// With fewer days left than this, a certificate is worth a warning, and an error.
const SOON: i64 = 30;
const VERY_SOON: i64 = 7;
/// Less than this is too little for any snapshot, in bytes.
const LEAST_FREE: u64 = 16 << 20;
/// A disk with less free space than this, in percent, is nearly full.
const NEARLY_FULL: u64 = 5;

/// What was found out about files.
#[derive(Clone, Debug, Default)]
pub struct FileFacts {
    pub private: Vec<PrivateFile>,
    pub certificates: Vec<Certificate>,
    /// Files that cannot be read or hold something else, as sentences.
    pub broken: Vec<String>,
    pub data_dir: Option<DataDirFacts>,
}

/// A file that others must not read.
#[derive(Clone, Debug)]
pub struct PrivateFile {
    pub path: PathBuf,
    pub mode: u32,
    /// The node does not start while all users can read it.
    pub refused: bool,
}

#[derive(Clone, Debug)]
pub struct Certificate {
    pub path: PathBuf,
    /// Negative if it has ended.
    pub seconds_left: i64,
    pub of: CertificateOf,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CertificateOf {
    Node,
    Authority,
    Https,
}

#[derive(Clone, Debug)]
pub struct DataDirFacts {
    pub path: PathBuf,
    /// Why it cannot be written to.
    pub unwritable: Option<String>,
    /// Bytes of the disk: free and total.
    pub disk: Option<(u64, u64)>,
    /// Bytes of the last snapshots.
    pub snapshots: u64,
}

impl FileFacts {
    pub fn gather(settings: &Settings) -> Self {
        let mut it = Self::default();
        let clock = SystemClock::start();
        let now = i64::try_from(clock.now().wall_millis / 1000).unwrap_or(i64::MAX);
        if let Some(dir) = &settings.cluster.keys {
            [KEY, GOSSIP_KEYS, SECRET].iter().for_each(|name| it.private(dir.join(name), true));
            it.certificate(dir.join(CERT), CertificateOf::Node, now);
            it.certificate(dir.join(CA), CertificateOf::Authority, now);
            let id = NodeId::from(settings.node.id.as_str());
            // An error in one of these files also makes the directory unusable, but is already reported in detail.
            let mut known = Report::default();
            it.check(settings, &mut known);
            if known.errors() == 0
                && let Err(error) = KeyDir::load(dir, &id, &clock)
            {
                it.broken.push(error.to_string());
            }
        }
        settings.cluster.secret_file.iter().for_each(|path| it.private(path.clone(), false));
        settings.tls.key.iter().for_each(|path| it.private(path.clone(), false));
        settings.ops_token_file().iter().filter(|path| path.exists()).for_each(|path| it.private(path.clone(), false));
        settings.tls.cert.iter().for_each(|path| it.certificate(path.clone(), CertificateOf::Https, now));
        it.data_dir = settings.node.data_dir.as_deref().map(DataDirFacts::gather);
        it
    }

    fn private(&mut self, path: PathBuf, refused: bool) {
        match fs::metadata(&path) {
            Ok(found) => self.private.push(PrivateFile { path, mode: found.permissions().mode() & 0o777, refused }),
            Err(error) => self.broken.push(format!("cannot read {}: {error}", path.display())),
        }
    }

    fn certificate(&mut self, path: PathBuf, of: CertificateOf, now: i64) {
        match not_after(&path) {
            Ok(end) => self.certificates.push(Certificate { path, seconds_left: end.saturating_sub(now), of }),
            Err(error) => self.broken.push(format!("cannot read a certificate from {}: {error}", path.display())),
        }
    }

    pub fn check(&self, settings: &Settings, report: &mut Report) {
        self.private.iter().for_each(|file| file.check(report));
        self.certificates.iter().for_each(|certificate| certificate.check(settings, report));
        for problem in &self.broken {
            report.error(
                Check::Keys,
                problem.clone(),
                "The node does not start with it, or keeps the one that it has loaded.",
                "check the path in the settings and who may read the file; tidings keys --help says how to make new ones"
                    .into(),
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
        let Self { path, mode, refused } = self;
        if mode & 0o007 == 0 {
            return;
        }
        let (severity, effect) = if *refused {
            (Severity::Error, "The node does not start with it, and every user here can pretend to be this node.")
        } else {
            (Severity::Warning, "Every user of this host can copy it, and pretend to be this node.")
        };
        let problem = format!("all users of this host can use {} (mode {mode:03o})", path.display());
        report.add(Check::Keys, severity, problem, effect, format!("chmod o= {}", path.display()));
    }
}

impl Certificate {
    fn check(&self, settings: &Settings, report: &mut Report) {
        let Self { path, seconds_left, of } = self;
        let days = seconds_left.div_euclid(DAY);
        if days >= SOON {
            return;
        }
        let path = path.display();
        let problem = match seconds_left {
            ..=0 => format!("the certificate {path} ended {} days ago", -days),
            _ => format!("the certificate {path} ends in {days} days"),
        };
        let id = &settings.node.id;
        let (effect, action) = match of {
            CertificateOf::Node => (
                "Then other nodes close their links to this one, and it is on its own.",
                format!(
                    "tidings keys renew DIR --node {id} where the authority's key is, copy the files here, kill -HUP"
                ),
            ),
            CertificateOf::Authority => (
                "Then no node trusts any other.",
                "tidings keys rotate DIR authority, see its --help for the steps".to_owned(),
            ),
            CertificateOf::Https => (
                "Then clients refuse HTTPS announces.",
                "renew it where it came from (certbot renew); a changed file is loaded without a restart".to_owned(),
            ),
        };
        let severity = if days < VERY_SOON { Severity::Error } else { Severity::Warning };
        report.add(Check::Certificates, severity, problem, effect, action);
    }
}

impl DataDirFacts {
    fn gather(path: &Path) -> Self {
        // The node creates missing directories.
        let there = path.ancestors().find(|path| path.exists()).unwrap_or(path);
        let unwritable =
            access(there, Access::WRITE_OK | Access::EXEC_OK).err().map(|error| io::Error::from(error).to_string());
        let disk = statvfs(there).ok().map(|disk| (disk.f_bavail * disk.f_frsize, disk.f_blocks * disk.f_frsize));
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
                format!("{path} cannot be written to: {error}"),
                "The node does not start, or loses all peers with its next restart.",
                format!("chown -R tidings: {path} (the user of the node), or change node.data_dir"),
            );
        }
        let Some((free, all)) = self.disk else {
            return report.skip(Check::DataDirectory, "the system does not say how full the disk is");
        };
        // A new snapshot is written beside the old one.
        let least = LEAST_FREE.max(self.snapshots + self.snapshots / 10);
        let bytes = |bytes| indicatif::HumanBytes(bytes).to_string();
        let problem = format!("the disk of {path} has {} free of {}", bytes(free), bytes(all));
        let action = format!("df -h {path}; make room there, or change node.data_dir");
        if free < least {
            let effect = "There is no room for the next snapshot: a restart will bring back old peers, or none.";
            report.error(Check::DataDirectory, problem, effect, action);
        } else if free < 3 * least || free * 100 < all * NEARLY_FULL {
            let effect = "The disk is nearly full, and the time comes when a snapshot no longer fits.";
            report.warning(Check::DataDirectory, problem, effect, action);
        }
    }
}
