//! Lists a store, reads a bucket as it was earlier, and finds out whether two stores are the same place.

use std::time::Duration;

use howdah_pgdata::tool::Tool;
use jiff::Timestamp;

use super::{ANSWER, PgBackRest};
use crate::{BackupError, Result};

/// Earlier releases fail if a listing has more than 1,000 versions.
const READS_VERSIONS: [u32; 3] = [2, 59, 2];
/// No version is dated this far ahead, even if the store's clock is wrong.
const CLOCK_MARGIN: Duration = Duration::from_secs(7 * 24 * 3600);
const PROBE: &str = "howdah-probe";

impl PgBackRest {
    /// Passes on each name that `repo-ls` finds with these arguments.
    ///
    /// In a bucket with versions, SeaweedFS describes a directory as an object, and pgBackRest then lists only ".". That does not
    /// mean that the directory is empty. The listing of the versions has its contents.
    pub(super) async fn list(
        &self,
        args: &[&str],
        limit: Duration,
        mut found: impl FnMut(&str) + Send,
    ) -> Result<()> {
        let listing = |store: &Self| {
            args.iter()
                .fold(store.tool().arg("repo-ls"), |tool, arg| tool.arg(*arg))
                .with_stall_limit(limit)
        };
        let mut is_object = false;
        let on_line = |name: &str| if name == "." { is_object = true } else { found(name) };
        self.run_lines(listing(self), on_line).await?;
        if is_object && self.as_of.is_none() {
            let versions =
                Box::pin(self.clone().at_time(Some(Timestamp::now() + CLOCK_MARGIN))).await?;
            Box::pin(self.run_lines(listing(&versions), found)).await?;
        }
        Ok(())
    }

    pub(super) async fn names(&self, args: &[&str], limit: Duration) -> Result<Vec<String>> {
        let mut names = Vec::new();
        self.list(args, limit, |name| names.push(name.to_owned())).await?;
        Ok(names)
    }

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
                "{} cannot read the versions in a bucket; install version 2.59.2 or later",
                text.trim()
            )));
        }
        Ok(Self { as_of, ..self })
    }

    /// Whether a file that is written to the `other` store appears in this one. Two mounts or host names can lead to one place.
    /// The other store must have the archive.
    pub async fn is_same_place_as(&self, other: Self) -> Result<bool> {
        let text = format!("{}\n", Timestamp::now().as_nanosecond());
        other.with_stall_limit(ANSWER).write_file(PROBE, &text).await?;
        Ok(self.read_file(PROBE).await.is_ok_and(|found| found == Some(text)))
    }
}
