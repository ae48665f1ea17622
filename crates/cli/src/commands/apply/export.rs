//! `howdah apply --export`: the file that describes the cluster as it is.

use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use howdah_config::desired::Desired;
use howdah_rpc::control::{GetConfigRequest, ObjectsRequest};

use crate::args::{Format, Global};
use crate::client::{self, Reached};
use crate::commands::config::written_document;
use crate::failure::{DONE, Failure};
use crate::output;

const HEAD: &str =
    "# For `howdah apply`. A role keeps its password unless you add `password_file`.\n";

pub(super) async fn run(global: &Global, file: Option<&Path>) -> Result<u8, Failure> {
    let endpoints = client::endpoints(global)?;
    let Reached { mut client, status, .. } = client::reach(&endpoints).await?;
    client::require_supported(&status)?;
    let mut settings =
        written_document(&client.get_config(GetConfigRequest::default()).await?.into_inner())?;
    settings.as_object_mut().map(|keys| keys.remove("pause"));
    // A standby can be far behind.
    let leader = status.members.iter().find(|member| member.leads());
    let leader = leader
        .ok_or_else(|| Failure::Refused(howdah_core::OperationError::NoLeader.to_string()))?;
    if leader.name != status.answered_by {
        client = endpoints.client(&leader.control_address).map_err(Failure::Error)?;
    }
    let objects = client.objects(ObjectsRequest {}).await?.into_inner().json;
    let desired = Desired {
        members: Some(status.all_members().map(|member| member.name.0.clone()).collect()),
        settings: Some(settings),
        objects: serde_json::from_str(&objects).map_err(|why| Failure::Error(why.to_string()))?,
    };
    let text = match global.output {
        Format::Json => output::render(Format::Json, &desired.document(), String::new)?,
        _ => HEAD.to_owned() + &output::render(Format::Yaml, &desired.document(), String::new)?,
    };
    let Some(file) = file.filter(|file| *file != Path::new("-")) else {
        return output::print(&text).map(|()| DONE);
    };
    // Parameters can contain keys.
    let opened = std::fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(file);
    opened
        .and_then(|mut file| file.write_all(text.as_bytes()))
        .map_err(Failure::io(file.display()))?;
    Ok(DONE)
}
