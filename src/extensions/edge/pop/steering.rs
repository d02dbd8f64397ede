//! Decides which routes a PoP announces. Performs no I/O and reads no clock.
//!
//! A provider that prefers its customers sends clients along any route that it has, however unattractive. A PoP
//! therefore withdraws its fallback routes as soon as another one offers better [`Service`]. The best PoP never finds
//! a better one, so some route always remains.

use serde::{Deserialize, Serialize};

use crate::plans::Routes;

/// What a PoP offers to clients, from the worst to the best.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize, strum::Display)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum Service {
    /// Its tracker fails, or it announces no route.
    #[default]
    None,
    /// Its tracker works, but it announces only its fallback routes, for example because it is drained.
    Fallback,
    /// Its tracker is healthy, and it announces its preferred routes.
    Preferred,
}

/// What a PoP can decide without the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Steering {
    /// Whether an operator has drained the PoP, locally or through a change plan.
    pub drained: bool,
    /// Whether to announce the preferred routes. `None` leaves them unchanged.
    pub preferred: Option<bool>,
    /// The service of the PoP for as long as it announces a route.
    pub offer: Service,
    planned: Routes,
}

impl Steering {
    /// Combines the health verdict, the result of the latest check, the local drain flag and the routes that change plans
    /// allow.
    ///
    /// Without a verdict the preferred routes are left alone, because only the agent may have restarted.
    pub fn new(healthy: Option<bool>, has_passed: bool, drained: bool, planned: Routes) -> Self {
        let drained = drained || planned != Routes::Preferred;
        let preferred = if drained { Some(false) } else { healthy };
        let offer = if preferred == Some(true) {
            Service::Preferred
        } else if planned == Routes::Withdrawn || (healthy == Some(false) && !has_passed) {
            Service::None
        } else {
            Service::Fallback
        };
        Self { drained, preferred, offer, planned }
    }

    /// Whether to announce the fallback routes, given the best service that another PoP is known to offer.
    pub fn keeps_fallback(&self, others: Service) -> bool {
        self.planned != Routes::Withdrawn && others <= self.offer
    }

    /// Returns the service that other PoPs may rely on.
    pub(super) fn service(&self, has_route: bool) -> Service {
        if has_route { self.offer } else { Service::None }
    }

    /// Whether clients need this PoP so much that flap damping must not keep it down.
    pub fn is_needed(&self, others: Service) -> bool {
        self.offer == Service::Fallback && others < Service::Preferred
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Clone, Copy, Debug, PartialEq)]
    enum Tracker {
        Healthy,
        HeldDown,
        Dead,
    }

    #[derive(Clone, Copy, Debug, PartialEq)]
    struct Site {
        tracker: Tracker,
        drained: bool,
        /// It reaches no other site, and none reaches it.
        cut_off: bool,
        has_route: bool,
        published: Service,
    }

    /// Runs one round of the agent at a site.
    fn step(sites: &mut [Site], at: usize) {
        let mut site = sites[at];
        let is_reachable = |other: &usize| *other != at && !site.cut_off && !sites[*other].cut_off;
        let others =
            (0..sites.len()).filter(is_reachable).map(|other| sites[other].published).max().unwrap_or_default();
        let healthy = Some(site.tracker == Tracker::Healthy);
        let steering = Steering::new(healthy, site.tracker != Tracker::Dead, site.drained, Routes::Preferred);
        if site.tracker == Tracker::HeldDown && steering.is_needed(others) {
            site.tracker = Tracker::Healthy;
        }
        site.has_route = steering.preferred == Some(true) || steering.keeps_fallback(others);
        site.published = steering.service(site.has_route);
        sites[at] = site;
    }

    /// Returns every condition of a site, after every outcome of its previous round.
    fn all_sites() -> Vec<Site> {
        let mut sites = Vec::new();
        let outcomes =
            [(false, Service::None), (true, Service::None), (true, Service::Fallback), (true, Service::Preferred)];
        for tracker in [Tracker::Healthy, Tracker::HeldDown, Tracker::Dead] {
            for (drained, cut_off) in [(false, false), (false, true), (true, false), (true, true)] {
                for (has_route, published) in outcomes {
                    sites.push(Site { tracker, drained, cut_off, has_route, published });
                }
            }
        }
        sites
    }

    fn check(mut sites: [Site; 3]) {
        let start = sites;
        for _ in 0..4 {
            for at in 0..sites.len() {
                step(&mut sites, at);
                assert!(sites.iter().any(|site| site.has_route), "no route is left after {start:?}");
            }
        }
        let works = |site: &Site| site.tracker != Tracker::Dead;
        if sites.iter().any(works) {
            assert!(sites.iter().any(|site| works(site) && site.has_route), "{start:?} leads to {sites:?}");
        }
        let connected = || sites.iter().filter(|site| !site.cut_off);
        if connected().any(works) {
            assert!(connected().all(|site| works(site) || !site.has_route), "{start:?} leads to {sites:?}");
        }
        if connected().any(|site| works(site) && !site.drained) {
            assert!(connected().all(|site| !site.drained || !site.has_route), "{start:?} leads to {sites:?}");
        }
    }

    /// The sites are interchangeable, so this also covers every order in which their agents take turns.
    #[test]
    fn some_site_that_works_keeps_a_route_and_no_dead_one_does() {
        let all = all_sites();
        for first in &all {
            for second in &all {
                for third in &all {
                    check([*first, *second, *third]);
                }
            }
        }
    }
}
