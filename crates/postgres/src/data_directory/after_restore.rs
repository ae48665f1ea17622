//! Changes data that was recovered to a target, before any server can run with it (rules R3 and R4).

use std::fs::File;
use std::io::Write as _;
use std::path::Path;

use howdah_pgdata::conf::file::ConfFile;
use howdah_pgdata::files::{self, FileError, IoContext as _};
use howdah_pgdata::install::Install;

use crate::error::RequestError;

/// In the data directory: the OIDs of the subscriptions that a restore has disabled, one in each line.
const DISABLED: &str = "howdah_disabled_subscriptions";
const SCRIPT: &str = "howdah_after_restore.sql";
/// The catalogs are shared, so any database will do. Each of these can have been dropped.
const DATABASES: [&str; 3] = ["template0", "template1", "postgres"];
/// In single-user mode, a statement ends with its line. The warnings are the results.
const STATEMENT: &str = "DO $$ DECLARE changed record; BEGIN \
    FOR changed IN UPDATE pg_database SET datconnlimit = -1 WHERE datconnlimit = -2 AND xmax::text = ANY ('{XIDS}'::text[]) \
        RETURNING datname LOOP RAISE WARNING 'howdah keeps %', changed.datname; END LOOP; \
    FOR changed IN UPDATE pg_subscription SET subenabled = false WHERE subenabled \
        RETURNING oid, subname LOOP RAISE WARNING 'howdah disables % %', changed.oid, changed.subname; END LOOP; \
    RAISE WARNING 'howdah is done'; END $$\n";
/// They override the settings of the database and of the role.
const ARGS: [&str; 7] = [
    "--config_file=/dev/null",
    "--exit_on_error=on",
    "--default_transaction_read_only=off",
    "--statement_timeout=0",
    "--search_path=pg_catalog",
    "--session_preload_libraries=",
    "--log_min_messages=warning",
];

/// Makes the databases valid again that the transactions `running_drops` were dropping, and disables all subscriptions. `args` are
/// those of the recovery.
pub async fn adjust(
    install: &Install,
    data_dir: &Path,
    args: &[String],
    running_drops: &[u32],
) -> Result<(), RequestError> {
    let xids: Vec<String> = running_drops.iter().map(u32::to_string).collect();
    let script = data_dir.join(SCRIPT);
    files::overwrite(&script, STATEMENT.replace("XIDS", &xids.join(",")).as_bytes(), 0o600)?;
    // The values in the backup can ask for more than this machine has.
    let auto = data_dir.join("postgresql.auto.conf");
    let of_backup = ConfFile::read(&auto)?;
    ConfFile::default().write(&auto)?;
    let mut results = run(install, data_dir, args, DATABASES[0]).await;
    for database in &DATABASES[1..] {
        if results.is_err() {
            results = run(install, data_dir, args, database).await.or(results);
        }
    }
    of_backup.write(&auto)?;
    files::remove_if_there(&script)?;

    for result in results? {
        if let Some(database) = result.strip_prefix("keeps ") {
            tracing::warn!(
                database,
                "the database was being dropped at the target; it is kept, without a limit on connections"
            );
        } else if let Some((oid, subscription)) =
            result.strip_prefix("disables ").and_then(|rest| rest.split_once(' '))
        {
            tracing::warn!(
                subscription,
                "the restore has disabled a subscription; `howdah doctor` says how to continue"
            );
            let path = data_dir.join(DISABLED);
            let file = File::options().create(true).append(true).open(&path);
            file.and_then(|mut file| writeln!(file, "{oid}")).context("write", &path)?;
        }
    }
    Ok(())
}

async fn run(
    install: &Install,
    data_dir: &Path,
    args: &[String],
    database: &str,
) -> Result<Vec<String>, RequestError> {
    let script = data_dir.join(SCRIPT);
    let server =
        install.tool("postgres").with_environment().arg("--single").arg("-D").arg(data_dir);
    let server = server.path_arg("--data_directory", data_dir).args(args).args(ARGS).arg(database);
    let mut results = Vec::new();
    let on_line = |line: &str| {
        results.extend(line.split_once("WARNING:  howdah ").map(|(_, result)| result.to_owned()))
    };
    let ended = server
        .with_input(File::open(&script).context("open", &script)?)
        .run_unchecked(on_line)
        .await?;
    if ended.status.success() && results.pop().is_some_and(|last| last == "is done") {
        return Ok(results);
    }
    Err(RequestError::Failed(format!(
        "cannot disable the subscriptions of the restored data: {}",
        ended.message
    )))
}

/// The OIDs of the subscriptions that a restore has disabled. An operator may have enabled them since.
pub(crate) fn disabled_subscriptions(data_dir: &Path) -> Result<Vec<u32>, FileError> {
    let bytes = files::read_if_there(&data_dir.join(DISABLED))?.unwrap_or_default();
    Ok(String::from_utf8_lossy(&bytes).lines().filter_map(|line| line.parse().ok()).collect())
}

pub(crate) fn forget_disabled_subscriptions(data_dir: &Path) -> Result<(), FileError> {
    files::remove_if_there(&data_dir.join(DISABLED)).map(drop)
}
