//! Asks the leader's running server what an upgrade must carry over, and what it cannot.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use howdah_pgdata::data::control::ControlData;
use howdah_pgdata::session::{Session, SessionError, Slot, TextRow, identifier, literal};
use howdah_pgdata::{slots, versions};
use serde::{Deserialize, Serialize};

use crate::error::RequestError;
use crate::local::LocalPostgres;
use crate::upgrade_files::skeleton::Relations;
use crate::upgrade_files::workshop::Source;

pub(super) const LIMIT: Duration = Duration::from_secs(30);

/// The relations whose files `pg_upgrade` links without reading them. It reads sequences.
const LINKED: &str = "FROM pg_class WHERE relkind IN ('r', 'm', 't', 'i') AND relpersistence <> 't'
    AND (oid >= 16384 OR oid IN ('pg_largeobject'::regclass, 'pg_largeobject_loid_pn_index'::regclass))";

/// The parameters that `pg_upgrade` needs as the cluster has them, and those of extensions.
const PARAMETERS: &str = "SELECT name, setting FROM pg_settings WHERE name IN ('max_connections',
    'max_prepared_transactions', 'max_replication_slots', 'max_wal_senders', 'wal_level',
    'track_commit_timestamp', 'shared_preload_libraries', 'max_stack_depth')
    OR source <> 'default' AND name = 'max_locks_per_transaction'
    OR source = 'configuration file' AND (name LIKE '%.%' OR name IN ('dynamic_library_path', 'extension_control_path', 'output_plugin_libraries'))";

/// The libraries that the sessions of a role or of a database load. Without one of them, these sessions cannot begin.
const SESSION_LIBRARIES: &str = r#"SELECT CASE WHEN setting ^@ 'local' AND library !~ '/' THEN '$libdir/plugins/' ELSE '' END || library
    FROM pg_db_role_setting, unnest(setconfig) setting,
        unnest(string_to_array(substring(setting FROM '=(.*)'), ',')) item, btrim(item, ' "') library
    WHERE setting ~ '^(session|local)_preload_libraries=' AND library <> ''"#;

/// The files of the dictionaries for text search.
const DICTIONARY_FILES: &str = r"SELECT pair[2] || '.' || CASE WHEN tmplname = 'thesaurus' THEN 'ths' ELSE suffix END
    FROM pg_ts_dict d JOIN pg_ts_template t ON t.oid = dicttemplate, regexp_matches(dictinitoption, '(\w+) = ''(\w+)''', 'g') pair,
        (VALUES ('dictfile', 'dict'), ('afffile', 'affix'), ('stopwords', 'stop'), ('synonyms', 'syn'), ('rules', 'rules')) files (name, suffix)
    WHERE d.oid >= 16384 AND pair[1] = name
        AND tmplname IN ('simple', 'synonym', 'ispell', 'thesaurus', 'snowball', 'unaccent', 'xsyn_template')";

/// What the databases need on each machine.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Needs {
    /// For each extension, the databases that have it, with its version there.
    pub extensions: BTreeMap<String, BTreeMap<String, String>>,
    /// Those of C functions and of sessions, and the plugins.
    pub libraries: BTreeSet<String>,
    /// The output plugins of the logical slots.
    #[serde(default)]
    pub plugins: BTreeSet<String>,
    /// In the directory `tsearch_data`.
    #[serde(default)]
    pub dictionary_files: BTreeSet<String>,
    /// The number of replication origins.
    pub origins: u32,
    pub has_checksums: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Survey {
    pub needs: Needs,
    /// What prevents the upgrade, each with its remedy.
    pub obstacles: Vec<String>,
    /// What the operator must know before the upgrade.
    #[serde(default)]
    pub notes: Vec<String>,
    pub databases: usize,
    pub relations: u64,
    pub large_objects: u64,
    /// The size of the catalogs and of the status of transactions.
    pub catalog_bytes: u64,
}

