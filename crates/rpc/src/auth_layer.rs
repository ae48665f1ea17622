//! Determines the caller of each request, and rejects the request if the caller's role is not sufficient.
//!
//! The connection or a token in the headers identifies the caller, so a request is rejected before its message is read.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{HeaderMap, Request, Response, header};
use tower::{Layer, Service};

use crate::access::{Caller, ConnectionInfo, Principal, Tokens};
use crate::log_throttle::LogThrottle;
use crate::permissions::required_role;

/// Adds authentication and authorization to a server's services.
#[derive(Clone)]
pub struct AuthLayer(Arc<Authorizer>);

struct Authorizer {
    tokens: Arc<dyn Tokens>,
    log: LogThrottle,
}

/// Passes authorized requests to the inner service, and rejects all others.
#[derive(Clone)]
pub struct AuthService<S> {
    inner: S,
    authorizer: Arc<Authorizer>,
}

impl AuthLayer {
    pub fn new(tokens: Arc<dyn Tokens>) -> Self {
        Self(Arc::new(Authorizer { tokens, log: LogThrottle::default() }))
    }
}

impl<S> Layer<S> for AuthLayer {
    type Service = AuthService<S>;

    fn layer(&self, inner: S) -> AuthService<S> {
        AuthService { inner, authorizer: self.0.clone() }
    }
}

/// The token in the header `Authorization: Bearer TOKEN`.
pub fn bearer(headers: &HeaderMap) -> Option<&str> {
    let value = headers.get(header::AUTHORIZATION)?.to_str().ok()?;
    let (scheme, token) = value.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

impl Authorizer {
    /// Authenticates the caller by its token, unless its connection identifies it or authentication is off.
    fn authenticate(&self, caller: Caller, headers: &HeaderMap) -> Result<Caller, Status> {
        if self.tokens.is_revoked(&caller) {
            return Err(Status::unauthenticated(
                "this certificate was revoked; use one with another name",
            ));
        } else if caller.principal != Principal::Anonymous {
            return Ok(caller);
        }
        let Some(token) = bearer(headers) else {
            let text = "authentication required; use a certificate (--keys DIR) or a token (--token-file FILE)";
            return Err(Status::unauthenticated(text));
        };
        match self.tokens.authenticate(token) {
            Some(subject) => {
                Ok(Caller { principal: Principal::Authenticated(subject), from: caller.from })
            }
            None => Err(Status::unauthenticated(
                "invalid token: it was revoked, has expired, or belongs to another cluster",
            )),
        }
    }

    /// Returns the authenticated caller if its role is sufficient for the method `path`.
    fn authorize(
        &self,
        caller: Option<Caller>,
        path: &str,
        headers: &HeaderMap,
    ) -> Result<Caller, Status> {
        // `None` is a programming error: this server's connections were not accepted by [`crate::incoming`].
        let caller = caller.ok_or_else(|| Status::unauthenticated("the caller is unknown"))?;
        let address = caller.address();
        if path.ends_with("/Routes") && self.tokens.is_revoked(&caller) {
            self.tokens.note_revoked_proxy(&caller);
        }
        let caller = self.authenticate(caller, headers).inspect_err(|status| {
            self.log.warn(&format!("request from {address} rejected: {}", status.message()));
        })?;
        let required = required_role(path);
        if caller.has_role(required) {
            return Ok(caller);
        }
        let method = path.rsplit('/').next().unwrap_or_default();
        let text = format!(
            "{} is not permitted to call {method}; it requires the role {required}",
            caller.description()
        );
        self.log.warn(&text);
        Err(Status::permission_denied(text))
    }
}

impl<S, B> Service<Request<B>> for AuthService<S>
where
    S: Service<Request<B>, Response = Response<Body>, Error = Infallible>,
    S::Future: Send + 'static,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<B>) -> Self::Future {
        let connection = request.extensions_mut().remove::<ConnectionInfo>();
        let (caller, request_authorized) =
            connection.map(|connection| (connection.caller, connection.request_authorized)).unzip();
        match self.authorizer.authorize(caller, request.uri().path(), request.headers()) {
            Ok(caller) => {
                request_authorized.unwrap_or_default().set();
                request.extensions_mut().insert(caller);
                Box::pin(self.inner.call(request))
            }
            Err(status) => Box::pin(std::future::ready(Ok(status.into_http()))),
        }
    }
}

