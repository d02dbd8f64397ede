//! The operator's commands for a PoP: querying its agent, and draining it for maintenance.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;
use std::{fs, io};

use humantime::format_duration;
use serde::{Deserialize, Serialize};
use tidings_api::{ApiClient, ClientError};
use tokio::time::{sleep, timeout};

use crate::plans::Routes;
use crate::settings::EdgeSettings;

/// A PoP counts as drained at this fraction of its peak announce rate.
const DRAINED_FRACTION: f64 = 0.01;
/// Announces per second attributed to external monitoring, which continues on a drained PoP.
const MONITORING_RATE: f64 = 5.0;
/// The tracker averages its rates over five seconds.
const TRACKER_POLL_INTERVAL: Duration = Duration::from_secs(1);
const AGENT_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Fixed wait for an agent that has no listener to poll.
const AGENT_GRACE_PERIOD: Duration = Duration::from_secs(3);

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

/// Failure to drain or resume a PoP.
#[derive(Debug, thiserror::Error)]
pub enum DrainError {
    #[error("cannot update {}: {error}", path.display())]
    File { path: PathBuf, error: io::Error },
    #[error("timed out waiting for the PoP to be depreferenced; check that `tidings-edge run` and BIRD are running")]
    NotDepreferenced,
    #[error("PoP is depreferenced, but its announce rate is unavailable")]
    Admin(#[from] ClientError),
    #[error("PoP still receives traffic; check that `tidings-edge run` is running and that another PoP is preferred")]
    TrafficRemains,
}

/// Creates the drain file, then waits up to `wait` for the routes to change and up to `wait` for traffic to stop.
///
/// `progress` receives the remaining announces per second. The drain stays in effect if either wait times out.
pub async fn drain(settings: &EdgeSettings, wait: Duration, progress: impl FnMut(f64)) -> Result<(), DrainError> {
    let path = &settings.drain_file;
    let file_error = |error| DrainError::File { path: path.clone(), error };
    if let Some(parent) = path.parent() {
        fs::create_dir_all(parent).map_err(file_error)?;
    }
    fs::write(path, "").map_err(file_error)?;
    timeout(wait, wait_depreferenced(settings)).await.map_err(|_| DrainError::NotDepreferenced)?;
    timeout(wait, wait_idle(settings, progress)).await.map_err(|_| DrainError::TrafficRemains)?
}

/// Removes the drain file, if it exists.
pub fn resume(settings: &EdgeSettings) -> Result<(), DrainError> {
    let path = &settings.drain_file;
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(DrainError::File { path: path.clone(), error }),
        _ => Ok(()),
    }
}

async fn wait_depreferenced(settings: &EdgeSettings) {
    if settings.metrics_listen.is_none() {
        return sleep(AGENT_GRACE_PERIOD).await;
    }
    while !status(settings).await.is_ok_and(|status| status.preferred == Some(false)) {
        sleep(AGENT_POLL_INTERVAL).await;
    }
}

async fn wait_idle(settings: &EdgeSettings, mut progress: impl FnMut(f64)) -> Result<(), DrainError> {
    let client = ApiClient::new(&settings.admin, None);
    let mut peak: f64 = 0.0;
    loop {
        let nodes = client.nodes().await?.nodes;
        let local = nodes.iter().find(|node| node.id == settings.node).and_then(|node| node.report.as_ref());
        let rate = local.map_or(0.0, |report| report.load.announces_per_second);
        progress(rate);
        peak = peak.max(rate);
        if rate <= (peak * DRAINED_FRACTION).max(MONITORING_RATE) {
            return Ok(());
        }
        sleep(TRACKER_POLL_INTERVAL).await;
    }
}
