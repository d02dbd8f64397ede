//! The state of a PoP, as reported by its agent.

use std::net::SocketAddr;
use std::time::Duration;

use humantime::format_duration;
use serde::{Deserialize, Serialize};
use tidings_api::{ApiClient, ClientError};

use crate::plans::Routes;
use crate::settings::EdgeSettings;

/// Response of the agent's `GET /state`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct PopStatus {
    /// Verdict of the health checks; `None` until enough checks agree after the agent's start.
    pub healthy: Option<bool>,
    /// Error of the last health check.
    pub check_error: Option<String>,
    /// Remaining time for which flap damping keeps the PoP depreferenced.
    pub hold_down_seconds: u64,
    /// Whether `drain_file` exists.
    pub drained_locally: bool,
    /// The routes that change plans allow.
    pub planned_routes: Routes,
    /// Whether the preferred routes are enabled; `None` unless BIRD has confirmed it.
    pub preferred: Option<bool>,
    /// Error of the last BIRD update.
    pub bird_error: Option<String>,
}

/// Failure to query the PoP agent.
#[derive(Debug, thiserror::Error)]
pub enum StatusError {
    #[error("the agent cannot be queried, because metrics_listen is disabled")]
    Disabled,
    #[error("cannot reach the agent at {addr} ({error}); check that `tidings-edge run` is running")]
    Unreachable { addr: SocketAddr, error: ClientError },
}

/// Queries the agent at `metrics_listen`.
pub async fn status(settings: &EdgeSettings) -> Result<PopStatus, StatusError> {
    let addr = settings.metrics_listen.ok_or(StatusError::Disabled)?;
    let status = ApiClient::new(&addr.to_string(), None).get("/state").await;
    status.map_err(|error| StatusError::Unreachable { addr, error })
}

impl PopStatus {
    /// Whether an operator has drained the PoP, locally or through a change plan.
    pub fn is_drained(&self) -> bool {
        self.drained_locally || self.planned_routes != Routes::Preferred
    }

    /// Lists everything that keeps traffic away from the PoP, each with its remedy.
    pub fn obstacles(&self) -> Vec<String> {
        let hold_down = format_duration(Duration::from_secs(self.hold_down_seconds));
        let unhealthy = match (self.healthy, &self.check_error) {
            (Some(true), _) => None,
            (_, Some(error)) => Some(format!("health checks fail: {error}")),
            (_, None) => (self.hold_down_seconds == 0).then(|| "waiting for the tracker to become ready".to_owned()),
        };
        let planned = self.planned_routes != Routes::Preferred;
        let obstacles = [
            self.drained_locally.then(|| "drained on this host; run `tidings-edge resume`".to_owned()),
            planned.then(|| "drained by a change plan; execute a `tidings-edge plan resume` plan".to_owned()),
            unhealthy,
            (self.hold_down_seconds > 0).then(|| format!("held down for {hold_down} after repeated failures")),
            self.bird_error.as_ref().map(|error| format!("cannot update BIRD: {error}")),
        ];
        obstacles.into_iter().flatten().collect()
    }
}
