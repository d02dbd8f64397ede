//! A simulated disk, which outlives processes. It can fill up, stall, lose power in a write, and damage its files.

use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand::seq::IndexedRandom;
use rand::{Rng, RngExt};
use rustix::io::Errno;
use tidings_common::volume::{self, Lock, Volume, Work};
use tokio::time::sleep;

const PAGE_BYTES: usize = 4096;
const SECTOR_BYTES: usize = 512;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Condition {
    #[default]
    Working,
    /// Every write fails.
    Full,
    /// No operation returns.
    Stalled,
    /// Every read and write fails as if its sector were bad, but nothing is lost.
    Unavailable,
}

/// What a disk can do to a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Damage {
    FlippedBit,
    ZeroedPage,
    /// The file keeps up to three quarters of its length.
    Truncated,
    Deleted,
}

/// Clones refer to the same disk.
#[derive(Clone, Debug, Default)]
pub struct Disk(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    files: BTreeMap<String, Contents>,
    condition: Condition,
    /// Only the latest mount can write, so a killed process writes nothing while it is dropped.
    mounts: u64,
    power_loss: Option<PowerLoss>,
    has_lost_power: bool,
    written_bytes: u64,
    /// Oldest first. A loss of power undoes them.
    unsynced: Vec<Overwrite>,
}

/// What a write has replaced.
#[derive(Debug)]
struct Overwrite {
    file: Contents,
    start: usize,
    bytes: Vec<u8>,
    file_len: usize,
}

type Contents = Arc<Mutex<Vec<u8>>>;

/// A planned loss of power in the middle of a write.
#[derive(Debug)]
struct PowerLoss {
    /// Number of writes that still succeed.
    writes: u32,
    /// One bit for each sector of the next write: whether it reaches the disk.
    sectors: u64,
}

#[derive(Clone, Debug)]
struct Mount {
    disk: Disk,
    number: u64,
}

struct File {
    mount: Mount,
    contents: Contents,
}

impl Disk {
    /// Gives a new process access, and ends that of all others.
    pub fn mount(&self) -> Arc<dyn Volume> {
        let mut state = self.0.lock();
        state.mounts += 1;
        state.has_lost_power = false;
        Arc::new(Mount { disk: self.clone(), number: state.mounts })
    }

    pub fn condition(&self) -> Condition {
        self.0.lock().condition
    }

    pub fn set_condition(&self, condition: Condition) {
        self.0.lock().condition = condition;
    }

    /// Tears the write that follows the next `writes` ones. Nothing is written after that until the next mount.
    pub fn lose_power_after(&self, writes: u32, random: &mut impl Rng) {
        self.0.lock().power_loss = Some(PowerLoss { writes, sectors: random.random() });
    }

    /// Calls off a loss of power that has not happened yet.
    pub fn keep_power(&self) {
        self.0.lock().power_loss = None;
    }

    /// Whether a write is about to be torn, or has been.
    pub fn is_losing_power(&self) -> bool {
        let state = self.0.lock();
        state.power_loss.is_some() || state.has_lost_power
    }

    /// Returns an independent disk with the same files.
    #[must_use]
    pub fn copy(&self) -> Self {
        let copy = |(name, file): (&String, &Contents)| (name.clone(), Arc::new(Mutex::new(file.lock().clone())));
        Self(Arc::new(Mutex::new(State { files: self.0.lock().files.iter().map(copy).collect(), ..State::default() })))
    }

    /// Whether a write was torn since the last mount.
    pub fn has_lost_power(&self) -> bool {
        self.0.lock().has_lost_power
    }

    /// Deletes all files whose names begin with `prefix`.
    pub fn remove(&self, prefix: &str) {
        self.0.lock().files.retain(|name, _| !name.starts_with(prefix));
    }

    /// Damages one of the files that are not empty, and returns its name.
    pub fn damage(&self, damage: Damage, random: &mut impl Rng) -> Option<String> {
        let mut state = self.0.lock();
        let files: Vec<_> = state.files.iter().collect();
        // Large files are hit more often, but small ones must be hit too.
        let (name, file) = *files.choose_weighted(random, |(_, file)| file.lock().len().isqrt()).ok()?;
        let name = name.clone();
        let file = file.clone();
        let mut bytes = file.lock();
        let len = bytes.len();
        let at = random.random_range(0..len);
        match damage {
            Damage::FlippedBit => bytes[at] ^= 1 << random.random_range(0..8),
            Damage::ZeroedPage => bytes[at - at % PAGE_BYTES..len.min(at - at % PAGE_BYTES + PAGE_BYTES)].fill(0),
            Damage::Truncated => bytes.truncate(len * random.random_range(0..4) / 4),
            Damage::Deleted => _ = state.files.remove(&name),
        }
        Some(name)
    }

