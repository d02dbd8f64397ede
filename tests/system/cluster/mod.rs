//! A whole cluster of real processes, with the configurations of `cluster-configs/` and with keys: what clients see while
//! operators, failures and attackers act on it.
//!
//! The quick form, which `tests/run` runs, checks answers, errors and copies at a scale that two cores can carry for two
//! clusters. `tests/acceptance cluster-…` also measures: with the release binary, at full scale, and one cluster at a time.

mod admission;
mod agreement;
mod attacks;
mod backlog;
mod beside;
mod borders;
mod chaos;
mod cut;
mod death;
mod edge;
mod emergency;
mod eviction;
mod joining;
mod late;
mod lists;
mod load;
mod newcomers;
mod placement_key;
mod regions;
mod renewal;
mod standing;
