use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use tempfile::TempDir;

use super::Mode::{Private, Public};
use super::*;
use crate::record_log::{RecordLog, Uncommitted};
use crate::volume::Directory;

const A: ClusterId = ClusterId(0xa);
const B: ClusterId = ClusterId(0xb);

struct Host(TempDir);

const fn settings(mode: Mode) -> ModeSettings {
    ModeSettings { mode, convert_to: None }
}

const fn label(id: ClusterId, mode: Mode) -> Label {
    Label { id, mode }
}

impl Host {
    fn new() -> Self {
        Self(TempDir::new().unwrap())
    }

    fn with_data(id: ClusterId, mode: Mode) -> Self {
        let host = Self::new();
        let (_, volume) = host.read().unwrap().claim(settings(mode), Claim::Founder(id)).unwrap();
        for name in ["tables", "accounts"] {
            RecordLog::open(volume.clone(), name, Uncommitted::Keep).unwrap().append(&["row"]).unwrap();
        }
        host
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn read(&self) -> Result<DataLabel, IdentityError> {
        DataLabel::read(Arc::new(Directory(self.path(""))))
    }

    fn start_with(&self, settings: ModeSettings, claim: Claim) -> Result<Label, IdentityError> {
        let (label, volume) = self.read()?.claim(settings, claim)?;
        RecordLog::open(volume, "tables", Uncommitted::Keep)?;
        Ok(label)
    }

    fn start(&self, mode: Mode, key: ClusterId) -> Result<Label, IdentityError> {
        self.start_with(settings(mode), Claim::Member(key))
    }

    fn files(&self) -> BTreeMap<PathBuf, Vec<u8>> {
        let list = |dir| fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
        list(self.path("")).flat_map(list).map(|path| (path.clone(), fs::read(path).unwrap())).collect()
    }
}

#[test]
fn data_keeps_its_identity_under_new_keys() {
    assert_eq!(Host::with_data(A, Private).start(Private, B).unwrap(), label(A, Private));
}

#[test]
fn blank_directory_follows_its_key_unless_it_has_founded_or_joined_a_cluster() {
    let host = Host::new();
    assert_eq!(host.start_with(settings(Public), Claim::Founder(A)).unwrap().id, A);
    assert_eq!(host.start_with(settings(Public), Claim::Founder(B)).unwrap().id, A);
    assert_eq!(host.start(Private, B).unwrap(), label(B, Private));
    host.read().unwrap().assign(label(A, Private)).unwrap();
    assert_eq!(host.start(Private, B).unwrap().id, A);
}

#[test]
fn empty_ledger_of_an_earlier_cluster_is_not_complete() {
    let host = Host::new();
    let open = |key| {
        let (_, volume) = host.read().unwrap().claim(settings(Private), Claim::Member(key)).unwrap();
        RecordLog::open(volume, "accounts", Uncommitted::Keep).unwrap()
    };
    open(A).commit(b"complete").unwrap();
    assert_eq!(open(A).note(), b"complete");
    assert_eq!(open(B).note(), b"");
}

#[test]
fn other_mode_changes_nothing_until_it_is_converted() {
    for (from, to) in [(Private, Public), (Public, Private)] {
        let host = Host::with_data(A, from);
        let before = host.files();
        for convert_to in [None, Some(from)] {
            let result = host.start_with(ModeSettings { mode: to, convert_to }, Claim::Member(A));
            assert!(matches!(result, Err(IdentityError::Mode { .. })), "{result:?}");
        }
        assert_eq!(host.files(), before);
        host.start_with(ModeSettings { mode: to, convert_to: Some(to) }, Claim::Member(B)).unwrap();
        assert_eq!(host.start(to, B).unwrap(), label(A, to));
        assert!(host.start(from, A).is_err());
    }
}

#[test]
fn no_loss_makes_a_private_directory_public() {
    let manifests = ["site", "tables", "accounts"].map(|log| [0, 1].map(|copy| format!("{log}/manifest.{copy}")));
    let manifests = manifests.as_flattened();
    for lost in 0..1 << manifests.len() {
        let host = Host::with_data(A, Private);
        for (_, name) in manifests.iter().enumerate().filter(|(at, _)| lost >> at & 1 == 1) {
            let mut bytes = fs::read(host.path(name)).unwrap();
            bytes[10] ^= 1;
            fs::write(host.path(name), bytes).unwrap();
        }
        assert!(matches!(host.start(Public, B), Err(IdentityError::Mode { .. })), "{lost:b}");
        let is_all_lost = lost == (1 << manifests.len()) - 1;
        assert_eq!(host.start(Private, B).unwrap().id, if is_all_lost { B } else { A }, "{lost:b}");
    }
}

#[test]
fn log_from_elsewhere_is_refused() {
    for (own, other) in [(label(A, Private), label(B, Private)), (label(A, Public), label(A, Private))] {
        let host = Host::with_data(own.id, own.mode);
        fs::remove_dir_all(host.path("accounts")).unwrap();
        fs::rename(Host::with_data(other.id, other.mode).path("accounts"), host.path("accounts")).unwrap();
        let error = host.start(own.mode, A).unwrap_err();
        assert!(matches!(&error, IdentityError::ForeignLog { path, .. } if path.ends_with("accounts")), "{error}");
    }
}

#[test]
fn host_joins_only_its_own_cluster_unless_it_merges() {
    let joins = |host: &Host, origin, cluster| host.read().unwrap().requirement(origin).unwrap().check(cluster).is_ok();
    let trial = Host::with_data(A, Private);
    assert!(joins(&Host::new(), Origin::SameCluster, label(B, Private)));
    assert!(joins(&trial, Origin::SameCluster, label(A, Private)));
    assert!(!joins(&trial, Origin::SameCluster, label(B, Private)));
    assert!(!joins(&trial, Origin::Any, label(A, Public)));
    assert!(!joins(&Host::with_data(A, Public), Origin::SameCluster, label(A, Private)));
    assert!(joins(&trial, Origin::Any, label(B, Private)));

    let before = trial.files().len();
    trial.read().unwrap().assign(label(B, Private)).unwrap();
    assert_eq!(trial.start(Private, A).unwrap().id, B);
    assert_eq!(trial.files().len(), before);
}

#[test]
fn unfinished_restore_is_refused_until_it_is_repeated() {
    let host = Host::new();
    let begin = |backup| {
        let mut data = host.read()?;
        data.begin_restore(settings(Private), backup, Origin::SameCluster).map(|_| data)
    };
    begin(label(B, Private)).unwrap().cancel_restore().unwrap();
    drop(begin(label(A, Private)).unwrap());
    begin(label(A, Private)).unwrap().cancel_restore().unwrap();
    assert!(matches!(host.start(Private, B), Err(IdentityError::UnfinishedRestore { .. })));
    assert!(host.read().unwrap().requirement(Origin::Any).is_err());
    for other in [label(B, Private), label(A, Public)] {
        assert!(matches!(begin(other), Err(IdentityError::ForeignBackup { .. })));
    }
    begin(label(A, Private)).unwrap().finish_restore().unwrap();
    assert_eq!(host.start(Private, B).unwrap().id, A);
}
