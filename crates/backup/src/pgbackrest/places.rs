//! Reads a bucket as it was earlier, and finds out whether two stores are the same place.

use howdah_postgres::tool::Tool;
use jiff::Timestamp;

use super::{ANSWER, PgBackRest};
use crate::{BackupError, Result};

/// Earlier releases fail if a listing has more than 1,000 versions.
const READS_VERSIONS: [u32; 3] = [2, 59, 2];

impl PgBackRest {
    /// The same archive as it was at this time, if one is given. It can then only be read.
    pub async fn at_time(self, as_of: Option<Timestamp>) -> Result<Self> {
        if as_of.is_none() {
            return Ok(self);
        }
        let text = self
            .output(Tool::at(self.program.clone()).arg("version").with_stall_limit(ANSWER))
            .await?;
        let numbers =
            text.split(|c: char| !c.is_ascii_digit()).filter_map(|part| part.parse::<u32>().ok());
        if numbers.lt(READS_VERSIONS) {
            return Err(BackupError(format!(
                "{} cannot read an earlier state of a bucket; install version 2.59.2 or later",
                text.trim()
            )));
        }
        Ok(Self { as_of, ..self })
    }

    /// Whether a file that is written to this store appears in the other one. Two mounts or host names can lead to one place.
    pub async fn is_same_place_as(&self, other: &Self) -> Result<bool> {
        let name = format!("howdah-probe-{}", Timestamp::now().as_nanosecond());
        let on_file = |command: &str| self.tool().arg(command).arg(&name).with_stall_limit(ANSWER);
        self.output(on_file("repo-put").arg("--raw")).await?;
        let listed = other.output(other.tool().arg("repo-ls").with_stall_limit(ANSWER)).await;
        if let Err(why) = self.output(on_file("repo-rm")).await {
            tracing::warn!(%why, name, "cannot remove an empty file from the store");
        }
        Ok(listed?.lines().any(|line| line == name))
    }
}
