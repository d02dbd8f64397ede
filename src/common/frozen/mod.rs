//! Samples of the released formats, in `tests/formats/FORMAT/vN/`. Only for tests: every failure is a panic.

mod schema;
mod tree;

use std::path::{Path, PathBuf};
use std::{env, fs};

pub use self::schema::Schema;
pub use self::tree::Tree;

/// A format, at the version that this build writes.
#[derive(Clone, Debug)]
pub struct Format {
    name: &'static str,
    version: u32,
    root: PathBuf,
    creates_samples: bool,
}

/// What one version of a format has written.
#[derive(Clone, Debug)]
pub struct Sample {
    pub version: u32,
    pub bytes: Vec<u8>,
}

impl Format {
    /// `version` should be the constant that the product writes, so that raising it asks for new samples.
    pub fn new(name: &'static str, version: impl Into<u32>) -> Self {
        Self {
            name,
            version: version.into(),
            root: Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/formats").join(name),
            creates_samples: env::var_os("UPDATE_GOLDEN").is_some(),
        }
    }

    /// Asserts that this build writes exactly the sample `file` of its version.
    #[track_caller]
    pub fn assert_unchanged(&self, file: &str, written: impl AsRef<[u8]>) {
        let written = written.as_ref();
        let frozen = self.current(file, || written.to_vec());
        assert!(
            frozen == written,
            "the format {:?} has changed: raise the version and keep reading the old one\n{}\n{}",
            self.name,
            self.describe(self.version, file),
            first_difference(&frozen, written),
        );
    }

    /// Returns the sample `file` of this build's version. With `UPDATE_GOLDEN=1`, `write` creates it if it is missing.
    ///
    /// Use it for samples that differ on every run, such as encrypted ones.
    #[track_caller]
    pub fn current(&self, file: &str, write: impl FnOnce() -> Vec<u8>) -> Vec<u8> {
        let path = self.path(self.version, file);
        if self.creates_samples && !path.exists() {
            fs::create_dir_all(path.parent().expect("the path has a directory")).expect("cannot create the directory");
            fs::write(&path, write()).expect("cannot write the sample");
        }
        self.read(self.version, file)
    }

    /// Returns the sample `file` of every version, from the first that has it to this build's.
    #[track_caller]
    pub fn samples(&self, file: &str) -> Vec<Sample> {
        let first = (1..self.version).find(|&version| self.path(version, file).exists()).unwrap_or(self.version);
        (first..=self.version).map(|version| Sample { version, bytes: self.read(version, file) }).collect()
    }

    #[track_caller]
    fn read(&self, version: u32, file: &str) -> Vec<u8> {
        match fs::read(self.path(version, file)) {
            Ok(bytes) => bytes,
            Err(error) => panic!("{}: {error}; UPDATE_GOLDEN=1 creates missing samples", self.describe(version, file)),
        }
    }

    fn path(&self, version: u32, file: &str) -> PathBuf {
        self.root.join(format!("v{version}")).join(file)
    }

    fn describe(&self, version: u32, file: &str) -> String {
        format!("tests/formats/{}/v{version}/{file}", self.name)
    }
}

/// Shows the first line of a text, or the first bytes of anything else, in which the two differ.
fn first_difference(frozen: &[u8], written: &[u8]) -> String {
    let offset = frozen.iter().zip(written).take_while(|(frozen, written)| frozen == written).count();
    if let (Ok(frozen_text), Ok(written_text)) = (str::from_utf8(frozen), str::from_utf8(written)) {
        let index = frozen[..offset].split(|&byte| byte == b'\n').count() - 1;
        let line = |text: &str| text.lines().nth(index).unwrap_or_default().to_owned();
        return format!("line {}\n  frozen: {}\n written: {}", index + 1, line(frozen_text), line(written_text));
    }
    let excerpt = |bytes: &[u8]| format!("{:02x?}", &bytes[offset..bytes.len().min(offset + 16)]);
    format!("offset {offset}\n  frozen: {}\n written: {}", excerpt(frozen), excerpt(written))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn updating(root: &Path, version: u32) -> Format {
        Format { name: "example", version, root: root.to_owned(), creates_samples: true }
    }

    #[test]
    #[should_panic(expected = "raise the version and keep reading the old one")]
    fn update_never_overwrites_a_sample() {
        let root = tempfile::tempdir().unwrap();
        updating(root.path(), 1).assert_unchanged("sample", "old");
        updating(root.path(), 1).assert_unchanged("sample", "new");
    }

    #[test]
    #[should_panic(expected = "tests/formats/example/v1/sample")]
    fn missing_sample_fails() {
        let root = tempfile::tempdir().unwrap();
        Format { creates_samples: false, ..updating(root.path(), 1) }.assert_unchanged("sample", "new");
    }

    #[test]
    fn new_version_keeps_the_old_samples() {
        let root = tempfile::tempdir().unwrap();
        updating(root.path(), 1).assert_unchanged("sample", "old");
        updating(root.path(), 2).assert_unchanged("sample", "new");
        let samples = updating(root.path(), 2).samples("sample");
        let samples: Vec<_> = samples.iter().map(|sample| (sample.version, sample.bytes.as_slice())).collect();
        assert_eq!(samples, [(1, &b"old"[..]), (2, &b"new"[..])]);
    }
}
