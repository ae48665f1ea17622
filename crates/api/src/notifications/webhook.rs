//! One attempt to deliver a notification. Errors never contain the path of the URL, which can be a secret.

use std::time::Duration;

use axum::http::{Request, StatusCode, header};
use howdah_config::Webhook;

use crate::http_client::{HttpError, Server};

const TIME_LIMIT: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
pub(super) enum DeliveryError {
    #[error(transparent)]
    Http(#[from] HttpError),
    #[error("it answers {0}")]
    Status(StatusCode),
}

impl DeliveryError {
    /// Whether the receiver rejects this notification, so that it must not hold up the next ones.
    pub fn is_permanent(&self) -> bool {
        let is_temporary =
            |code: StatusCode| code.is_server_error() || [408, 429].contains(&code.as_u16());
        matches!(self, Self::Status(code) if !is_temporary(*code))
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
    let (status, _) = server.send(request, body.to_owned()).await?;
    if status.is_success() { Ok(()) } else { Err(DeliveryError::Status(status)) }
}
