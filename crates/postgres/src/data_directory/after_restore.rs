//! Changes restored data before any server can run with it (rules R3 to R5).

use std::fs::File;
use std::io::Write as _;
use std::path::Path;

use howdah_pgdata::conf::file::ConfFile;
use howdah_pgdata::conf::own_files;
use howdah_pgdata::data::control::ControlData;
use howdah_pgdata::files::{self, FileError, IoContext as _};
use howdah_pgdata::install::Install;

use super::plain_server;
use crate::error::RequestError;

const SCRIPT: &str = "howdah_after_restore.sql";
/// The catalogs are shared, so any database will do. Each of these can have been dropped.
const DATABASES: [&str; 3] = ["template0", "template1", "postgres"];
const ADJUST: &str = "\
    FOR it IN SELECT datname FROM pg_database WHERE datconnlimit = -2 AND xmax::text = ANY ('{IRREVERSIBLE}'::text[]) \
        LOOP RAISE WARNING 'howdah lacks %', it.datname; END LOOP; \
    FOR it IN UPDATE pg_database SET datconnlimit = -1 WHERE datconnlimit = -2 AND xmax::text = ANY ('{INTACT}'::text[]) \
        RETURNING datname LOOP RAISE WARNING 'howdah keeps %', it.datname; END LOOP; \
    FOR it IN UPDATE pg_subscription SET subenabled = false WHERE subenabled \
        RETURNING oid, subname LOOP RAISE WARNING 'howdah disables % %', it.oid, it.subname; END LOOP;";
const LIST_DATABASES: &str = "FOR it IN SELECT datname FROM pg_database WHERE datallowconn AND datconnlimit <> -2 \
    LOOP RAISE WARNING 'howdah %', it.datname; END LOOP;";
const DISABLE_JOBS: &str = "IF to_regclass('cron.job') IS NOT NULL THEN \
    FOR it IN UPDATE cron.job SET active = false WHERE active RETURNING jobid LOOP RAISE WARNING 'howdah %', it.jobid; END LOOP; END IF;";
/// They override the settings of the database and of the role.
const ARGS: [&str; 9] = [
    "--config_file=/dev/null",
    "--exit_on_error=on",
    "--default_transaction_read_only=off",
    "--statement_timeout=0",
    // Only a prepared transaction can hold a lock, and nothing would end it.
    "--lock_timeout=1s",
    "--search_path=pg_catalog",
    "--session_preload_libraries=",
    // The trigger on pg_cron's table needs its library.
    "--session_replication_role=replica",
    "--log_min_messages=warning",
];

/// What a restore has disabled. A file in the data directory has the ids, one in each line, until an operator has enabled them.
#[derive(Clone, Copy)]
pub(crate) enum Disabled {
    Subscriptions,
    Jobs,
}

impl Disabled {
    fn file(self) -> &'static str {
        match self {
            Self::Subscriptions => "howdah_disabled_subscriptions",
            Self::Jobs => "howdah_disabled_jobs",
        }
    }

    fn add(self, data_dir: &Path, id: &str) -> Result<(), FileError> {
        let path = data_dir.join(self.file());
        let file = File::options().create(true).append(true).open(&path);
        file.and_then(|mut file| writeln!(file, "{id}")).context("write", &path)
    }

    pub fn ids(self, data_dir: &Path) -> Result<Vec<i64>, FileError> {
        let bytes = files::read_if_there(&data_dir.join(self.file()))?.unwrap_or_default();
        Ok(String::from_utf8_lossy(&bytes).lines().filter_map(|line| line.parse().ok()).collect())
    }

    pub fn forget(self, data_dir: &Path) -> Result<(), FileError> {
        files::remove_if_there(&data_dir.join(self.file())).map(drop)
    }
}

/// The transactions that may have been dropping a database at the target.
#[derive(Debug, Default)]
pub struct RunningDrops {
    /// Their databases still have all files.
    pub reversible: Vec<u32>,
    pub irreversible: Vec<u32>,
}

/// Makes the databases valid again that were being dropped, and disables all subscriptions.
pub async fn adjust(
    install: &Install,
    data_dir: &Path,
    drops: &RunningDrops,
) -> Result<(), RequestError> {
    let list = |xids: &[u32]| xids.iter().map(u32::to_string).collect::<Vec<_>>().join(",");
    let block = ADJUST.replace("IRREVERSIBLE", &list(&drops.irreversible));
    let block = block.replace("INTACT", &list(&drops.reversible));
    for result in run_on_shared_catalogs(install, data_dir, &block).await? {
        if let Some(database) = result.strip_prefix("lacks ") {
            return Err(RequestError::Failed(format!(
                "the database {database} was being dropped while the backup was taken, so the backup may lack its files; choose an \
                 earlier backup with --from, or an earlier target"
            )));
        } else if let Some(database) = result.strip_prefix("keeps ") {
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
            Disabled::Subscriptions.add(data_dir, oid)?;
        }
    }
    Ok(())
}

