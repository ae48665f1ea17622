//! The preconditions of the subscription.

use howdah_core::text::sql_name;

use crate::assessment::Assessment;
use crate::job::Job;
use crate::side::{Result, Side, error};

/// One for the subscription, and one for a table that is being copied or compared.
const NEEDED_SLOTS: i64 = 2;

impl Job {
    /// Opens a session for replication, because a provider grants this right in a way of its own.
    pub(crate) async fn why_no_replication(&self, source: &Side) -> Result<Option<String>> {
        let level: String = source.value("SHOW wal_level").await?;
        if level != "logical" {
            return Ok(Some(format!(
                "the source has wal_level = {level}; set it to logical, and restart the source"
            )));
        }
        let psql = self.replication_command("IDENTIFY_SYSTEM");
        let ended = psql.run_unchecked(|_| ()).await?;
        if ended.status.success() {
            return Ok(None);
        }
        let (user, cause) = (
            self.conninfo.get("user"),
            ended.message.rsplit("FATAL:").next().unwrap_or_default().trim(),
        );
        if !ended.message.contains("walsender") && !ended.message.contains("WAL sender") {
            return Err(error(format!("the source refuses a connection for replication: {cause}")));
        }
        Ok(Some(format!(
            "{user} may not replicate; run `ALTER ROLE {} REPLICATION` at the source, or grant your provider's role for it",
            sql_name(user)
        )))
    }
}

pub(crate) async fn check_replication(
    source: &Side,
    admin: &Side,
    found: &mut Assessment,
) -> Result<()> {
    let free = "SELECT least(current_setting('max_replication_slots')::int - (SELECT count(*) FROM pg_replication_slots), \
        current_setting('max_wal_senders')::int - (SELECT count(*) FROM pg_stat_replication WHERE application_name !~ '^howdah migrate'))";
    let free: i64 = source.value(free).await?;
    let unmet = (free < NEEDED_SLOTS).then(|| {
        format!(
            "it has {free} of {NEEDED_SLOTS}; raise max_replication_slots and max_wal_senders there"
        )
    });
    found.check("the source has free slots and senders", free.to_string(), unmet);
    let idle = "SELECT current_setting('max_logical_replication_workers')::int - count(*) FROM pg_subscription WHERE subenabled";
    let remedy = "finish another migration first, or raise max_logical_replication_workers";
    let has_workers = admin.value::<i64>(idle).await? >= NEEDED_SLOTS;
    found.check("this cluster has two free workers", "", (!has_workers).then(|| remedy.to_owned()));
    let takes_any =
        source.holds("strpos(current_setting('synchronous_standby_names'), '*') > 0").await?;
    let remedy = "with `*`, the source's commits could wait for the subscription instead of a standby; name the standbys in \
        synchronous_standby_names there";
    found.check(
        "the subscription cannot become a synchronous standby",
        "",
        takes_any.then(|| remedy.to_owned()),
    );
    // The subscription cannot override these.
    let limits = "SELECT format('`ALTER ROLE %I SET %s = 0`', session_user, name) FROM pg_settings WHERE reset_val <> '0' \
        AND name IN ('statement_timeout', 'transaction_timeout', 'lock_timeout')";
    found.require_none(
        "no time limit ends the copy of a table",
        source.texts(limits).await?,
        |statements| format!("run {statements} at the source"),
    );
    Ok(())
}
