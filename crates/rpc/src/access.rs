//! How clients and servers authenticate, and who the caller of a request is.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use howdah_core::MemberName;
pub use howdah_pki::Access;
use howdah_pki::{Identity, Role};
use tonic::Status;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuthMethod {
    Certificate,
    Token,
    /// The name and password in `restapi.authentication`.
    Password,
    /// A local socket: the kernel reports that the caller is root or the user that runs Howdah.
    Socket,
    /// A member carries out what an authenticated operator has scheduled.
    Schedule,
    /// A member carries out what the file in `apply_file` describes.
    File,
}

impl fmt::Display for AuthMethod {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Certificate => "certificate",
            Self::Token => "token",
            Self::Password => "password",
            Self::Socket => "socket",
            Self::Schedule => "schedule",
            Self::File => "file",
        })
    }
}

/// An authenticated member, user or program.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subject {
    pub role: Role,
    /// The name in the certificate, or the name of the token or user.
    pub name: String,
    pub by: AuthMethod,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Principal {
    /// Authentication is off (`insecure: true`), and everything is permitted.
    Unrestricted,
    /// No valid certificate, token or password was presented.
    Anonymous,
    Authenticated(Subject),
}

/// The caller of a request. [`crate::auth_layer::AuthLayer`] adds it to the extensions of every accepted gRPC request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    pub principal: Principal,
    /// `None` for connections through a local socket.
    pub from: Option<SocketAddr>,
}

/// Whether a request on a connection was authorized. A gRPC client that uses TLS without a certificate needs a valid
/// token for this. If it sends none in time, its connection is closed.
#[derive(Clone, Debug, Default)]
pub struct RequestAuthorized(Arc<AtomicBool>);

impl RequestAuthorized {
    pub fn set(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    pub fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// The properties of a connection. tonic adds them as an extension to each of its requests.
#[derive(Clone, Debug)]
pub struct ConnectionInfo {
    pub caller: Caller,
    pub request_authorized: RequestAuthorized,
}

/// The tokens of the cluster.
pub trait Tokens: Send + Sync + 'static {
    /// Whether the cluster has tokens. If not, the gRPC server rejects clients without a certificate during the
    /// TLS handshake.
    fn any(&self) -> bool;

    /// The user or program that a valid token identifies; `None` if the token is invalid.
    fn authenticate(&self, token: &str) -> Option<Subject>;

    /// Whether an administrator has revoked the certificate of this caller.
    fn is_revoked(&self, _: &Caller) -> bool {
        false
    }

    /// Called when a separate proxy is rejected for that reason.
    fn note_revoked_proxy(&self, _: &Caller) {}
}

#[derive(Clone, Copy, Debug)]
pub struct NoTokens;

impl Tokens for NoTokens {
    fn any(&self) -> bool {
        false
    }

    fn authenticate(&self, _: &str) -> Option<Subject> {
        None
    }
}

impl Subject {
    pub fn with_certificate(identity: Identity) -> Self {
        Self { role: identity.role, name: identity.name, by: AuthMethod::Certificate }
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} ({})", self.role, self.name, self.by)
    }
}

impl Caller {
    /// A member that acts without a client.
    pub fn member(name: &MemberName, by: AuthMethod) -> Self {
        let subject = Subject { role: Role::Member, name: name.0.clone(), by };
        Self { principal: Principal::Authenticated(subject), from: None }
    }

    /// The caller in the request's extensions; anonymous if the request has not passed
    /// [`crate::auth_layer::AuthLayer`].
    pub fn from_request<T>(request: &tonic::Request<T>) -> Self {
        let anonymous = Self { principal: Principal::Anonymous, from: None };
        request.extensions().get::<Self>().cloned().unwrap_or(anonymous)
    }

    /// The name in its certificate, if that has the role viewer.
    pub fn certified_viewer(&self) -> Option<&str> {
        match &self.principal {
            Principal::Authenticated(Subject {
                role: Role::Viewer,
                name,
                by: AuthMethod::Certificate,
            }) => Some(name),
            _ => None,
        }
    }

    /// Whether the caller has all permissions of `role`.
    pub fn has_role(&self, role: Role) -> bool {
        match &self.principal {
            Principal::Unrestricted => true,
            Principal::Anonymous => false,
            Principal::Authenticated(subject) => subject.role >= role,
        }
    }

    /// Checks that the caller is the member `member`, so that no other member can act in its name.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` for every other caller, unless authentication is off.
    pub fn require_member(&self, member: &MemberName) -> Result<(), Status> {
        let is_member = match &self.principal {
            Principal::Unrestricted => true,
            Principal::Anonymous => false,
            Principal::Authenticated(subject) => {
                subject.role == Role::Member && subject.name == member.0
            }
        };
        if is_member {
            return Ok(());
        }
        let name = self.name();
        Err(Status::permission_denied(format!("{name} cannot act as member {member}")))
    }

    /// The caller for messages and the audit log.
    pub fn name(&self) -> String {
        match &self.principal {
            Principal::Unrestricted => "unauthenticated (insecure: true)".to_owned(),
            Principal::Anonymous => "an unauthenticated client".to_owned(),
            Principal::Authenticated(subject) => subject.to_string(),
        }
    }

    /// The caller's address for messages and the audit log.
    pub fn address(&self) -> String {
        self.from.map_or_else(|| "the member's machine".to_owned(), |from| from.to_string())
    }

    /// Name and address.
    pub fn description(&self) -> String {
        format!("{} from {}", self.name(), self.address())
    }
}
