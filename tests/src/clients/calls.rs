//! Lists and calls the methods of Howdah's gRPC services.

use std::time::Duration;

use anyhow::{Result, ensure};
use howdah_pki::Role;
use howdah_rpc::permissions::required_role;
use prost::Message;
use prost_types::FileDescriptorSet;
use tonic::Code;
use tonic::transport::Channel;

use crate::test_env::PATIENCE;

/// A call that was accepted need not end.
const ACCEPTED_LIMIT: Duration = Duration::from_secs(2);

/// The paths of all methods, and whether their response is a stream.
pub fn calls() -> Result<Vec<(String, bool)>> {
    let described = FileDescriptorSet::decode(howdah_rpc::DESCRIPTORS)?;
    let mut calls = Vec::new();
    for file in &described.file {
        for service in &file.service {
            for method in &service.method {
                let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                calls.push((path, method.server_streaming()));
            }
        }
    }
    ensure!(calls.len() > 20, "not all methods were found: {calls:?}");
    Ok(calls)
}

/// Checks that exactly those methods are refused that need a higher role. Returns how many were accepted. The requests
/// are empty, but they take effect: for example, one of them starts a switchover.
pub async fn check_permissions(
    channel: &Channel,
    token: Option<&str>,
    role: Role,
) -> Result<usize> {
    let mut accepted = 0;
    for (path, streams) in calls()? {
        let is_permitted = role >= required_role(&path);
        let limit = if is_permitted { ACCEPTED_LIMIT } else { PATIENCE };
        let error = tokio::time::timeout(limit, call_error(channel, token, &path, streams)).await;
        let error = error.ok().flatten();
        let is_refused = error.as_ref().is_some_and(|status| {
            status.code() == Code::PermissionDenied
                && status.message().contains("requires the role")
        });
        ensure!(is_refused != is_permitted, "{role} calls {path}: {error:?}");
        accepted += usize::from(is_permitted);
    }
    Ok(accepted)
}

/// Sends an empty request. Returns its error, or `None` if the member accepted the request or did not respond
/// in time.
pub async fn call_error(
    channel: &Channel,
    token: Option<&str>,
    path: &str,
    streams: bool,
) -> Option<tonic::Status> {
    let path = path.parse().expect("the path is valid");
    let mut client = tonic::client::Grpc::new(channel.clone());
    let call = async {
        client.ready().await.map_err(|why| tonic::Status::unavailable(why.to_string()))?;
        let codec = tonic_prost::ProstCodec::<(), ()>::default();
        let mut request = tonic::Request::new(());
        if let Some(token) = token {
            let value = format!("Bearer {token}").parse().expect("the token is valid in a header");
            request.metadata_mut().insert("authorization", value);
        }
        if streams {
            client.server_streaming(request, path, codec).await.map(drop)
        } else {
            client.unary(request, path, codec).await.map(drop)
        }
    };
    tokio::time::timeout(PATIENCE, call).await.ok()?.err()
}
