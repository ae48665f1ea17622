//! Names what is not moved, or not as it is at the source.

use howdah_core::message::size;

use crate::catalog::{Identity, RELATIONS, shown, sql_array};
use crate::job::Job;
use crate::rest::Rest;
use crate::rights::OF_PROVIDERS;
use crate::roles::{RolePlan, Roles};
use crate::side::{Result, Side, some_of};
use crate::way_back::is_identified_by_row;

/// A sentence, and the query for the objects that it is about. A query that a version lacks the catalog for finds nothing.
const OMISSIONS: [(&str, &str); 15] = [
    (
        "these extensions will belong to the superuser",
        "SELECT extname FROM pg_extension JOIN pg_roles r ON r.oid = extowner WHERE NOT rolsuper",
    ),
    (
        "the source is read-only by default, which is not copied",
        "SELECT datname FROM pg_db_role_setting JOIN pg_database d ON d.oid = setdatabase, unnest(setconfig) entry \
         WHERE datname = current_database() AND setrole = 0 AND entry ~* '^default_transaction_read_only=(on|t|y|1)'",
    ),
    (
        "these materialized views are refreshed, not copied",
        "SELECT oid::regclass FROM pg_class WHERE relkind = 'm' AND relispopulated",
    ),
    (
        "objects in these tablespaces go to the default one",
        "SELECT DISTINCT spcname FROM pg_class JOIN pg_tablespace t ON t.oid = reltablespace WHERE NOT relisshared",
    ),
    (
        "these invalid indexes are not moved",
        "SELECT indexrelid::regclass FROM pg_index WHERE NOT indisvalid",
    ),
    (
        "these publications are not moved",
        "SELECT pubname FROM pg_publication WHERE pubname <> 'howdah_migration'",
    ),
    (
        "these subscriptions are not moved",
        "SELECT subname FROM pg_subscription WHERE subdbid = (SELECT oid FROM pg_database WHERE datname = current_database())",
    ),
    (
        "these logical slots are not moved, so their consumers must begin again",
        "SELECT slot_name FROM pg_replication_slots WHERE database = current_database() AND slot_name !~ '^(howdah_migration_|pg_.*_sync_)'",
    ),
    (
        "the user mappings of these foreign servers lose the options that this role cannot read, such as passwords",
        "SELECT DISTINCT srvname FROM pg_user_mappings WHERE umoptions IS NULL",
    ),
    (
        "these event triggers and foreign-data wrappers will belong to the superuser",
        "SELECT evtname FROM pg_event_trigger UNION ALL SELECT fdwname FROM pg_foreign_data_wrapper w \
         WHERE NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = (w.tableoid, w.oid, 'e'))",
    ),
    (
        "security labels of these providers are not moved",
        "SELECT DISTINCT provider FROM pg_seclabel",
    ),
    ("privileges on these parameters are not moved", "SELECT parname FROM pg_parameter_acl"),
    (
        "the jobs of this extension run here from the pause on; check its settings and the host of each job",
        "SELECT extname FROM pg_extension WHERE extname IN ('pg_cron', 'pgagent')",
    ),
    (
        "these columns contain object ids, which differ here unless they name large objects",
        "SELECT format('%s.%I', attrelid::regclass, attname) FROM pg_attribute JOIN pg_class c ON c.oid = attrelid \
         WHERE atttypid = 'oid'::regtype AND attnum > 0 AND relkind = 'r' AND c.oid >= 16384",
    ),
    (
        "these other databases of the source need a migration of their own",
        "SELECT datname FROM pg_database WHERE NOT datistemplate AND datname <> current_database() \
         AND datname !~ '^(postgres$|rdsadmin$|cloudsqladmin$|azure_)'",
    ),
];
/// The parameters that an application can notice, with the server's own values. Howdah's sessions here have some from their login.
const PARAMETERS: &str = "SELECT name, concat(value, ' (' || unit || ')') FROM pg_settings, LATERAL \
        (SELECT CASE source WHEN 'client' THEN boot_val ELSE reset_val END) own(value) \
    WHERE (context = 'user' OR name = 'max_prepared_transactions') AND name !~ '^(application_name|client_|transaction_(iso|read|def)|tcp_|row_security)'";
