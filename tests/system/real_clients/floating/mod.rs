//! A region of two nodes that share a floating address through `cluster-configs/keepalived.conf`.

mod address;
mod clients;
mod lan;
mod region;
mod requests;

use std::time::Duration;

/// Time from a fault until the address must answer again.
const MAX_OUTAGE: Duration = Duration::from_secs(4);
