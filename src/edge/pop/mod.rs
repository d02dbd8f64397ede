//! Anycast failover: health checks of the local tracker decide which routes BIRD announces.

mod agent;
mod bird;
mod health;
mod status;

pub use agent::{AgentError, run};
pub use health::{Health, HealthPolicy, Steering};
pub use status::{DrainError, PopStatus, StatusError, drain, resume, status};
