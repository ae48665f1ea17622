//! `howdah restore --database`. The restore ends with this command.

use howdah_rpc::control::{RestoreObjectsRequest, RestoreRequest};

use super::backup::ProgressLines;
use crate::args::{Format, Global, RestoreArgs};
use crate::client;
use crate::failure::{DONE, Failure};
use crate::output::{self, render};

pub(super) async fn run(global: &Global, args: &RestoreArgs) -> Result<u8, Failure> {
    let endpoints = client::endpoints(global)?;
    let client::Reached { mut client, status, .. } = client::reach(&endpoints).await?;
    if status.feature_level < howdah_core::level::V0_7_0 {
        let text = "members run an earlier version, which cannot restore single objects; run `howdah restart --agents` first";
        return Err(Failure::Refused(text.to_owned()));
    }
    let restore = RestoreRequest {
        action: super::restore::action(args),
        from_backup: args.from.clone().unwrap_or_default(),
        accept_gap: args.accept_gap,
        dry_run: args.dry_run,
        store: args.store.clone().unwrap_or_default(),
        keep_closed: false,
    };
    let request = RestoreObjectsRequest {
        restore: Some(restore),
        database: args.database.clone().unwrap_or_default(),
        tables: args.table.clone(),
        into: args.into.clone().unwrap_or_default(),
    };
    // The restore survives a failure of the leader, unless the leader passes on its reports.
    if status.is_leader(status.answered_by.as_str()) {
        client =
            client::reach_other(&endpoints, &status, status.answered_by.as_str()).await?.client;
    }
    let mut responses = client.restore_objects(request).await?.into_inner();
    let mut shown = ProgressLines::default();
    let lost = || {
        Failure::Error("the connection to the member has ended; look whether the objects are back, or repeat the command".to_owned())
    };
    // An error with a source comes from the connection, not from the member.
    let failed = |why: tonic::Status| {
        if std::error::Error::source(&why).is_some() { lost() } else { why.into() }
    };
    while let Some(response) = responses.message().await.map_err(failed)? {
        if let Ok(result) = serde_json::from_str::<serde_json::Value>(&response.result_json) {
            output::print(&render(global.output, &result, String::new)?)?;
            return Ok(DONE);
        }
        if global.output == Format::Table && !response.text.is_empty() {
            // A line can end with a statement that is copied, so it is not wrapped.
            output::print(&format!("{}\n", howdah_core::text::plain(&response.text)))?;
        } else if global.output == Format::Table {
            shown.add(response.progress);
        }
    }
    Err(lost())
}