/// The source's are named if someone has chosen them, and if no setting of Howdah's role or of the database hides them.
const CHOSEN: &str = "AND (value <> boot_val OR name ~ '^(TimeZone|DateStyle|lc_|default_text)') AND name NOT IN (SELECT split_part(entry, '=', 1) \
    FROM pg_db_role_setting, unnest(setconfig) entry WHERE setrole IN (0, (SELECT oid FROM pg_roles WHERE rolname = session_user)) \
        AND setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database())))";
/// A unique index that can identify the rows of a table, for each table that has one.
const KEYS: &str = "SELECT DISTINCT ON (indrelid) format('ALTER TABLE %s REPLICA IDENTITY USING INDEX %I;', indrelid::regclass, relname) \
    FROM pg_index JOIN pg_class i ON i.oid = indexrelid WHERE indisunique AND indimmediate AND indisvalid AND indpred IS NULL \
        AND indexprs IS NULL AND NOT EXISTS (SELECT FROM pg_attribute WHERE attrelid = indrelid AND attnum = ANY (indkey) \
            AND (NOT attnotnull OR attgenerated <> '')) AND indrelid = ANY";
/// An answer has a limited size.
const MOST_LINES: usize = 1000;
pub(crate) const DIFFERS: &str = "this stays different";

/// A line for each of the objects.
pub(crate) fn each(sentence: &str, mut objects: Vec<String>) -> Vec<String> {
    if objects.len() > MOST_LINES {
        let others = objects.split_off(MOST_LINES).len();
        objects.push(format!("and {others} more"));
    }
    objects.iter().map(|object| format!("{sentence}: {object}")).collect()
}

pub(crate) fn note(
    sentence: &str,
    objects: impl IntoIterator<Item: std::fmt::Display>,
) -> Option<String> {
    Some(some_of(objects))
        .filter(|names| !names.is_empty())
        .map(|names| format!("{sentence}: {names}"))
}

pub(crate) fn of_rest(rest: &Rest) -> Vec<String> {
    let mut tables = Vec::from_iter(&rest.tables);
    tables.sort_by_key(|table| std::cmp::Reverse(table.bytes));
    let with = |identity: Identity| {
        let tables = tables.iter().filter(move |table| table.identity == identity);
        tables.map(|table| format!("{} ({})", shown(&table.name), size(table.bytes)))
    };
    let counts = [(rest.sequences.len() as u64, "sequence"), (rest.large_objects, "large object")];
    let counts = counts
        .into_iter()
        .filter(|(count, _)| *count > 0)
        .map(|(count, kind)| format!("{count} {kind}{}", if count == 1 { "" } else { "s" }));
    let of_extensions = rest.of_extensions.iter().map(|(name, _)| shown(name));
    let notes = [
        note("copied in the pause", counts.chain(of_extensions).chain(with(Identity::Usable))),
        note("copied in the pause, because they have no usable key", with(Identity::Missing)),
        note(
            "copied in the pause, and emptied by a failover, because they are unlogged",
            with(Identity::Unlogged),
        ),
    ];
    notes.into_iter().flatten().collect()
}

pub(crate) async fn of_keys(source: &Side, rest: &Rest) -> Result<Vec<String>> {
    let keyless = rest.tables.iter().filter(|table| table.identity == Identity::Missing);
    let tables = sql_array(keyless.map(|table| &table.name));
    let statements = source
        .texts(&format!("{KEYS} ({tables}::regclass[]) ORDER BY indrelid, indnatts, relname"))
        .await?;
    Ok(each("to replicate this table instead, run at the source", statements))
}

pub(crate) async fn of_roles(roles: &RolePlan, admin: &Side) -> Result<Vec<String>> {
    let mut refused = Vec::new();
    for setting in &roles.settings {
        refused.extend(
            (!setting.is_portable(admin).await?).then(|| format!("{setting} is not copied")),
        );
    }
    let notes = [
        note("these roles are created without passwords", &roles.created),
        note("these roles do not get SUPERUSER, CREATEROLE or REPLICATION", &roles.weakened),
        note(
            "these roles have more rights here, where they are superusers or Howdah's own",
            &roles.strengthened,
        ),
    ];
    let mut notes = Vec::from_iter(notes.into_iter().flatten());
    notes.extend(each("this is changed here as at the source", roles.followed.clone()));
    notes.extend(each(DIFFERS, [roles.differences.clone(), refused].concat()));
    Ok(notes)
}

