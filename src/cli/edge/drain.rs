//! Sends the clients of a site to other sites, and lets them come back.

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, anyhow};
use tokio::time::{sleep, timeout};

use super::run::Steered;
use crate::failure::Failure;
use crate::output::print;
use tidings_edge::EdgeSettings;
use tidings_node::ops::{ApiClient, ClientError};

/// A site is empty when its announces are down to this share of their peak, or to the rate of its own checks.
const LEFT: f64 = 0.01;
const CHECKS_PER_SECOND: f64 = 5.0;
/// How often the tracker is asked. Its rates are those of the last five seconds.
const EVERY: Duration = Duration::from_secs(1);
/// How often the agent is asked, and how long to wait instead if it cannot be.
const LOOK: Duration = Duration::from_millis(100);
const AGENT: Duration = Duration::from_secs(3);

pub(super) fn drain(settings: &EdgeSettings, wait: Duration) -> Result<(), Failure> {
    let file = &settings.drain_file;
    fs::write(file, "").with_context(|| format!("cannot write {}", file.display()))?;
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().context("cannot start a runtime")?;
    let agent = settings.metrics().map_err(|error| Failure::Settings(anyhow!(error)))?;
    if runtime.block_on(async { timeout(wait, until_avoided(agent)).await }).is_err() {
        let text = "this site is not avoided yet: `tidings edge run` does not answer, or BIRD does not do what it asks";
        return Err(Failure::Run(anyhow!(text)));
    }
    let left = runtime.block_on(async { timeout(wait, until_empty(settings)).await });
    match left {
        Ok(done) => done.map_err(|error| {
            Failure::Run(anyhow!(
                "this site is avoided, but its tracker does not say whether clients have gone: {error}"
            ))
        })?,
        Err(_) => {
            let text = "this site is avoided, but clients still come: do all sites announce the address, and does tidings edge run?";
            return Err(Failure::Run(anyhow!(text)));
        }
    }
    print("This site is empty. `tidings edge resume` lets clients come again.\n")?;
    Ok(())
}

/// Waits until the agent has turned the preferred routes off.
async fn until_avoided(agent: Option<SocketAddr>) {
    let Some(agent) = agent else { return sleep(AGENT).await };
    let client = ApiClient::new(&agent.to_string(), None);
    while !client.get::<Steered>("/state").await.is_ok_and(|state| state.avoided) {
        sleep(LOOK).await;
    }
}

async fn until_empty(settings: &EdgeSettings) -> Result<(), ClientError> {
    let client = ApiClient::new(&settings.ops, None);
    let mut most: f64 = 0.0;
    loop {
        let report = client.nodes().await?;
        let own = report.nodes.iter().find(|node| node.id == settings.node).and_then(|node| node.report.as_ref());
        let rate = own.map_or(0.0, |report| report.load.announces_per_second);
        most = most.max(rate);
        if rate <= (most * LEFT).max(CHECKS_PER_SECOND) {
            return Ok(());
        }
        sleep(EVERY).await;
    }
}

pub(super) fn resume(settings: &EdgeSettings) -> Result<(), Failure> {
    let file = &settings.drain_file;
    match fs::remove_file(file) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(anyhow!("cannot remove {}: {error}", file.display()).into())
        }
        _ => print("Clients may come to this site again, once its tracker works.\n").map(|_| ()),
    }
}
