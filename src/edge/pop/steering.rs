//! Routing decision for a PoP.

use crate::plans::Routes;

/// The routes that a PoP must announce.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Steering {
    /// Whether an operator has drained the PoP, locally or through a change plan.
    pub drained: bool,
    /// Whether to announce the preferred routes. `None` leaves them unchanged.
    pub preferred: Option<bool>,
    /// Whether to announce the fallback routes. Only a change plan can withdraw them.
    pub fallback: bool,
}

impl Steering {
    /// Combines the health verdict, the local drain flag and the routes required by change plans.
    ///
    /// Without a verdict the preferred routes are left alone, because only the agent may have restarted.
    pub fn new(healthy: Option<bool>, drained: bool, desired: Routes) -> Self {
        let drained = drained || desired != Routes::Preferred;
        let preferred = if drained { Some(false) } else { healthy };
        Self { drained, preferred, fallback: desired != Routes::Withdrawn }
    }
}
