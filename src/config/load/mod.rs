//! Applies the layers in order and checks the result.

use std::ffi::OsString;
use std::path::Path;

use serde::Deserialize;
use toml::{Table, Value};

use super::declare::Key;
use super::error::{Error, Origin, Problem};
use super::layers::{self, Assignment};
use super::range::Unit;
use super::reference::DEFAULTS;
use super::sample_ratio::AUTO;
use super::settings::Settings;

/// Maximum length of a duration or size, in bytes.
const MAX_QUANTITY_LEN: usize = 24;

/// Loads and validates the settings. In order of precedence: `flags` (`section.key=value`), `environment`
/// (`TIDINGS_SECTION__KEY`), the TOML `file`, and the defaults.
///
/// # Errors
/// Returns the first invalid value in any layer, even an overridden one, or the first conflict between settings.
pub fn load(
    file: Option<&Path>,
    environment: impl IntoIterator<Item = (OsString, OsString)>,
    flags: &[String],
) -> Result<Settings, Error> {
    let mut assignments = file.map_or_else(|| Ok(Vec::new()), layers::file)?;
    assignments.extend(layers::environment(environment)?);
    assignments.extend(layers::flags(flags)?);
    apply(&assignments)
}

/// Loads the settings that a node would have if `file` contained `text`.
///
/// # Errors
/// Like [`load`].
pub fn load_text(file: &Path, text: &str) -> Result<Settings, Error> {
    let mut assignments = layers::parse_file(file, text)?;
    assignments.extend(layers::environment(std::env::vars_os())?);
    let mut settings = apply(&assignments)?;
    crate::data_dir::resolve(&mut settings, Some(file));
    Ok(settings)
}

/// Applies the assignments to the defaults, in order.
fn apply(assignments: &[Assignment]) -> Result<Settings, Error> {
    let mut table = DEFAULTS.clone();
    let mut settings = Settings::default();
    for Assignment { key, value, origin } in assignments {
        settings = assign(&mut table, key, value).map_err(|problem| Error::new(origin.clone(), problem))?;
    }
    let origins = assignments.iter().map(|made| (made.key.name.to_owned(), made.origin.clone()));
    settings.origins.0 = origins.collect();
    if let Some(origin) = settings.origins.0.get("acl.torrents_file")
        && settings.acl.torrents_file.is_some()
        && !settings.origins.0.contains_key(crate::ACL_MODE)
    {
        return Err(Error::new(origin.clone(), Problem::ListWithoutMode));
    }
    settings.validate().map_err(|invalid| {
        // Of the conflicting keys, the one set last is the most likely mistake.
        let origin = assignments
            .iter()
            .rev()
            .find(|made| invalid.keys.contains(&made.key.name))
            .map_or(Origin::Default, |made| made.origin.clone());
        Error::new(origin, invalid)
    })?;
    Ok(settings)
}

/// Applies one assignment. Each one is checked on its own, so that an error can be traced to it.
pub(super) fn assign(table: &mut Table, key: &'static Key, value: &Value) -> Result<Settings, Problem> {
    let default = key.default_value();
    let value = &match value {
        // Accept 1 for 1.0.
        Value::Integer(number) if default.is_float() => Value::Float(*number as f64),
        other => other.clone(),
    };
    let invalid = |reason: &str| Problem::InvalidValue {
        key: key.name.into(),
        value: brief(value),
        reason: reason.into(),
        example: key.valid_text(),
    };
    let range = key.range.as_ref();
    if range.is_some_and(|range| range.unit != Unit::Count) {
        if is_bare_number(value) {
            return Err(invalid("missing unit"));
        }
        if value.as_str().is_some_and(|text| text.len() > MAX_QUANTITY_LEN) {
            return Err(invalid(&format!("too long: the limit is {MAX_QUANTITY_LEN} characters")));
        }
    }
    if !value.same_type(default) && default.as_str() != Some(AUTO) {
        return Err(Problem::WrongType {
            key: key.name.into(),
            expected: kind(default),
            found: format!("{} {}", kind(value), brief(value)),
            example: key.valid_text(),
        });
    }
    // Checked before deserializing, because the field's type may be too narrow for the value.
    if let (Some(range), Value::Integer(number)) = (range, value) {
        range.check_value((*number).into())?;
    }
    table[key.section()][key.key] = value.clone();
    let settings =
        Settings::deserialize(table.clone()).map_err(|error| invalid(&error.message().replace('\n', ", ")))?;
    if let Some(range) = range {
        range.check(&settings)?;
    }
    Ok(settings)
}

/// Returns whether `value` is a number without a unit, quoted or not.
fn is_bare_number(value: &Value) -> bool {
    value.is_integer() || value.is_float() || value.as_str().is_some_and(|text| text.trim().parse::<f64>().is_ok())
}

/// Names a value's type for error messages.
fn kind(value: &Value) -> &'static str {
    match value {
        Value::String(_) => "a string",
        Value::Integer(_) => "an integer",
        Value::Float(_) => "a number",
        Value::Boolean(_) => "a boolean (true or false)",
        Value::Datetime(_) => "a date or time",
        Value::Array(_) => "a list",
        Value::Table(_) => "a table",
    }
}

/// The value as TOML on one line, truncated if long.
fn brief(value: &Value) -> String {
    const MAX_CHARS: usize = 80;
    let text = value.to_string().replace('\n', " ");
    match text.char_indices().nth(MAX_CHARS) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}

#[cfg(test)]
mod tests;