/// What the fence at the source cannot prevent.
pub(crate) async fn of_fence(source: &Side, rest: &Rest) -> Result<Vec<String>> {
    let superusers = format!(
        "SELECT DISTINCT rolname FROM pg_stat_activity JOIN pg_roles r ON r.oid = usesysid WHERE datname = current_database() \
         AND rolsuper AND NOT current_setting('is_superuser')::bool AND rolname NOT IN {OF_PROVIDERS}"
    );
    let mut notes = Vec::from_iter(note(
        "the sessions of these superusers cannot be ended; if the source is opened again, end them yourself",
        source.texts(&superusers).await?,
    ));
    if rest.large_objects > 0 && source.value::<u32>("SHOW server_version_num").await? < 160_000 {
        notes.push(
            "large objects can still be written at the source after the move, because its version permits that in a read-only \
             transaction; stop the clients that write them before --finish"
                .to_owned(),
        );
    }
    Ok(notes)
}

pub(crate) async fn of_source(job: &Job, source: &Side, admin: &Side) -> Result<Vec<String>> {
    let roles = job.plan_roles(&Roles::read(source, None).await?, admin).await?;
    let definers = format!(
        "SELECT oid::regprocedure FROM pg_proc WHERE prosecdef AND oid >= 16384 AND pg_get_userbyid(proowner) = ANY ({})",
        sql_array(&roles.strengthened)
    );
    let versions =
        "SELECT format('%s %s', extname, extversion) FROM pg_extension WHERE extname <> ALL (";
    let mut versions =
        source.texts(&format!("{versions}{})", sql_array(&job.excluded.extensions))).await?;
    let available = admin
        .texts("SELECT format('%s %s', name, default_version) FROM pg_available_extensions")
        .await?;
    versions.retain(|version| !available.contains(version));
    let own = admin.pairs(PARAMETERS).await?;
    let mut parameters = source.pairs(&format!("{PARAMETERS} {CHOSEN}")).await?;
    parameters.retain(|name, value| own.get(name).is_some_and(|own| own != value));
    let parameters =
        Vec::from_iter(parameters.iter().map(|(name, value)| format!("{name} = {value}")));
    let parameters = Some(parameters.join(", ")).filter(|list| !list.is_empty());
    let has_levels = job.roles_here(admin).await?.has_levels(&job.database);
    let mut notes = vec![
        has_levels.then(|| {
            "the database keeps the `access` that it has here, so only those roles and the owners can connect; run `howdah apply` \
             again for its schemas and extensions"
                .to_owned()
        }),
        note(
            "these SECURITY DEFINER functions will run with those rights",
            source.texts(&definers).await?,
        ),
        note(
            "the source has these parameters, which differ here; `howdah edit-config` sets them",
            parameters,
        ),
        note("these extensions get the version that is installed here", versions),
        note("these extensions are omitted, with their objects", &job.excluded.extensions),
    ];
    let foreign =
        source.texts(&format!("SELECT name FROM {RELATIONS} WHERE relkind = 'f'")).await?;
    notes.push(note(
        "the members must be able to reach the servers of these foreign tables",
        foreign.iter().map(|name| shown(name)),
    ));
    for (sentence, query) in OMISSIONS {
        match source.texts(query).await {
            Err(why) if why.has_code(UNDEFINED_TABLE) => {}
            objects => notes.push(note(sentence, objects?)),
        }
    }
    Ok(of_roles(&roles, admin).await?.into_iter().chain(notes.into_iter().flatten()).collect())
}

const UNDEFINED_TABLE: &str = "42P01";

pub(crate) async fn of_way_back(source: &Side, rest: &Rest) -> Result<Vec<String>> {
    let (mut by_row, mut inserts) = (Vec::new(), Vec::new());
    for table in rest.tables.iter().filter(|table| table.identity == Identity::Missing) {
        let list = if is_identified_by_row(source, &table.name).await? {
            &mut by_row
        } else {
            &mut inserts
        };
        list.push(shown(&table.name));
    }
    let notes = [
        note("for the way back, these tables get REPLICA IDENTITY FULL", by_row),
        note("the way back has only the inserts into these tables", inserts),
        Some("to subscribe at the source, you need a superuser, your provider's role for it, or pg_create_subscription".to_owned()),
        Some("the way back has no sequences, large objects, unlogged tables or changes of the schema".to_owned()),
    ];
    Ok(notes.into_iter().flatten().collect())
}
