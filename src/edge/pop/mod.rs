//! Anycast failover: health checks of the local tracker decide which routes BIRD announces.

mod agent;
mod bird;
mod drain;
mod health;
mod status;
mod steering;

pub use agent::{AgentError, run};
pub use drain::{DrainError, drain, resume};
pub use health::{Health, HealthPolicy};
pub use status::{PopStatus, StatusError, status};
pub use steering::Steering;
