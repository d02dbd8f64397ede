//! The stored label of a data directory.

use std::sync::Arc;

use tempfile::TempDir;

use super::data_label::Record;
use super::{Claim, ClusterId, DataLabel, Label, Mode, ModeSettings};
use crate::format::VERSION;
use crate::frozen::{Format, Schema, Tree};
use crate::volume::Directory;

const LABEL: Label = Label { id: ClusterId(0x0123_4567_89ab_cdef), mode: Mode::Private };

fn start(dir: &TempDir, claim: Claim) -> Label {
    let data = DataLabel::read(Arc::new(Directory(dir.path().into()))).unwrap();
    data.claim(ModeSettings { mode: LABEL.mode, convert_to: None }, claim).unwrap().0
}

#[test]
fn label_is_written_and_read_as_released() {
    let format = Format::new("site-label", VERSION);
    format.assert_unchanged("schema.txt", Schema::<Record>::trace().text);
    let dir = TempDir::new().unwrap();
    start(&dir, Claim::Adopted(LABEL.id));
    format.assert_tree_unchanged("data", dir.path());
    for sample in format.trees("data", || Tree::read(dir.path())) {
        let dir = TempDir::new().unwrap();
        sample.write(dir.path());
        assert_eq!(start(&dir, Claim::Member(ClusterId(1))), LABEL);
    }
}
