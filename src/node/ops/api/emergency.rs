//! `/api/v1/emergency`: whether the nodes are in emergency mode, and how it begins and ends.

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};
use utoipa::ToSchema;

use super::lists::{ListsError, check_note};
use crate::access::shared::{ChangeLog, ChangeRequest, Entries, ListAction, ListName, MAX_EMERGENCY};
use tidings_common::clock::Clock;

/// Emergency mode: clients announce less often, and fewer of their requests are served.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct EmergencyReport {
    pub on: bool,
    /// Until it ends by itself.
    pub seconds_left: u64,
    /// Who last switched it on or off, and why; null if it was never switched.
    pub author: Option<String>,
    pub reason: Option<String>,
}

/// Switches emergency mode on or off.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct EmergencyRequest {
    /// How long it lasts from now on, at most 86,400; 0 ends it.
    #[schema(maximum = 86400)]
    #[serde(deserialize_with = "whole")]
    pub seconds: u32,
    /// Who does this: 1 to 64 characters, without line breaks.
    #[schema(min_length = 1, max_length = 64, pattern = r"^[^\x00-\x1f\x7f-\x9f]+$")]
    pub author: String,
    /// Why: 1 to 256 characters, without line breaks.
    #[schema(min_length = 1, max_length = 256, pattern = r"^[^\x00-\x1f\x7f-\x9f]+$")]
    pub reason: String,
}

/// In JSON, 60.0 is the same number as 60.
fn whole<'de, D: Deserializer<'de>>(input: D) -> Result<u32, D::Error> {
    let number = f64::deserialize(input)?;
    let whole = number as u32;
    if f64::from(whole) == number { Ok(whole) } else { Err(D::Error::custom("seconds has to be a whole number")) }
}

impl EmergencyReport {
    pub(in crate::ops) fn new(log: &ChangeLog, clock: &dyn Clock) -> Self {
        let left = log.lists().emergency().unwrap_or_default().saturating_sub(clock.now().wall_millis);
        let last = log.history(ListName::Emergency, 1).pop().map(|(_, header)| (header.author, header.reason));
        let (author, reason) = last.unzip();
        Self { on: left > 0, seconds_left: left.div_ceil(1000), author, reason }
    }
}

impl EmergencyRequest {
    /// Carries it out. Blocks on the disk.
    pub(in crate::ops) fn make(log: &ChangeLog, clock: &dyn Clock, body: &[u8]) -> Result<EmergencyReport, ListsError> {
        let Self { seconds, author, reason } = serde_json::from_slice(body)?;
        check_note(&author, &reason)?;
        let millis = u64::from(seconds) * 1000;
        if millis > MAX_EMERGENCY {
            return Err(ListsError::Emergency);
        }
        // Its end is what the lifetime of peers follows, so one that is over must not end again.
        let current = EmergencyReport::new(log, clock);
        if millis == 0 && !current.on && !log.is_emergency() {
            return Ok(current);
        }
        let end = (millis > 0).then(|| clock.now().wall_millis + millis);
        let entries = Entries::Times(end.into_iter().collect());
        let request = ChangeRequest { list: ListName::Emergency, action: ListAction::Replace, entries, author, reason };
        log.change(request, rand::random(), false)?;
        Ok(EmergencyReport::new(log, clock))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

    use super::*;
    use crate::access::{Access, Emergency, FileLists};
    use tidings_common::clock::Now;
    use tidings_common::config::Settings;

    /// A wall clock that is set; no time passes.
    struct Wall(AtomicU64);

    impl Clock for Wall {
        fn now(&self) -> Now {
            Now { wall_millis: self.0.load(Relaxed), ..Now::default() }
        }
    }

    #[test]
    fn it_can_be_ended_after_the_clock_was_set_forward() {
        let (settings, clock) = (Settings::default(), Arc::new(Wall(AtomicU64::new(1_700_000_000_000))));
        let access = Access::new(FileLists::default(), &settings, 7, Arc::new(Emergency::new(&settings)));
        let log = ChangeLog::open(None, Arc::new(access), clock.clone()).unwrap();
        let make = |seconds: u32| {
            let body = format!(r#"{{"seconds":{seconds},"author":"ann","reason":"a flood"}}"#);
            EmergencyRequest::make(&log, &*clock, body.as_bytes()).unwrap().on
        };
        assert!(make(60) && log.is_emergency());
        clock.0.fetch_add(3_600_000, Relaxed);
        assert!(!make(0) && !log.is_emergency());
    }
}
