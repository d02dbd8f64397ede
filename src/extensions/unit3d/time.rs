//! Times in the site's database.
//!
//! UNIT3D sends and reads them as UTC text, in a session with the server's time zone. Unless that is UTC too, a
//! `TIMESTAMP` column holds another instant than the site means. So the adapter also goes by the text.

/// The current time, to compare with.
pub(crate) const NOW: &str = "UTC_TIMESTAMP()";
const EPOCH: &str = "TIMESTAMP'1970-01-01 00:00:00'";

/// Selects the rows of `peers` that are ahead as if by a time zone. Larger offsets are mere garbage.
pub(crate) const IS_AHEAD: &str =
    "peers.updated_at BETWEEN UTC_TIMESTAMP() + INTERVAL 10 MINUTE AND UTC_TIMESTAMP() + INTERVAL 15 HOUR";

/// Returns an expression for the seconds from the Unix epoch to the time in `column`.
pub(crate) fn seconds(column: &str) -> String {
    format!("TIMESTAMPDIFF(SECOND, {EPOCH}, {column})")
}

/// Returns an expression that converts Unix time in `seconds` to a [`storable`] time.
pub(crate) fn from_seconds(seconds: &str) -> String {
    storable(&format!("{EPOCH} + INTERVAL {seconds} SECOND"))
}

/// Moves a time out of the hour that the session's zone skips in spring, which a `TIMESTAMP` column would refuse.
pub(crate) fn storable(time: &str) -> String {
    format!("FROM_UNIXTIME(UNIX_TIMESTAMP({time}))")
}
