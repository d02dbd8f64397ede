//! The released ledgers in a CA's directory.

use std::fs;

use tempfile::TempDir;
use tidings_common::format::VERSION;
use tidings_common::frozen::{Format, Schema};

use crate::TokenRecord;
use crate::ledger::{self, ISSUED, LedgerEntry};

#[test]
fn ledgers_are_written_as_released() {
    let format = Format::new("authority", VERSION);
    format.assert_unchanged("token.txt", Schema::<TokenRecord>::trace().text);

    let dir = TempDir::new().unwrap();
    let path = dir.path().join(ISSUED);
    ledger::append(&path, &[LedgerEntry { serial: vec![0xab, 1], node: "eu-1".into(), expires: 1_800_000_000 }])
        .unwrap();
    format.assert_unchanged(ISSUED, fs::read(path).unwrap());
}
