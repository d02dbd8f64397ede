//! The routes of a site adapter below `/announce/` (UNIT3D).

use std::net::IpAddr;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use futures_util::future::BoxFuture;
use hyper::{Request, StatusCode};
use tidings_tracker::gate::SiteApi;
use tokio::time::timeout;

use crate::{Private, SiteDenial, SiteRequest};

const MAX_BODY_BYTES: usize = 16 << 10;
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// Splits `/announce/KEY/PATH`.
pub(crate) fn split(path: &str) -> Option<(&str, &str)> {
    path.strip_prefix("/announce/")?.split_once('/').filter(|(key, rest)| !key.is_empty() && !rest.is_empty())
}

impl SiteApi for Private {
    fn is_authentic(&self, client: Option<IpAddr>, path: &str) -> bool {
        split(path).is_some_and(|(key, _)| self.authenticate_site(key.as_bytes(), client).is_ok())
    }

    fn handle(&self, client: Option<IpAddr>, request: Request<Body>) -> BoxFuture<'_, (StatusCode, String)> {
        Box::pin(handle(self, client, request))
    }
}

/// Handles a request whose path [`split`] accepts. Returns the status and the body.
async fn handle(private: &Private, client: Option<IpAddr>, request: Request<Body>) -> (StatusCode, String) {
    let (parts, body) = request.into_parts();
    let (key, path) = split(parts.uri.path()).unwrap_or_default();
    if (key, path) == ("health", "ping") {
        return (StatusCode::OK, "PONG".into());
    }
    let site = match private.authenticate_site(key.as_bytes(), client) {
        Ok(site) => site,
        Err(denial) => {
            let status = match denial {
                SiteDenial::Network => StatusCode::FORBIDDEN,
                SiteDenial::Key => StatusCode::NOT_FOUND,
                SiteDenial::Excluded => StatusCode::SERVICE_UNAVAILABLE,
            };
            return (status, format!(r#"{{"error":"{denial}"}}"#));
        }
    };
    let Ok(Ok(body)) = timeout(BODY_TIMEOUT, to_bytes(body, MAX_BODY_BYTES)).await else {
        return (StatusCode::BAD_REQUEST, r#"{"error":"the body is incomplete or too large"}"#.into());
    };
    (site.api)(SiteRequest { method: parts.method.clone(), path: path.trim_end_matches('/').into(), body }).await
}
