//! Registers handlers by their `#[utoipa::path]`. A test makes `openapi.json` from the same annotations: made at run time, it would
//! cost each node 1.5 MB of memory.

use std::sync::Arc;

use axum::Router;
use axum::handler::Handler;
use axum::routing::{MethodFilter, MethodRouter};
use utoipa::openapi::HttpMethod;

use super::endpoints::Endpoints;

/// Defines `routes()` with all these handlers, and for tests `Described`, the part of the document that describes them.
macro_rules! routes {
    ($($handler:ident),* $(,)?) => {
        pub(super) fn routes() -> axum::Router<Arc<Endpoints>> {
            // `#[utoipa::path]` names its type after the handler.
            pastey::paste! { axum::Router::new()$(.merge(openapi::route([<__path_ $handler>], $handler)))* }
        }

        #[cfg(test)]
        #[derive(utoipa::OpenApi)]
        #[openapi(paths($($handler),*))]
        pub(super) struct Described;
    };
}
pub(super) use routes;

pub(super) fn route<P, H, T>(_: P, handler: H) -> Router<Arc<Endpoints>>
where
    P: utoipa::Path,
    H: Handler<T, Arc<Endpoints>>,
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

    use utoipa::OpenApi;

    use crate::ops::{api_routes, list_routes};
    use crate::partition::ManagerStatus;

    const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/ops/openapi.json");

    #[derive(OpenApi)]
    #[openapi(
        info(
            title = "Tidings operations",
            description = "What a node of a Tidings cluster reports of itself and of its cluster. \
                No answer has the address of a peer."
        ),
        components(schemas(ManagerStatus))
    )]
    struct Document;

    #[test]
    fn the_document_is_what_the_annotations_say() {
        let parts = [api_routes::Described::openapi(), list_routes::Described::openapi()];
        let mut document = parts.into_iter().fold(Document::openapi(), utoipa::openapi::OpenApi::merge_from);
        for path in document.paths.paths.values_mut() {
            // Empty lists otherwise.
            [&mut path.get, &mut path.post].into_iter().flatten().for_each(|operation| operation.tags = None);
        }
        let text = document.to_pretty_json().unwrap() + "\n";

        if env::var_os("UPDATE_OPENAPI").is_some() {
            fs::write(FILE, &text).unwrap();
        }

        assert!(
            fs::read_to_string(FILE).unwrap() == text,
            "src/ops/openapi.json is out of date: run `UPDATE_OPENAPI=1 cargo test --lib openapi` and commit it"
        );
    }
}
