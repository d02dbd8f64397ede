//! The workers of a node that serve no requests: huge pages, the lag of the control runtime, changed certificates, the
//! removal of expired data about clients, and full scrapes in files.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;

use super::core::{Core, OWNER_TICK};
use super::frontends::Frontends;
use super::huge_pages::advise as advise_huge_pages;
use super::scrape_files::write_scrapes;
use super::secret::Secret;
use crate::access::Access;
use crate::access::shared::ChangeLog;
use crate::frontend::http::{SharedCertificate, Tls};
use crate::partition::Common;
use crate::router::{FullScrapes, Router};
use tidings_common::config::Settings;
use tidings_common::telemetry::event_loop::EventLoop;

/// How often to remove expired data about clients.
const FORGET: Duration = Duration::from_secs(60);

/// The workers end when this is dropped.
pub struct Background {
    stop: watch::Sender<bool>,
    /// The event loop of the control runtime.
    pub control: Arc<EventLoop>,
}

impl Background {
    /// Starts them on the current runtime.
    pub fn start(tls: Option<&Arc<Tls>>) -> Self {
        let stop = watch::Sender::new(false);
        tokio::spawn(advise_huge_pages(stop.subscribe()));

        let control = Arc::new(EventLoop::new("control".into()));
        tokio::spawn(watch_lag(control.clone(), stop.subscribe()));

        if let Some(tls) = tls {
            tokio::spawn(tls.clone().watch(stop.subscribe()));
        }
        Self { stop, control }
    }

    /// Starts the workers that need the frontends: `forget` and, if the settings ask for them, those for full scrapes
    /// in files and for the certificate that all nodes share. Returns that certificate.
    pub fn serve(
        &self,
        settings: &Settings,
        core: &Core,
        frontends: &Frontends,
        secret: &Secret,
        lists: &Arc<ChangeLog>,
    ) -> Arc<SharedCertificate> {
        let (router, common) = (core.router.clone(), core.common.clone());
        tokio::spawn(forget(router, common, frontends.http.access.clone(), self.stop.subscribe()));
        if let Some(dir) = settings.announce.full_scrape_dir.clone() {
            let (scrapes, access) = (FullScrapes::new(core.router.clone()), frontends.http.access.clone());
            tokio::spawn(write_scrapes(dir, scrapes, access, core.common.clock.clone(), self.stop.subscribe()));
        }
        let certificate = Arc::new(SharedCertificate::new(&secret.placement, lists.clone()));
        if let Some(tls) = frontends.http.tls.clone().filter(|_| settings.tls.shared) {
            tokio::spawn(certificate.clone().serve(tls, self.stop.subscribe()));
        }
        certificate
    }

    pub fn stop(&self) {
        self.stop.send_replace(true);
    }
}

async fn watch_lag(event_loop: Arc<EventLoop>, mut stop: watch::Receiver<bool>) {
    tokio::select! {
        () = event_loop.watch(OWNER_TICK) => {}
        _ = stop.wait_for(|stop| *stop) => {}
    }
}

/// The worker `forget`: removes expired data about clients, even if no request comes that would do so.
async fn forget(router: Router, common: Arc<Common>, access: Arc<Access>, mut stop: watch::Receiver<bool>) {
    loop {
        tokio::select! {
            _ = stop.wait_for(|stop| *stop) => return,
            () = sleep(FORGET) => {}
        }
        router.forget_answers();
        common.traces.forget_clients();
        access.stats().forget(common.clock.now());
    }
}
