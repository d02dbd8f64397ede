//! Routing and the OpenAPI document, both derived from the handlers' `#[utoipa::path]` attributes.
//!
//! A test generates `openapi.json`. Building it at run time would cost each node 1.5 MB of memory.

use std::sync::Arc;

use axum::Router;
use axum::handler::Handler;
use axum::http::StatusCode;
use axum::response::Response;
use axum::routing::{MethodFilter, MethodRouter};
use utoipa::openapi::HttpMethod;

use crate::admin::response::uncached;
use crate::admin::state::AdminState;

/// Get this OpenAPI document.
#[utoipa::path(get, path = "/api/v1/openapi.json", responses((status = OK, description = "OpenAPI 3.1")))]
pub(super) async fn get_openapi() -> Response {
    uncached(StatusCode::OK, "application/json", include_bytes!("openapi.json").to_vec())
}

/// Defines `router()` for the given handlers and, in tests, their OpenAPI description `Paths`.
macro_rules! routes {
    ($($module:ident::$handler:ident),* $(,)?) => {
        pub(super) fn router() -> axum::Router<Arc<AdminState>> {
            // `#[utoipa::path]` names its type after the handler.
            pastey::paste! {
                axum::Router::new()$(.merge(openapi::route($module::[<__path_ $handler>], $module::$handler)))*
            }
        }

        #[cfg(test)]
        #[derive(utoipa::OpenApi)]
        #[openapi(paths($($module::$handler),*))]
        struct Paths;
    };
}
pub(super) use routes;

pub(super) fn route<P, H, T>(_: P, handler: H) -> Router<Arc<AdminState>>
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

#[cfg(test)]
mod tests {
    use std::{env, fs};

    use tidings_api::ManagerStatus;
    use utoipa::OpenApi;

    use crate::admin::api::Paths;

    const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/admin/api/openapi.json");

    #[derive(OpenApi)]
    #[openapi(
        info(
            title = "Tidings admin API",
            description = "Status and administration of a Tidings cluster. No response contains a peer's address."
        ),
        components(schemas(ManagerStatus))
    )]
    struct Document;

    #[test]
    fn openapi_document_is_up_to_date() {
        let document = Document::openapi().merge_from(Paths::openapi());
        let text = document.to_pretty_json().unwrap() + "\n";

        if env::var_os("UPDATE_GOLDEN").is_some() {
            fs::write(FILE, &text).unwrap();
        }

        assert!(
            fs::read_to_string(FILE).unwrap() == text,
            "openapi.json is out of date: run `UPDATE_GOLDEN=1 cargo test -p tidings-node openapi`"
        );
    }
}