#[cfg(test)]
mod tests {
    use howdah_pki::{Identity, Role};
    use tonic::Code;

    use super::*;
    use crate::access::{AuthMethod, Subject};

    /// Accepts only the token `good`.
    struct OneToken;

    impl Tokens for OneToken {
        fn any(&self) -> bool {
            true
        }

        fn authenticate(&self, token: &str) -> Option<Subject> {
            let subject =
                Subject { role: Role::Operator, name: "robot".into(), by: AuthMethod::Token };
            (token == "good").then_some(subject)
        }
    }

    const SWITCHOVER: &str = "/howdah.control.v1.Control/Switchover";
    const VOTE: &str = "/howdah.raft.v1.Raft/Vote";

    fn authorize(
        principal: Option<Principal>,
        path: &str,
        authorization: Option<&str>,
    ) -> Result<Caller, Code> {
        let authorizer = Authorizer { tokens: Arc::new(OneToken), log: LogThrottle::default() };
        let mut headers = HeaderMap::new();
        if let Some(value) = authorization {
            headers.insert(header::AUTHORIZATION, value.parse().unwrap());
        }
        let caller = principal.map(|principal| Caller { principal, from: None });
        authorizer.authorize(caller, path, &headers).map_err(|status| status.code())
    }

    #[test]
    fn calls_require_the_role_in_the_table() {
        let may = |role, path| {
            let identity = Identity::new("demo", role, "x").unwrap();
            let principal = Principal::Authenticated(Subject::with_certificate(identity));
            authorize(Some(principal), path, None).is_ok()
        };
        assert!(!may(Role::Viewer, SWITCHOVER) && may(Role::Operator, SWITCHOVER));
        assert!(!may(Role::Admin, VOTE) && may(Role::Member, VOTE));
        assert!(may(Role::Viewer, "/howdah.control.v1.Control/Status"));
        assert!(authorize(Some(Principal::Unrestricted), SWITCHOVER, None).is_ok());
        assert_eq!(authorize(None, SWITCHOVER, Some("Bearer good")), Err(Code::Unauthenticated));
    }

    #[test]
    fn a_token_is_accepted_from_clients_without_a_certificate() {
        let anonymous = || Some(Principal::Anonymous);
        let by_token = authorize(anonymous(), SWITCHOVER, Some("Bearer good")).unwrap();
        assert_eq!(by_token.name(), "operator robot (token)");
        assert!(authorize(anonymous(), SWITCHOVER, Some("bearer  good")).is_ok());
        assert_eq!(authorize(anonymous(), VOTE, Some("Bearer good")), Err(Code::PermissionDenied));
        for wrong in ["Bearer bad", "Bearer ", "Bearer", "good", "Basic good", ""] {
            let rejected = authorize(anonymous(), SWITCHOVER, Some(wrong));
            assert_eq!(rejected, Err(Code::Unauthenticated), "{wrong:?}");
        }
        assert_eq!(authorize(anonymous(), SWITCHOVER, None), Err(Code::Unauthenticated));
        // With a certificate, the token is ignored.
        let viewer = Identity::new("demo", Role::Viewer, "x").unwrap();
        let viewer = Principal::Authenticated(Subject::with_certificate(viewer));
        let with_both = authorize(Some(viewer), SWITCHOVER, Some("Bearer good"));
        assert_eq!(with_both, Err(Code::PermissionDenied));
    }
}
