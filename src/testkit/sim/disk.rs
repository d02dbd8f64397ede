//! A simulated disk, which outlives processes and can fill up, stall and lose files.

use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use redb::backends::InMemoryBackend;
use redb::{BackendError, Builder, DatabaseError, StorageBackend};
use tidings_common::volume::{Volume, Work};
use tokio::time::sleep;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Condition {
    #[default]
    Working,
    /// Every write fails.
    Full,
    /// No operation returns.
    Stalled,
}

/// Clones refer to the same disk.
#[derive(Clone, Debug, Default)]
pub struct Disk(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    files: BTreeMap<String, Arc<InMemoryBackend>>,
    condition: Condition,
    /// Only the latest mount can access the disk, so a killed process writes nothing while it is dropped.
    mounts: u64,
}

#[derive(Clone, Debug)]
struct Mount {
    disk: Disk,
    number: u64,
}

#[derive(Debug)]
struct File {
    mount: Mount,
    contents: Arc<InMemoryBackend>,
}

impl Disk {
    /// Gives a new process access, and ends that of all others.
    pub fn mount(&self) -> Arc<dyn Volume> {
        let mut state = self.0.lock();
        state.mounts += 1;
        Arc::new(Mount { disk: self.clone(), number: state.mounts })
    }

    pub fn condition(&self) -> Condition {
        self.0.lock().condition
    }

    pub fn set_condition(&self, condition: Condition) {
        self.0.lock().condition = condition;
    }

    pub fn remove(&self, name: &str) {
        self.0.lock().files.remove(name);
    }

    /// Keeps this share of a file.
    pub fn truncate(&self, name: &str, share: f64) {
        if let Some(file) = self.0.lock().files.get(name) {
            file.set_len((file.len().expect("in memory") as f64 * share) as u64).expect("in memory");
        }
    }
}

impl Volume for Mount {
    fn open(&self, name: &str, builder: &Builder) -> Result<redb::Database, DatabaseError> {
        let contents = self.disk.0.lock().files.entry(name.into()).or_default().clone();
        builder.create_with_backend(File { mount: self.clone(), contents })
    }

    fn execute(&self, work: Work) -> Pin<Box<dyn Future<Output = ()> + Send + '_>> {
        Box::pin(async {
            while self.disk.condition() == Condition::Stalled {
                sleep(Duration::from_millis(100)).await;
            }
            work();
        })
    }
}

impl File {
    fn writable(&self) -> Result<&InMemoryBackend, BackendError> {
        let state = self.mount.disk.0.lock();
        if state.mounts != self.mount.number || state.condition == Condition::Full {
            return Err(BackendError::Io(io::ErrorKind::StorageFull.into()));
        }
        Ok(&self.contents)
    }
}

impl StorageBackend for File {
    fn len(&self) -> Result<u64, BackendError> {
        self.contents.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.contents.read(offset, out)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.writable()?.set_len(len)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.writable()?.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.writable()?.write(offset, data)
    }
}
