//! Keeps traffic away from a site whose tracker does not work: decides whether it is healthy, and prefers or avoids its
//! routes in BIRD. No decision here takes the last route to the service away.

mod bird;
pub mod certificate;
pub mod dns;
mod health;
mod https;
pub mod plays;
mod settings;
mod steering;
mod webhook;

pub use bird::{Bird, BirdError};
pub use health::{Health, Rules};
pub use settings::{BirdSettings, EXAMPLE, EdgeSettings, EdgeSettingsError};
pub use steering::Steering;
pub use webhook::{Subject, Webhook};
