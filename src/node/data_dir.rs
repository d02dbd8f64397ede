//! Whether the settings allow a node to use its data directory.

use std::sync::Arc;

use tidings_common::identity::{DataLabel, IdentityError, Mode, ModeSettings};
use tidings_common::volume::Directory;
use tidings_config::{Conversion, Settings};

/// Returns what the settings say about the mode.
pub(crate) const fn mode_settings(settings: &Settings) -> ModeSettings {
    let convert_to = match settings.node.convert_to {
        Conversion::Off => None,
        Conversion::Public => Some(Mode::Public),
        Conversion::Private => Some(Mode::Private),
    };
    ModeSettings { mode: Mode::new(settings.private.enabled), convert_to }
}

/// Checks that the node may use its data directory, if it has one, without changing it.
pub(crate) fn check_data(settings: &Settings) -> Result<Option<DataLabel>, IdentityError> {
    let Some(dir) = settings.node.data_dir.path() else { return Ok(None) };
    let data = DataLabel::read(Arc::new(Directory(dir.to_owned())))?;
    data.check(mode_settings(settings))?;
    Ok(Some(data))
}