async fn rows(session: &Session, sql: &str) -> Result<Vec<TextRow>, SessionError> {
    Ok(session.rows(sql).await?.concat())
}

/// The first column.
pub(super) async fn texts(session: &Session, sql: &str) -> Result<Vec<String>, SessionError> {
    rows(session, sql).await?.iter().map(|row| row.value(0, "a name")).collect()
}

pub(super) async fn databases(session: &Session) -> Result<Vec<String>, SessionError> {
    texts(
        session,
        "SELECT datname FROM pg_database WHERE datallowconn AND datconnlimit <> -2 ORDER BY 1",
    )
    .await
}

/// Repeats `work` if it has failed while a client dropped a database.
pub(super) async fn despite_drops<T, F: Future<Output = Result<T, RequestError>>>(
    postgres: &LocalPostgres,
    work: impl Fn() -> F,
) -> Result<T, RequestError> {
    const ATTEMPTS: usize = 10;
    let existing = || async {
        texts(
            &postgres.sessions.session(LIMIT).await?,
            "SELECT oid FROM pg_database WHERE datconnlimit <> -2",
        )
        .await
    };
    for _ in 1..ATTEMPTS {
        let before = existing().await?;
        let why = match Box::pin(work()).await {
            Ok(result) => return Ok(result),
            Err(why) => why,
        };
        let after = existing().await?;
        if before.iter().all(|oid| after.contains(oid)) {
            return Err(why);
        }
    }
    Box::pin(work()).await
}

pub(super) async fn source(postgres: &LocalPostgres) -> Result<Source, RequestError> {
    let session = postgres.sessions.session(LIMIT).await?;
    let sql = "SELECT (SELECT rolname FROM pg_authid WHERE oid = 10), pg_encoding_to_char(encoding), datcollate, datctype
        FROM pg_database ORDER BY datname <> 'template1', datname <> 'template0' LIMIT 1";
    let row = session.row(sql).await?;
    let pair = |row: &TextRow| Ok((row.value(0, "a name")?, row.value(1, "a value")?));
    Ok(Source {
        owner: row.value(0, "a role")?,
        encoding: row.value(1, "an encoding")?,
        collate: row.value(2, "a locale")?,
        ctype: row.value(3, "a locale")?,
        parameters: rows(&session, PARAMETERS)
            .await?
            .iter()
            .map(pair)
            .collect::<Result<_, SessionError>>()?,
        uses_archiver: super::obstacles::uses_archiver(postgres, &session).await?,
        control: ControlData::read(postgres.install(), &postgres.data_dir()).await?,
    })
}

pub(super) async fn relations(postgres: &LocalPostgres) -> Result<Relations, RequestError> {
    let mut relations = Relations::default();
    for database in databases(&postgres.sessions.session(LIMIT).await?).await? {
        let session = postgres.sessions.session_in(&database, LIMIT).await?.for_long_work().await?;
        // A relation can be dropped during the query.
        let sql = format!("SELECT coalesce(pg_relation_filepath(oid), '') {LINKED}");
        relations.linked.extend(texts(&session, &sql).await?.into_iter().map(PathBuf::from));
        let sql = "SELECT path FROM pg_class, pg_relation_filepath(oid) path WHERE oid < 16384 AND path IS NOT NULL";
        relations.catalogs.extend(texts(&session, sql).await?.into_iter().map(PathBuf::from));
    }
    Ok(relations)
}

pub async fn survey(postgres: &LocalPostgres, to: u32) -> Result<Survey, RequestError> {
    despite_drops(postgres, || survey_once(postgres, to)).await
}