    /// Returns the size of all files in bytes.
    pub fn used_bytes(&self) -> u64 {
        self.0.lock().files.values().map(|file| file.lock().len() as u64).sum()
    }

    /// Returns the size of all pages that writes have touched.
    pub fn written_bytes(&self) -> u64 {
        self.0.lock().written_bytes
    }
}

impl Mount {
    fn check_writable(&self) -> io::Result<()> {
        let state = self.disk.0.lock();
        if state.mounts != self.number || state.has_lost_power {
            return Err(io::ErrorKind::ReadOnlyFilesystem.into());
        }
        Ok(())
    }

    fn check_space(&self) -> io::Result<()> {
        self.check_writable()?;
        self.check_available()?;
        if self.disk.condition() == Condition::Full { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    fn check_available(&self) -> io::Result<()> {
        if self.disk.condition() == Condition::Unavailable { Err(Errno::IO.into()) } else { Ok(()) }
    }
}

impl Volume for Mount {
    fn lock(&self, _: &str) -> io::Result<Lock> {
        Ok(Box::new(()))
    }

    fn list(&self, directory: &str) -> io::Result<Vec<String>> {
        let prefix = format!("{directory}/");
        Ok(self.disk.0.lock().files.keys().filter_map(|name| name.strip_prefix(&prefix)).map(String::from).collect())
    }

    fn file(&self, name: &str) -> io::Result<Box<dyn volume::File>> {
        self.check_writable()?;
        let contents = self.disk.0.lock().files.entry(name.into()).or_default().clone();
        Ok(Box::new(File { mount: self.clone(), contents }))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.check_writable()?;
        self.disk.0.lock().files.remove(name).map(drop).ok_or(io::ErrorKind::NotFound.into())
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

impl volume::File for File {
    fn size(&self) -> io::Result<u64> {
        Ok(self.contents.lock().len() as u64)
    }

    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.mount.check_available()?;
        let contents = self.contents.lock();
        let available = contents.get(offset as usize..).unwrap_or_default();
        let len = available.len().min(bytes.len());
        bytes[..len].copy_from_slice(&available[..len]);
        Ok(())
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.mount.check_space()?;
        let mut state = self.mount.disk.0.lock();
        let mut contents = self.contents.lock();
        let start = offset as usize;
        let end = start + bytes.len();
        let file_len = contents.len();
        if file_len < end {
            contents.resize(end, 0);
        }
        state.written_bytes += (end.next_multiple_of(PAGE_BYTES) - start / PAGE_BYTES * PAGE_BYTES) as u64;
        if let Some(PowerLoss { sectors, .. }) = state.power_loss.take_if(|loss| loss.writes == 0) {
            // The disk may also stop within a sector, but leaves the bytes around the write as they were.
            let written = bytes.len() * (sectors >> 62) as usize / 3;
            for (at, byte) in (start..).zip(&bytes[..written]) {
                if sectors >> (at / SECTOR_BYTES % 62) & 1 == 1 {
                    contents[at] = *byte;
                }
            }
            drop(contents);
            for Overwrite { file, start, bytes, file_len } in state.unsynced.drain(..).rev() {
                let mut contents = file.lock();
                for (byte, old) in contents.iter_mut().skip(start).zip(bytes) {
                    *byte = old;
                }
                contents.truncate(file_len);
            }
            state.has_lost_power = true;
            return Err(io::ErrorKind::ReadOnlyFilesystem.into());
        }
        if let Some(loss) = &mut state.power_loss {
            loss.writes -= 1;
        }
        let replaced = contents[start..end].to_vec();
        state.unsynced.push(Overwrite { file: self.contents.clone(), start, bytes: replaced, file_len });
        contents[start..end].copy_from_slice(bytes);
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.mount.check_writable()?;
        self.contents.lock().resize(len as usize, 0);
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        self.mount.check_writable()?;
        self.mount.disk.0.lock().unsynced.retain(|write| !Arc::ptr_eq(&write.file, &self.contents));
        Ok(())
    }

    fn is_linked(&self) -> bool {
        self.mount.disk.0.lock().files.values().any(|file| Arc::ptr_eq(file, &self.contents))
    }
}