/// Disables the jobs of pg_cron, which the original cluster may still run. Only a parameter says which database has them, and the new
/// cluster can set it at any time, so all are examined.
pub async fn disable_jobs(install: &Install, data_dir: &Path) -> Result<(), RequestError> {
    for database in run_on_shared_catalogs(install, data_dir, LIST_DATABASES).await? {
        // A database that cannot be used, for example without its locale, must not prevent the restore of the others.
        let disabled = run(install, data_dir, &database, DISABLE_JOBS).await;
        let disabled = disabled
            .inspect_err(|why| tracing::warn!(%why, database, "cannot look for jobs of pg_cron"));
        let ids = disabled.ok().flatten().unwrap_or_default();
        if !ids.is_empty() {
            let jobs = ids.join(", ");
            tracing::warn!(
                database,
                jobs,
                "the restore has disabled jobs of pg_cron; `howdah doctor` says how to continue"
            );
        }
        ids.iter().try_for_each(|id| Disabled::Jobs.add(data_dir, id))?;
    }
    Ok(())
}

/// Turns the lines of the data's own configuration files into comments with which PostgreSQL would not start on this machine.
pub async fn leave_out_unusable(install: &Install, data_dir: &Path) -> Result<(), RequestError> {
    let (bin_dir, data_dir) = (install.bin_dir.clone(), data_dir.to_owned());
    let left_out =
        howdah_os::spawn_blocking(move || own_files::leave_out_unusable(&bin_dir, &data_dir));
    for line in left_out.await?? {
        let file = line.file.file_name().unwrap_or_default().display();
        tracing::warn!("{} in the copied {file} is left out: {}", line.name, line.cause);
    }
    Ok(())
}

async fn run_on_shared_catalogs(
    install: &Install,
    data_dir: &Path,
    block: &str,
) -> Result<Vec<String>, RequestError> {
    for database in DATABASES {
        if let Some(results) = run(install, data_dir, database, block).await? {
            return Ok(results);
        }
    }
    Err(RequestError::Failed(format!(
        "the restored data has none of the databases {}",
        DATABASES.join(", ")
    )))
}

/// Runs a block of PL/pgSQL in single-user mode, and returns its warnings. `None` if there is no such database.
async fn run(
    install: &Install,
    data_dir: &Path,
    database: &str,
    block: &str,
) -> Result<Option<Vec<String>>, RequestError> {
    // In this mode, a statement ends with its line.
    let statement =
        format!("DO $$ DECLARE it record; BEGIN {block} RAISE WARNING 'howdah is done'; END $$\n");
    let script = data_dir.join(SCRIPT);
    files::overwrite(&script, statement.as_bytes(), 0o600)?;
    let input = File::open(&script).context("open", &script)?;
    files::remove_if_there(&script)?;
    // PostgreSQL always reads this file.
    let auto = data_dir.join("postgresql.auto.conf");
    let of_backup = ConfFile::read(&auto)?;
    ConfFile::default().write(&auto)?;

    let control = ControlData::read(install, data_dir).await?;
    let args = plain_server::args(
        install.major,
        control.wal_segment_size,
        control.limits(),
        &control.wal_level,
    );
    let server =
        install.tool("postgres").with_environment().arg("--single").arg("-D").arg(data_dir);
    let server =
        server.path_arg("--data_directory", data_dir).args(args).args(ARGS).args(["--", database]);
    let mut results = Vec::new();
    let mut errors = String::new();
    let on_line = |line: &str| {
        results.extend(line.split_once("WARNING:  howdah ").map(|(_, result)| result.to_owned()));
        errors.extend(line.split_once("FATAL:  ").map(|(_, error)| error));
    };
    let ended = server.with_input(input).run_unchecked(on_line).await?;
    of_backup.write(&auto)?;

    if ended.status.success() && results.pop().is_some_and(|last| last == "is done") {
        return Ok(Some(results));
    }
    if errors.starts_with(&format!("database \"{database}\" does not exist")) {
        return Ok(None);
    }
    let cause = match errors.contains("lock timeout") {
        true => {
            "a prepared transaction has locked them at this target; choose a target before or after it"
        }
        false if errors.is_empty() => &ended.message,
        false => &errors,
    };
    Err(RequestError::Failed(format!(
        "cannot disable the subscriptions and jobs of the restored data: {cause}"
    )))
}