async fn survey_once(postgres: &LocalPostgres, to: u32) -> Result<Survey, RequestError> {
    let session = postgres.sessions.session(LIMIT).await?;
    let from = postgres.install().major;
    let mut survey = Survey { obstacles: obstacles(&session).await?, ..Survey::default() };
    for slot in session.probe().await?.slots {
        survey.obstacles.extend(slot_obstacle(postgres, &session, &slot, to).await?);
        survey.needs.plugins.extend(slot.source.map(|(_, plugin)| plugin));
    }
    survey.needs.libraries.extend(survey.needs.plugins.clone());
    survey.needs.libraries.extend(texts(&session, SESSION_LIBRARIES).await?);
    survey.add_lock_table(&session, from, to).await?;
    let control = ControlData::read(postgres.install(), &postgres.data_dir()).await?;
    survey.needs.has_checksums = control.data_checksums;
    survey.add_archive(postgres, &session).await?;
    survey.add_losses(&session).await?;
    survey.needs.origins =
        session.row("SELECT count(*) FROM pg_replication_origin").await?.value(0, "origins")?;
    for database in databases(&session).await? {
        let session = postgres.sessions.session_in(&database, LIMIT).await?.for_long_work().await?;
        survey.add_dropped_roles(&session).await?;
        if !versions::upgrades_statistics(to) {
            survey.add_foreign_tables(&session).await?;
        }
        survey.add_database(&session, &database, from).await?;
    }
    for dir in ["pg_xact", "pg_multixact"] {
        survey.catalog_bytes += howdah_os::files::bytes_below(&postgres.data_dir().join(dir));
    }
    Ok(survey)
}

impl Survey {
    async fn add_database(
        &mut self,
        session: &Session,
        database: &str,
        from: u32,
    ) -> Result<(), SessionError> {
        for row in
            rows(session, "SELECT extname, extversion FROM pg_extension WHERE oid >= 16384").await?
        {
            let databases = self.needs.extensions.entry(row.value(0, "an extension")?).or_default();
            databases.insert(database.to_owned(), row.value(1, "a version")?);
        }
        let sql = "SELECT DISTINCT probin FROM pg_proc WHERE prolang = 13 AND probin IS NOT NULL AND oid >= 16384";
        self.needs.libraries.extend(texts(session, sql).await?);
        self.needs.dictionary_files.extend(texts(session, DICTIONARY_FILES).await?);
        let sql = format!(
            "SELECT (SELECT count(*) {LINKED}), (SELECT count(*) FROM pg_largeobject_metadata),
                (SELECT sum(pg_relation_size(oid))::bigint FROM pg_class
                 WHERE oid < 16384 AND relname !~ '^pg_largeobject')"
        );
        let row = session.row(&sql).await?;
        self.databases += 1;
        self.relations += row.value::<u64>(0, "relations")?;
        self.large_objects += row.value::<u64>(1, "large objects")?;
        self.catalog_bytes += row.value::<u64>(2, "a size")?;

        let (condition, problem) = match versions::upgrades_logical_replication(from) {
            true => (
                "EXISTS (SELECT FROM pg_subscription_rel WHERE srsubid = s.oid AND srsubstate NOT IN ('i', 'r'))",
                "is still copying tables; wait until it has finished",
            ),
            false => {
                ("true", "would lose its position; drop it, and create it again after the upgrade")
            }
        };
        let sql = format!(
            "SELECT subname FROM pg_subscription s JOIN pg_database d ON d.oid = subdbid
             WHERE datname = current_database() AND {condition}"
        );
        let describe =
            |name| format!("the subscription {name} in the database {database} {problem}");
        self.obstacles.extend(texts(session, &sql).await?.into_iter().map(describe));
        Ok(())
    }
}

