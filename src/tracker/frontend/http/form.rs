//! The parameters in the body of a POST.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use hyper::header::CONTENT_TYPE;
use hyper::{Method, Request, Uri};
use tokio::time::timeout;

use super::body::RequestBody;
use super::connections::Connection;

/// Enough for a scrape of 100 torrents.
const MAX_BYTES: usize = 8 << 10;
const TIMEOUT: Duration = Duration::from_secs(10);
const MEDIA_TYPE: &[u8] = b"application/x-www-form-urlencoded";

/// Whether a request posts a form.
pub(super) fn is_posted(request: &Request<impl RequestBody>) -> bool {
    let media_type = || request.headers().get(CONTENT_TYPE)?.as_bytes().get(..MEDIA_TYPE.len());
    request.method() == Method::POST && media_type().is_some_and(|found| found.eq_ignore_ascii_case(MEDIA_TYPE))
}

/// A form is too large, too slow, or invalid in a URL.
pub(super) struct UnreadableForm;

/// Appends the form of a request to its query.
pub(super) async fn move_to_query(
    request: &mut Request<impl RequestBody>,
    connection: &Arc<Connection>,
) -> Result<(), UnreadableForm> {
    let Ok(Some(form)) = timeout(TIMEOUT, read(request.body_mut(), connection)).await else {
        return Err(UnreadableForm);
    };
    *request.uri_mut() = with_form(request.uri(), &form).ok_or(UnreadableForm)?;
    Ok(())
}

async fn read(body: &mut impl RequestBody, connection: &Arc<Connection>) -> Option<Vec<u8>> {
    let mut form = Vec::new();
    let mut memory = connection.charge(0);
    while let Some(frame) = poll_fn(|cx| Pin::new(&mut *body).poll_frame(cx)).await {
        let Ok(data) = frame.ok()?.into_data() else { continue };
        if form.len() + data.len() > MAX_BYTES {
            return None;
        }
        form.extend_from_slice(&data);
        memory.set(form.capacity());
    }
    Some(form)
}

fn with_form(uri: &Uri, form: &[u8]) -> Option<Uri> {
    let separator = if uri.query().is_some() { b"&" } else { b"?" };
    let target = [uri.path_and_query()?.as_str().as_bytes(), separator, form].concat();
    let mut parts = uri.clone().into_parts();
    parts.path_and_query = Some(target.as_slice().try_into().ok()?);
    Uri::from_parts(parts).ok()
}
