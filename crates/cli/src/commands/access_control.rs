//! `howdah token`, `howdah audit`, `howdah rotate-passwords`.

use howdah_rpc::control::{
    AuditRequest, CreateTokenRequest, ListTokensRequest, RevokeTokenRequest, RevokeViewerRequest,
    RotateSecretsRequest,
};

use super::act::follow;
use crate::args::{Global, TokenCreateArgs, days};
use crate::client;
use crate::failure::{DONE, Failure};
use crate::output::{self, access_control};

/// Prints only the token, so that the output can be redirected to a file.
pub(super) async fn create(global: &Global, args: &TokenCreateArgs) -> Result<u8, Failure> {
    let mut reached = client::reach(&client::endpoints(global)?).await?;
    let lifetime_s = args.days.map_or(0, |count| days(count).as_secs());
    let role = args.role.as_str().to_owned();
    let request = CreateTokenRequest { name: args.name.clone(), role, lifetime_s };
    let created = reached.client.create_token(request).await?.into_inner();
    let view = access_control::CreatedTokenView::new(&args.name, args.role.as_str(), &created);
    output::print(&output::render(global.output, &view, || format!("{}\n", created.token))?)?;
    Ok(DONE)
}

pub(super) async fn list(global: &Global) -> Result<u8, Failure> {
    let mut reached = client::reach(&client::endpoints(global)?).await?;
    let tokens = reached.client.list_tokens(ListTokensRequest {}).await?.into_inner().tokens;
    let views: Vec<_> = tokens.iter().map(access_control::TokenView::from).collect();
    output::print(&output::render(global.output, &views, || access_control::tokens(&views))?)?;
    Ok(DONE)
}

pub(super) async fn revoke(
    global: &Global,
    name: &str,
    is_certificate: bool,
) -> Result<u8, Failure> {
    let mut reached = client::reach(&client::endpoints(global)?).await?;
    let what = if is_certificate {
        reached.client.revoke_viewer(RevokeViewerRequest { name: name.to_owned() }).await?;
        "each certificate of viewer"
    } else {
        reached.client.revoke_token(RevokeTokenRequest { name: name.to_owned() }).await?;
        "token"
    };
    let view = access_control::RevokedView { revoked: name.to_owned() };
    let line = || format!("{what} {name} is revoked\n");
    output::print(&output::render(global.output, &view, line)?)?;
    Ok(DONE)
}

pub(super) async fn audit(global: &Global) -> Result<u8, Failure> {
    let mut reached = client::reach(&client::endpoints(global)?).await?;
    let entries = reached.client.audit(AuditRequest {}).await?.into_inner().entries;
    let views: Vec<_> = entries.iter().map(access_control::AuditView::from).collect();
    output::print(&output::render(global.output, &views, || access_control::audit(&views))?)?;
    Ok(DONE)
}

pub(super) async fn rotate(global: &Global) -> Result<u8, Failure> {
    let mut reached = client::reach(&client::endpoints(global)?).await?;
    let stream = reached.client.rotate_secrets(RotateSecretsRequest {}).await?.into_inner();
    follow(global.output, false, stream).await
}
