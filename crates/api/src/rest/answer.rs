//! A response: a status code, and JSON or text.

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde_json::{Value, json};

#[derive(Clone, Debug, PartialEq)]
pub struct Answer {
    pub code: u16,
    pub content_type: &'static str,
    pub body: String,
    /// The permitted methods, for a response with code 405.
    pub allow: Option<&'static str>,
    /// Whether to ask the client for a name and a password (`WWW-Authenticate`).
    pub authenticate: bool,
}

impl Answer {
    pub fn json(code: u16, body: Value) -> Self {
        Self::text(code, "application/json", body.to_string())
    }

    pub fn text(code: u16, content_type: &'static str, body: String) -> Self {
        Self { code, content_type, body, allow: None, authenticate: false }
    }

    /// A message as plain text, as in Patroni. Scripts compare Patroni's messages, so they must not
    /// change.
    pub fn message(code: u16, body: impl Into<String>) -> Self {
        Self::text(code, "text/plain; charset=utf-8", body.into())
    }

    /// `remedy` describes how to correct the error.
    pub fn error(code: u16, error: &str, remedy: &str) -> Self {
        Self::json(code, json!({ "error": error, "remedy": remedy }))
    }

    /// The response of `/ready`. Clients without credentials see the reason, so it must not contain names or addresses.
    pub fn readiness(why_not: Option<String>) -> Self {
        let body = json!({ "ready": why_not.is_none(), "not_ready_because": why_not });
        Self::json(if why_not.is_none() { 200 } else { 503 }, body)
    }

    pub fn metrics(page: String) -> Self {
        Self::text(200, "text/plain; version=0.0.4", page)
    }

    /// An invalid request.
    pub fn bad(error: &str, remedy: &str) -> Self {
        Self::error(400, error, remedy)
    }

    /// An invalid field of the body.
    pub fn field(field: &str, error: &str, remedy: &str) -> Self {
        Self::json(422, json!({ "error": error, "field": field, "remedy": remedy }))
    }

    pub fn no_such_path(path: &str) -> Self {
        let error = format!("no such path: /{path}");
        Self::error(
            404,
            &error,
            "use GET /patroni, /cluster, /health or /metrics; see docs/rest.md",
        )
    }

    pub fn not_allowed(allow: &'static str) -> Self {
        let error =
            Self::error(405, "this path does not support this method", &format!("use {allow}"));
        Self { allow: Some(allow), ..error }
    }

    /// Keeps only the fields that clients without credentials may see.
    pub fn briefly(self) -> Self {
        const PUBLIC_FIELDS: [&str; 8] = [
            "state",
            "role",
            "writable",
            "ready",
            "not_ready_because",
            "patroni",
            "error",
            "remedy",
        ];
        match serde_json::from_str(&self.body) {
            Ok(Value::Object(mut fields)) => {
                fields.retain(|name, _| PUBLIC_FIELDS.contains(&name.as_str()));
                Self { body: Value::Object(fields).to_string(), ..self }
            }
            _ => self,
        }
    }

    pub fn too_large(limit: usize) -> Self {
        Self::error(413, &format!("the body is larger than {limit} bytes"), "send a smaller body")
    }
}

impl IntoResponse for Answer {
    fn into_response(self) -> Response {
        let code = StatusCode::from_u16(self.code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let mut response =
            (code, [(header::CONTENT_TYPE, self.content_type)], self.body).into_response();
        if let Some(allow) = self.allow {
            response.headers_mut().insert(header::ALLOW, HeaderValue::from_static(allow));
        }
        if self.authenticate {
            let scheme = HeaderValue::from_static("Basic realm=\"howdah\"");
            response.headers_mut().insert(header::WWW_AUTHENTICATE, scheme);
        }
        response
    }
}
