//! A volume whose logs carry a label.

use std::io;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;

use super::Label;
use crate::volume::{File, Lock, Volume, Work};

pub(super) struct Labelled {
    pub volume: Arc<dyn Volume>,
    pub label: Label,
}

impl Volume for Labelled {
    fn label(&self) -> Option<Label> {
        Some(self.label)
    }

    fn lock(&self, directory: &str) -> io::Result<Lock> {
        self.volume.lock(directory)
    }

    fn list(&self, directory: &str) -> io::Result<Vec<String>> {
        self.volume.list(directory)
    }

    fn file(&self, name: &str) -> io::Result<Box<dyn File>> {
        self.volume.file(name)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.volume.remove(name)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.volume.path(name)
    }

    fn available(&self) -> u64 {
        self.volume.available()
    }

    fn reserve(&self, bytes: u64) -> io::Result<()> {
        self.volume.reserve(bytes)
    }

    fn execute(&self, work: Work) -> Pin<Box<dyn Future<Output = ()> + Send + '_>> {
        self.volume.execute(work)
    }
}
