//! `howdah edit-config` without options: lets the user edit the configuration in a temporary file.

use std::path::Path;
use std::process::Command;

use howdah_rpc::control::{EditConfigRequest, GetConfigRequest};

use crate::args::{Format, Global, ReviewArgs};
use crate::failure::Failure;
use crate::{client, output};

pub(super) async fn run(global: &Global, args: &ReviewArgs) -> Result<u8, Failure> {
    let mut reached = client::reach(&client::endpoints(global)?).await?;
    let current = reached.client.get_config(GetConfigRequest::default()).await?.into_inner();
    let original = output::render(
        Format::Yaml,
        &crate::commands::config::written_document(&current)?,
        String::new,
    )?;
    let file = tempfile::Builder::new().prefix("howdah-").suffix(".yml").tempfile();
    let path = file.map_err(Failure::io("cannot create a temporary file"))?.into_temp_path();
    std::fs::write(&path, &original).map_err(Failure::io(path.display()))?;
    open_editor(&path)?;
    let change = async {
        let json = super::read(&path)?.to_string();
        let expected_version = current.version;
        let request =
            EditConfigRequest { json, replace: true, expected_version, ..Default::default() };
        super::review(global, args, request).await
    };
    let result = change.await;
    if result.is_err()
        && let Ok(path) = path.keep()
    {
        eprintln!("howdah: your version is in {0}; use it with `--replace {0}`", path.display());
    }
    result
}

fn open_editor(file: &Path) -> Result<(), Failure> {
    let named = ["VISUAL", "EDITOR"]
        .into_iter()
        .find_map(|name| std::env::var(name).ok().filter(|value| !value.is_empty()));
    let editor = named.unwrap_or_else(|| "vi".to_owned());
    // The variable can contain options.
    let status =
        Command::new("/bin/sh").arg("-c").arg(format!("{editor} \"$0\"")).arg(file).status();
    match status.map_err(Failure::io("cannot start the editor"))? {
        status if status.success() => Ok(()),
        status => Err(Failure::Refused(format!(
            "the editor `{editor}` failed ({status}), so nothing was changed; set EDITOR, or use --set"
        ))),
    }
}
