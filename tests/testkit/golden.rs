//! Checks for generated files that are committed to the repository.

use std::path::Path;
use std::{env, fs};

/// Asserts that the file at `path`, relative to the repository root, equals `generated`.
///
/// With `UPDATE_GOLDEN=1` in the environment, rewrites the file instead.
#[track_caller]
pub fn assert_golden(path: &str, generated: &str) {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(path);
    if env::var_os("UPDATE_GOLDEN").is_some() {
        fs::write(&file, generated).unwrap();
    }
    let is_current = fs::read_to_string(&file).is_ok_and(|committed| committed == generated);
    assert!(is_current, "{path} is missing or out of date: rerun this test with UPDATE_GOLDEN=1");
}
