//! The responses: headers, static files, and the stream of updates.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderValue, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use futures::{Stream, StreamExt as _, stream};
use howdah_core::Epoch;
use howdah_core::report::Level;
use howdah_rpc::control::Progress;
use tokio::sync::Semaphore;

use super::{LOGO, forms};

const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      form-action 'self'; base-uri 'none'; frame-ancestors 'none'";
const UPDATE_INTERVAL: Duration = Duration::from_secs(1);
/// Open pages must leave connections for health checks.
const MAX_OPEN_PAGES: usize = 32;

/// Limits the number of streams.
#[derive(Debug)]
pub struct OpenPages(Arc<Semaphore>);

impl Default for OpenPages {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(MAX_OPEN_PAGES)))
    }
}

fn response(code: u16, content_type: &'static str, body: impl Into<Body>) -> Response {
    let headers = [
        (header::CONTENT_TYPE, content_type),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::CACHE_CONTROL, "no-store"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        // With `no-referrer`, a form would not name its origin.
        (header::REFERRER_POLICY, "same-origin"),
    ];
    (StatusCode::from_u16(code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR), headers, body.into())
        .into_response()
}

pub fn html(code: u16, page: String) -> Response {
    response(code, "text/html; charset=utf-8", page)
}

/// The page of a running action.
pub fn action(
    scope: &str,
    title: &str,
    progress: impl Stream<Item = Progress> + Send + 'static,
) -> Response {
    const LOST: &str = "the connection to the member was lost; the action may continue";
    let lost = Progress { text: LOST.to_owned(), finished: true, ..Progress::default() };
    let steps = progress.chain(stream::iter([lost])).scan(false, |has_ended, step| {
        let part = if step.finished {
            forms::ending(step.done, &step.text)
        } else {
            forms::step(&step.text)
        };
        std::future::ready((!std::mem::replace(has_ended, step.finished)).then_some(part))
    });
    let parts = stream::iter([forms::beginning(scope, title)]).chain(steps);
    response(200, "text/html; charset=utf-8", Body::from_stream(parts.map(Ok::<_, !>)))
}

pub fn redirect(to: &'static str) -> Response {
    let mut response = html(303, String::new());
    response.headers_mut().insert(header::LOCATION, HeaderValue::from_static(to));
    response
}

/// The part of the path after `/ui/`, or the response if it is the same for all visitors. `None` for other paths.
pub fn route(uri: &Uri) -> Option<Result<&str, Response>> {
    if uri.path() == "/ui" {
        return Some(Err(redirect("ui/")));
    }
    let name = uri.path().strip_prefix("/ui/")?;
    Some(file(name).map_or(Ok(name), Err))
}

/// The style sheet, the script, or an icon.
pub fn file(name: &str) -> Option<Response> {
    match name {
        "ui.css" => return Some(response(200, "text/css; charset=utf-8", include_str!("ui.css"))),
        "ui.js" => {
            return Some(response(200, "text/javascript; charset=utf-8", include_str!("ui.js")));
        }
        _ => {}
    }
    let level = name.strip_prefix("icon-")?.strip_suffix(".svg")?;
    let color = match Level::ALL.into_iter().find(|known| known.name() == level)? {
        Level::Ok => "#1f9d5b",
        Level::Info => "#3b7ddd",
        Level::Warning => "#d98a00",
        Level::Error => "#e03131",
    };
    let icon = format!(
        r#"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 24 24"><path fill="{color}" fill-rule="evenodd" d="{LOGO}"/></svg>"#
    );
    Some(response(200, "image/svg+xml", icon))
}

/// The epoch in the query; 0 if there is none.
pub fn epoch(uri: &Uri) -> Epoch {
    let value =
        uri.query().unwrap_or_default().split('&').find_map(|field| field.strip_prefix("epoch="));
    Epoch(value.and_then(|number| number.parse().ok()).unwrap_or(0))
}

/// Server-sent events with each changed result of `render`, and an empty one if nothing has changed. The stream ends when
/// `render` returns `None`.
pub fn updates<F>(pages: &OpenPages, render: impl Fn() -> F + Send + 'static) -> Response
where
    F: Future<Output = Option<String>> + Send,
{
    let Ok(permit) = pages.0.clone().try_acquire_owned() else {
        return response(503, "text/plain; charset=utf-8", "too many pages are open; close one");
    };
    let events = stream::unfold((render, None, permit), |(render, last, permit)| async move {
        if last.is_some() {
            tokio::time::sleep(UPDATE_INTERVAL).await;
        }
        let next = render().await?;
        let data = if last.as_ref() == Some(&next) {
            String::new()
        } else {
            next.replace(['\n', '\r'], " ")
        };
        Some((Ok::<_, !>(format!("data: {data}\n\n")), (render, Some(next), permit)))
    });
    let mut response = response(200, "text/event-stream", Body::from_stream(events));
    // Otherwise, nginx would hold the events back.
    response.headers_mut().insert("x-accel-buffering", HeaderValue::from_static("no"));
    response
}
