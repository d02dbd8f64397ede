//! Routing and the OpenAPI document, both derived from the handlers' `#[utoipa::path]` attributes.
//!
//! A test in `tidings-private`, which sees all handlers, generates `openapi.json`, and gives each error response a
//! [`Problem`](tidings_api::Problem) as its body. Building the document at run time would cost each node 1.5 MB of memory.

use std::sync::Arc;

use axum::Router;
use axum::handler::Handler;
use axum::http::StatusCode;
use axum::response::Response;
use axum::routing::{MethodFilter, MethodRouter};
use utoipa::openapi::HttpMethod;

use crate::response::uncached;
use crate::state::AdminState;

/// Get this OpenAPI document.
#[utoipa::path(get, path = "/api/v1/openapi.json", responses((status = OK, description = "OpenAPI 3.1")))]
pub(super) async fn get_openapi() -> Response {
    uncached(StatusCode::OK, "application/json", include_bytes!("openapi.json").to_vec())
}

/// Defines `router()` for the given handlers and their OpenAPI description `Paths`.
#[macro_export]
macro_rules! routes {
    ($($module:ident::$handler:ident),* $(,)?) => {
        pub(super) fn router() -> axum::Router<Arc<AdminState>> {
            // `#[utoipa::path]` names its type after the handler.
            pastey::paste! {
                axum::Router::new()$(.merge($crate::api::openapi::route($module::[<__path_ $handler>], $module::$handler)))*
            }
        }

        /// The OpenAPI description of the routes.
        #[derive(utoipa::OpenApi)]
        #[openapi(paths($($module::$handler),*))]
        pub struct Paths;
    };
}

/// Routes the path and the methods that `P` describes to `handler`.
pub fn route<P, H, T>(_: P, handler: H) -> Router<Arc<AdminState>>
where
    P: utoipa::Path,
    H: Handler<T, Arc<AdminState>>,
    T: 'static,
{
    let methods =
        P::methods().iter().fold(MethodRouter::new(), |router, method| router.on(filter(method), handler.clone()));
    Router::new().route(&P::path(), methods)
}

fn filter(method: &HttpMethod) -> MethodFilter {
    match method {
        HttpMethod::Get => MethodFilter::GET,
        HttpMethod::Post => MethodFilter::POST,
        HttpMethod::Put => MethodFilter::PUT,
        HttpMethod::Delete => MethodFilter::DELETE,
        HttpMethod::Options => MethodFilter::OPTIONS,
        HttpMethod::Head => MethodFilter::HEAD,
        HttpMethod::Patch => MethodFilter::PATCH,
        HttpMethod::Trace => MethodFilter::TRACE,
    }
}
