//! Small file systems that a test can fill or freeze. These require root.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::process::Run;

/// A mounted file system, which is unmounted when dropped.
pub struct Disk(PathBuf);

impl Disk {
    /// Creates the directory `path`, and mounts a tmpfs of `bytes` on it.
    pub fn tmpfs(path: PathBuf, bytes: u64) -> Self {
        fs::create_dir(&path).unwrap();
        let options = format!("size={bytes},mode=700");
        Command::new("mount").args(["-t", "tmpfs", "-o", &options, "tmpfs"]).arg(&path).succeed();
        Self(path)
    }

    /// Like [`Self::tmpfs`], with a file system of 64 MiB that can be frozen.
    pub fn ext4(path: PathBuf) -> Self {
        let image = path.with_extension("img");
        fs::create_dir(&path).unwrap();
        File::create(&image).unwrap().set_len(64 << 20).unwrap();
        Command::new("mkfs.ext4").args(["-q", "-m", "0"]).arg(&image).succeed();
        Command::new("mount").args(["-o", "loop"]).args([&image, &path]).succeed();
        Command::new("chmod").arg("700").arg(&path).succeed();
        Self(path)
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Takes all free space.
    pub fn fill(&self) {
        let mut file = File::create(self.0.join("filler")).unwrap();
        while file.write_all(&[1; 4096]).is_ok() {}
    }

    /// Releases the space that [`Self::fill`] has taken.
    pub fn free(&self) {
        fs::remove_file(self.0.join("filler")).unwrap();
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // A test that fails may leave it frozen.
        let _ = Command::new("fsfreeze").arg("--unfreeze").arg(&self.0).output();
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}