/// The objects of the whole server that `pg_upgrade` refuses.
async fn obstacles(session: &Session) -> Result<Vec<String>, SessionError> {
    type Describe = fn(&str) -> String;
    let queries: [(&str, Describe); 5] = [
        ("SELECT gid FROM pg_prepared_xacts", |name| {
            format!("the transaction {name} is prepared; end it with COMMIT PREPARED or ROLLBACK PREPARED")
        }),
        ("SELECT datname FROM pg_database WHERE NOT datallowconn AND datname <> 'template0'", |name| {
            format!("the database {name} is closed; run ALTER DATABASE {} ALLOW_CONNECTIONS true", identifier(name))
        }),
        ("SELECT datname FROM pg_database WHERE datallowconn AND datname = 'template0'", |name| {
            format!("the database {name} is open; run ALTER DATABASE {name} ALLOW_CONNECTIONS false")
        }),
        // A database is also invalid while it is being dropped.
        ("SELECT datname FROM pg_database WHERE datconnlimit = -2
            AND NOT EXISTS (SELECT FROM pg_locks WHERE classid = 'pg_database'::regclass AND objid = oid)", |name| {
            format!("the database {name} is invalid; run DROP DATABASE {}", identifier(name))
        }),
        (
            "SELECT spcname FROM pg_tablespace, pg_tablespace_location(oid) location WHERE location <> ''
             AND (location !~ '^/' OR starts_with(location, rtrim(current_setting('data_directory'), '/') || '/'))",
            |name| format!("the tablespace {name} is inside the data directory; move its objects to another one, and drop it"),
        ),
    ];
    let mut found = Vec::new();
    for (sql, describe) in queries {
        found.extend(texts(session, sql).await?.iter().map(|name| describe(name)));
    }
    Ok(found)
}

/// Howdah creates its physical slots again. Their consumers need a new copy of the data in any case.
async fn slot_obstacle(
    postgres: &LocalPostgres,
    session: &Session,
    slot: &Slot,
    to: u32,
) -> Result<Option<String>, SessionError> {
    let name = &slot.name;
    let from = postgres.install().major;
    let is_permanent = postgres.state().settings.slots.contains_key(name);
    let remove = match is_permanent {
        true => format!("remove it with `howdah edit-config -s slots.{name}=null`"),
        false => format!("drop it with SELECT pg_drop_replication_slot('{name}')"),
    };
    Ok(if slot.physical && (is_permanent || slots::is_of_member(slot)) {
        None
    } else if slot.physical {
        Some(format!(
            "the consumer of the physical slot {name} cannot continue with PostgreSQL {to}; stop it, and {remove}"
        ))
    } else if !versions::upgrades_logical_replication(from) {
        Some(format!(
            "pg_upgrade cannot carry over the logical slot {name} from PostgreSQL {from}; {remove}"
        ))
    } else if !slot.is_usable() {
        Some(format!("the logical slot {name} is no longer usable; {remove}"))
    } else if !slot.active && has_unread_changes(postgres, session, name).await? {
        Some(format!(
            "the logical slot {name} has changes that nothing reads; start its consumer, or {remove}"
        ))
    } else {
        None
    })
}

/// Reads a temporary copy of the slot, because its own plugin may need options.
async fn has_unread_changes(
    postgres: &LocalPostgres,
    session: &Session,
    name: &str,
) -> Result<bool, SessionError> {
    let name = literal(name);
    let copy = format!("'upgrade_check_{:08x}'", rand::random::<u32>());
    let database = texts(
        session,
        &format!("SELECT database FROM pg_replication_slots WHERE slot_name = {name}"),
    )
    .await?;
    let Some(database) = database.first() else { return Ok(false) };
    let session = postgres.sessions.session_in(database, LIMIT).await?.for_long_work().await?;
    let peek = async {
        session
            .execute(&format!(
                "SELECT pg_copy_logical_replication_slot({name}, {copy}, true, 'test_decoding')"
            ))
            .await?;
        let sql = format!(
            "SELECT EXISTS (SELECT FROM pg_logical_slot_peek_changes({copy}, NULL, 1, 'skip-empty-xacts', 'on'))"
        );
        let found = session.row(&sql).await?.flag(0, "changes");
        session.execute(&format!("SELECT pg_drop_replication_slot({copy})")).await?;
        found
    };
    Ok(peek.await.unwrap_or_else(|why| {
        tracing::debug!(%why, "cannot read the changes of a slot");
        true
    }))
}
