//! One attempt to deliver a notification. Errors never contain the path of the URL, which can be a secret.

use std::time::Duration;

use axum::http::{Request, StatusCode, header};
use howdah_config::Webhook;
use howdah_core::WallTime;
use howdah_http::{HttpError, Server};
use howdah_node::clock;

const TIME_LIMIT: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
pub(super) enum DeliveryError {
    #[error(transparent)]
    Http(#[from] HttpError),
    /// With the time in the header `Retry-After`.
    #[error("it answers {0}")]
    Status(StatusCode, Duration),
}

impl DeliveryError {
    /// Whether the receiver rejects this notification, so that it must not hold up the next ones.
    pub fn is_permanent(&self) -> bool {
        let is_temporary =
            |code: StatusCode| code.is_server_error() || [408, 429].contains(&code.as_u16());
        matches!(self, Self::Status(code, _) if !is_temporary(*code))
    }

    /// How long the receiver wants no request.
    pub fn retry_after(&self) -> Duration {
        match self {
            Self::Status(_, pause) => *pause,
            Self::Http(_) => Duration::ZERO,
        }
    }
}

pub(super) async fn post(webhook: &Webhook, body: &str) -> Result<(), DeliveryError> {
    let server = Server {
        address: &webhook.server,
        is_encrypted: webhook.is_encrypted,
        ca: webhook.ca.as_deref(),
        time_limit: TIME_LIMIT,
        max_body_bytes: None,
    };
    let mut request =
        Request::post(webhook.path.reveal()).header(header::CONTENT_TYPE, "application/json");
    if let Some(authorization) = &webhook.authorization {
        request = request.header(header::AUTHORIZATION, authorization.reveal());
    }
    let (head, _) = server.send(request, body.to_owned()).await?;
    let header = head.headers.get(header::RETRY_AFTER).and_then(|value| value.to_str().ok());
    let pause = header.and_then(|text| retry_after(text, clock::wall())).unwrap_or_default();
    if head.status.is_success() { Ok(()) } else { Err(DeliveryError::Status(head.status, pause)) }
}

/// The header contains seconds, or a date.
fn retry_after(text: &str, now: WallTime) -> Option<Duration> {
    if let Ok(seconds) = text.trim().parse() {
        return Duration::try_from_secs_f64(seconds).ok();
    }
    let at = jiff::fmt::rfc2822::DateTimeParser::new().parse_timestamp(text).ok()?;
    Some(WallTime(at.as_millisecond().try_into().ok()?).since(now))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_a_number_or_a_date() {
        let texts = ["30", "1.5", "Thu, 01 Jan 1970 00:01:00 GMT", "-1", "NaN", "soon"];
        let expected = [Some(30_000), Some(1500), Some(59_000), None, None, None];
        assert_eq!(
            texts.map(|text| retry_after(text, WallTime(1000)).map(|pause| pause.as_millis())),
            expected
        );
    }
}
