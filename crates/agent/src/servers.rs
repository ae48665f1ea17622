//! The agent's servers: gRPC, REST, and the control socket.

use std::sync::Arc;
use std::time::Duration;

use howdah_rpc::access::{Access, Tokens};
use howdah_rpc::auth_layer::AuthLayer;
use howdah_rpc::control::control_server::ControlServer;
use howdah_rpc::incoming::{Protocol, incoming, local};
use howdah_rpc::peer::peer_server::PeerServer;
use tokio::net::UnixListener;
use tokio::task::JoinHandle;

use crate::context::Context;
use crate::rest::Rest;
use crate::rest::serve::OwnCertificates;
use crate::services::access_control::TokenStore;
use crate::services::control::ApiState;
use crate::services::peer::PeerService;
use howdah_config::Config;

/// Concurrent calls on one connection. A member needs only a few.
const MAX_STREAMS: u32 = 256;

/// Opens the gRPC port, the REST port and the control socket, and starts a task for each.
pub(crate) async fn start(
    context: &Arc<Context>,
    api: &ApiState,
) -> Result<Vec<JoinHandle<()>>, String> {
    let config = &context.config;
    let grpc = bind(config.raft.bind_addr.to_string()).await?;
    let rest = serve_rest(context, api).await?;
    let peer = PeerService {
        scope: config.scope.clone(),
        me: context.me.clone(),
        peers: context.peers.clone(),
        commands: api.commands.clone(),
    };
    let (reporter, health) = tonic_health::server::health_reporter();
    reporter.set_serving::<ControlServer<ApiState>>().await;
    let reflection = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(howdah_rpc::DESCRIPTORS)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        .build_v1()
        .map_err(|error| format!("cannot start the reflection service: {error}"))?;
    let tokens: Arc<dyn Tokens> = Arc::new(TokenStore { node: context.node.clone() });
    let server = |auth_layer: AuthLayer| {
        tonic::transport::Server::builder()
            // This closes the connections of clients that have disappeared. A client that still
            // exists detects a broken connection itself, and sooner.
            .http2_keepalive_interval(Some(Duration::from_secs(10)))
            .max_concurrent_streams(Some(MAX_STREAMS))
            .layer(auth_layer)
    };
    let auth_layer = AuthLayer::new(tokens.clone());
    let connections = incoming(grpc, context.access.clone(), Protocol::Grpc(tokens.clone()));
    let members = server(auth_layer.clone())
        .add_service(context.node.service())
        .add_service(PeerServer::new(peer))
        .add_service(ControlServer::new(api.clone()))
        .add_service(health.clone())
        .add_service(reflection.clone())
        .serve_with_incoming(connections);
    let mut tasks = vec![tokio::spawn(async move {
        if let Err(error) = members.await {
            tracing::error!("the gRPC server ended: {error}");
        }
    })];
    if let Some(control_socket) = control_socket(config) {
        let operators = server(auth_layer)
            .add_service(ControlServer::new(api.clone()))
            .add_service(health)
            .add_service(reflection)
            .serve_with_incoming(local(control_socket));
        tasks.push(tokio::spawn(async move {
            if let Err(error) = operators.await {
                tracing::error!("the control socket ended: {error}");
            }
        }));
    }
    tasks.push(rest);
    Ok(tasks)
}

async fn bind(address: String) -> Result<tokio::net::TcpListener, String> {
    let bound = tokio::net::TcpListener::bind(&address).await;
    bound.map_err(|error| format!("cannot listen on {address}: {error}"))
}

async fn serve_rest(context: &Context, api: &ApiState) -> Result<JoinHandle<()>, String> {
    let config = Arc::new(context.config.restapi.clone());
    let named = config.listen_name.as_ref().map(|name| format!("{name}:{}", config.listen.port()));
    let listener = bind(named.unwrap_or_else(|| config.listen.to_string())).await?;
    let load = |files| OwnCertificates::load(files, api.configured.clone());
    let own = config.certificates.clone().map(load).transpose();
    let own = own.map_err(|why| format!("restapi.certfile: {why}"))?;
    let access =
        if config.tls && own.is_none() { context.access.clone() } else { Access::Insecure };
    let router = crate::rest::router(Rest {
        api: api.clone(),
        tokens: Arc::new(TokenStore { node: context.node.clone() }),
        config,
        insecure: context.config.insecure || matches!(context.access, Access::Insecure),
        log_throttle: Arc::default(),
    });
    Ok(tokio::spawn(crate::rest::serve::serve(listener, access, own, router)))
}

/// Creates the control socket, for root and howdah's own user. Other users cannot enter its
/// directory, and the server also checks the user that the kernel reports for each connection.
fn control_socket(config: &Config) -> Option<UnixListener> {
    let path = config.control_socket();
    // An agent that was killed leaves its socket behind. The lock of the store proves that no other
    // agent is running.
    if let Err(error) = std::fs::remove_file(&path)
        && error.kind() != std::io::ErrorKind::NotFound
    {
        tracing::warn!(
            path = %path.display(), %error,
            "cannot replace the control socket; commands must use TCP"
        );
        return None;
    }
    match UnixListener::bind(&path) {
        Ok(listener) => Some(listener),
        Err(error) => {
            tracing::warn!(
                path = %path.display(), %error,
                "cannot create the control socket; commands must use TCP"
            );
            None
        }
    }
}
