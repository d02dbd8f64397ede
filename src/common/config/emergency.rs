//! What a node does in emergency mode.

use documented::{Documented, DocumentedFields};
use serde::{Deserialize, Serialize};

/// Emergency mode, for when the nodes cannot take the load. `tidings emergency` switches it on for the whole cluster, and it
/// ends by itself. While it lasts there are no full scrapes.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, Documented, DocumentedFields)]
#[serde(default, deny_unknown_fields)]
pub struct Emergency {
    /// The time between two announces of a client, in seconds, 1 to 10800; never less than announce.interval. Peers are
    /// kept longer accordingly.
    pub interval: u32,
    /// The rates of section clients are divided by this, 1 to 1000.
    pub divide_rates: u32,
    /// The requests that the node answers in a second, 0 to 100000000; 0 means without limit. More are dropped (UDP) or
    /// refused (HTTP).
    pub requests: u32,
    /// How long a region may be without a node that holds partitions before emergency mode begins by itself, in
    /// seconds, 0 to 86400; 0 means never. It lasts a quarter of an hour at a time, as the other regions then have more
    /// clients to serve.
    pub after_region_loss: u32,
}

impl Default for Emergency {
    fn default() -> Self {
        Self { interval: 3600, divide_rates: 4, requests: 0, after_region_loss: 120 }
    }
}
