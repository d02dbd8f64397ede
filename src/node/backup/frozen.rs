//! The released backup file. The samples of the tables and the ledger cover the changes and histories in it.

use tidings_admin::BackupPart;
use tidings_common::format::{NEWEST, VERSION};
use tidings_common::frozen::{Format, Schema};

use super::format::{Header, Writer};

#[test]
fn backup_is_written_as_released() {
    let format = Format::new("backup", VERSION);
    let header = Schema::<Header>::trace();
    let parts = Schema::<BackupPart>::trace();
    format.assert_unchanged("header.txt", header.text);
    format.assert_unchanged("part.txt", parts.text);

    let mut file = Vec::new();
    let mut writer = Writer::new(&mut file, &header.examples[0]).unwrap();
    for part in &parts.examples {
        writer.add(part).unwrap();
    }
    writer.finish().unwrap();
    // Another version of zstd may compress differently.
    Format::new("backup", NEWEST).assert_unchanged("uncompressed", zstd::decode_all(&file[..]).unwrap());
}
