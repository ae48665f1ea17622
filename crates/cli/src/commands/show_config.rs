//! `howdah show-config`: prints the cluster-wide configuration. The default format is YAML, as with patronictl.

use howdah_rpc::control::GetConfigRequest;

use crate::args::{Format, Global};
use crate::client;
use crate::failure::{DONE, Failure};
use crate::output;

pub(super) async fn run(global: &Global) -> Result<u8, Failure> {
    let mut reached = client::reach(&client::endpoints(global)?).await?;
    let answer = reached.client.get_config(GetConfigRequest::default()).await?.into_inner();
    let value = super::config::document(&answer.json)?;
    let format = if global.output == Format::Table { Format::Yaml } else { global.output };
    output::print(&output::render(format, &value, String::new)?)?;
    Ok(DONE)
}
