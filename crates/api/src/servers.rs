//! Opens the gRPC port, the REST port and the control socket, and serves them.

use std::io;
use std::os::unix::net::UnixListener;
use std::sync::Arc;
use std::time::Duration;

use howdah_config::Config;
use howdah_node::NodeHandle;
use howdah_operations::commands::ControlService;
use howdah_operations::peer_service::PeerService;
use howdah_operations::tokens::TokenStore;
use howdah_pki::foreign::ServerFilesError;
use howdah_postgres::local::LocalPostgres;
use howdah_rpc::access::{Access, Tokens};
use howdah_rpc::auth_layer::AuthLayer;
use howdah_rpc::control::control_server::ControlServer;
use howdah_rpc::incoming::{CallerStream, Protocol, incoming, local};
use howdah_rpc::peer::peer_server::PeerServer;
use tokio_stream::wrappers::ReceiverStream;
use tonic::service::Routes;

use crate::metrics::Metrics;
use crate::rest::own_certificates::OwnCertificates;
use crate::rest::{self, Rest};

/// Concurrent calls on one connection. A member needs only a few.
const MAX_STREAMS: u32 = 256;
/// This closes the connections of clients that have disappeared. A client that still exists detects a broken connection
/// itself, and sooner.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    #[error("cannot listen on {address}: {source}")]
    Listen { address: String, source: io::Error },
    #[error(transparent)]
    Proxy(#[from] howdah_proxy::OpenError),
    #[error("restapi.certfile: {0}")]
    Certificates(#[from] ServerFilesError),
    #[error("cannot start the reflection service: {0}")]
    Reflection(#[from] tonic_reflection::server::Error),
}

/// Starts the servers. A witness has no `postgres`.
///
/// # Errors
/// If a port or the certificates for REST cannot be used.
pub async fn serve(
    node: &Arc<NodeHandle>,
    metrics: Arc<Metrics>,
    postgres: Option<Arc<LocalPostgres>>,
) -> Result<(), ServeError> {
    let port = Port::open(node.config.raft.bind_addr.to_string()).await?;
    serve_rest(node, metrics, postgres.clone()).await?;
    let (reporter, health) = tonic_health::server::health_reporter();
    reporter.set_serving::<ControlServer<ControlService>>().await;
    let reflection = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(howdah_rpc::DESCRIPTORS)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        .build_v1()?;
    let member = howdah_operations::local::Local { node: node.clone(), postgres };
    let for_operators = Routes::new(ControlServer::new(ControlService::new(member.clone())))
        .add_service(health)
        .add_service(reflection);
    let for_all = for_operators
        .clone()
        .add_service(node.log.service())
        .add_service(PeerServer::new(PeerService { local: member }));
    let tokens: Arc<dyn Tokens> = Arc::new(TokenStore(node.clone()));
    let auth_layer = AuthLayer::new(tokens.clone());
    let input = (port, node.access.clone(), tokens, auth_layer.clone(), for_all);
    node.tasks.spawn("gRPC server", input, |(port, access, tokens, auth_layer, routes)| {
        let connections =
            port.listener().map(|listener| incoming(listener, access, Protocol::Grpc(tokens)));
        serve_grpc(connections, auth_layer, routes)
    });
    if let Some(socket) = control_socket(&node.config).map(Arc::new) {
        let input = (socket, auth_layer, for_operators);
        node.tasks.spawn("control socket", input, |(socket, auth_layer, routes)| {
            let listener = socket.try_clone().and_then(tokio::net::UnixListener::from_std);
            serve_grpc(listener.map(local), auth_layer, routes)
        });
    }
    Ok(())
}

/// A port that stays open if the task that serves it must be started again.
#[derive(Clone)]
struct Port(Arc<std::net::TcpListener>);

impl Port {
    async fn open(address: String) -> Result<Self, ServeError> {
        let bound =
            tokio::net::TcpListener::bind(&address).await.and_then(|listener| listener.into_std());
        bound
            .map(|listener| Self(Arc::new(listener)))
            .map_err(|source| ServeError::Listen { address, source })
    }

    fn listener(&self) -> io::Result<tokio::net::TcpListener> {
        tokio::net::TcpListener::from_std(self.0.try_clone()?)
    }
}

async fn serve_grpc(
    connections: io::Result<ReceiverStream<io::Result<CallerStream>>>,
    auth_layer: AuthLayer,
    routes: Routes,
) {
    let connections = match connections {
        Ok(connections) => connections,
        Err(error) => return tracing::error!("cannot accept gRPC connections: {error}"),
    };
    let server = tonic::transport::Server::builder()
        .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
        .max_concurrent_streams(Some(MAX_STREAMS))
        .layer(auth_layer)
        .add_routes(routes);
    if let Err(error) = server.serve_with_incoming(connections).await {
        tracing::error!("the gRPC server ended: {error}");
    }
}

async fn serve_rest(
    node: &Arc<NodeHandle>,
    metrics: Arc<Metrics>,
    postgres: Option<Arc<LocalPostgres>>,
) -> Result<(), ServeError> {
    let config = &node.config.restapi;
    let named = config.listen_name.as_ref().map(|name| format!("{name}:{}", config.listen.port()));
    let port = Port::open(named.unwrap_or_else(|| config.listen.to_string())).await?;
    let own = config.certificates.clone().map(OwnCertificates::load).transpose()?;
    if let Some(own) = &own {
        node.tasks.spawn("certificates for REST", (own.clone(), node.clone()), |(own, node)| {
            own.keep_loaded(node)
        });
    }
    let access = if config.tls && own.is_none() { node.access.clone() } else { Access::Insecure };
    let router = rest::router(Rest {
        node: node.clone(),
        metrics,
        postgres,
        pages: Arc::default(),
        config: Arc::new(config.clone()),
        insecure: node.config.insecure || matches!(node.access, Access::Insecure),
        log_throttle: Arc::default(),
    });
    let input = (port, access, own, router);
    node.tasks.spawn("REST server", input, |(port, access, own, router)| async move {
        match port.listener() {
            Ok(listener) => rest::serve::serve(listener, access, own, router).await,
            Err(error) => tracing::error!("cannot accept REST connections: {error}"),
        }
    });
    Ok(())
}

/// Creates the control socket, for root and howdah's own user. Other users cannot enter its directory, and the server
/// also checks the user that the kernel reports for each connection.
fn control_socket(config: &Config) -> Option<UnixListener> {
    let path = config.control_socket();
    // An agent that was killed leaves its socket behind. The lock of the store proves that no other agent is running.
    let removed = match std::fs::remove_file(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    };
    let bound = removed.and_then(|()| tokio::net::UnixListener::bind(&path)?.into_std());
    let warn = |error: &io::Error| {
        let path = path.display();
        tracing::warn!(%path, %error, "cannot create the control socket; commands must use TCP");
    };
    bound.inspect_err(warn).ok()
}
