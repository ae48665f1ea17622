//! Names what is not moved, or not as it is at the source.

use howdah_core::message::size;

use crate::catalog::{Identity, RELATIONS, shown, sql_array};
use crate::database;
use crate::finish::Rest;
use crate::job::Job;
use crate::side::{Result, Side, some_of};
use crate::way_back::is_identified_by_row;

/// A sentence, and the query for the objects that it is about. A query that a version lacks the catalog for finds nothing.
const OMISSIONS: [(&str, &str); 13] = [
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
/// The server's own parameters that change what an application sees.
const VISIBLE_PARAMETERS: &str = "SELECT format('%s = %s', name, reset_val) FROM pg_settings WHERE name IN ('TimeZone', 'DateStyle', \
    'IntervalStyle', 'lc_monetary', 'lc_numeric', 'lc_time', 'default_text_search_config', 'default_transaction_isolation', \
    'bytea_output', 'max_prepared_transactions') AND source NOT IN ('database', 'user', 'database user')";

fn note(sentence: &str, objects: impl IntoIterator<Item: std::fmt::Display>) -> Option<String> {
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
            "copied in the pause, and emptied by each change of leader, because they are unlogged",
            with(Identity::Unlogged),
        ),
    ];
    notes.into_iter().flatten().collect()
}

pub(crate) async fn of_source(job: &Job, source: &Side, admin: &Side) -> Result<Vec<String>> {
    let roles = job.plan_roles(source, admin).await?;
    let definers = format!(
        "SELECT oid::regprocedure FROM pg_proc WHERE prosecdef AND oid >= 16384 AND pg_get_userbyid(proowner) = ANY ({})",
        sql_array(&roles.strengthened)
    );
    let mut refused = Vec::new();
    for setting in database::settings(source).await? {
        let is_wanted = setting.is_in_database || roles.created.contains(&setting.role);
        if is_wanted && !database::is_portable(admin, &setting).await? {
            refused.push(if setting.role.is_empty() {
                setting.name
            } else {
                format!("{} of {}", setting.name, setting.role)
            });
        }
    }
    let versions =
        "SELECT format('%s %s', extname, extversion) FROM pg_extension WHERE extname <> ALL (";
    let mut versions =
        source.texts(&format!("{versions}{})", sql_array(&job.excluded_extensions))).await?;
    let available = admin
        .texts("SELECT format('%s %s', name, default_version) FROM pg_available_extensions")
        .await?;
    versions.retain(|version| !available.contains(version));
    // Howdah's own sessions here have two of these parameters from their login.
    let own = admin
        .texts(
            &VISIBLE_PARAMETERS
                .replace("reset_val", "CASE source WHEN 'client' THEN boot_val ELSE reset_val END"),
        )
        .await?;
    let parameters = source
        .texts(VISIBLE_PARAMETERS)
        .await?
        .into_iter()
        .filter(|parameter| !own.contains(parameter));
    let mut notes = vec![
        note("these roles are created without passwords", &roles.created),
        note("these roles do not get SUPERUSER, CREATEROLE or REPLICATION", &roles.weakened),
        note(
            "these roles have more rights here, where they are superusers or Howdah's own",
            &roles.strengthened,
        ),
        note(
            "these SECURITY DEFINER functions will run with those rights",
            source.texts(&definers).await?,
        ),
        note("these memberships are not granted", &roles.omitted_memberships),
        note("these settings of roles and of the database are not copied", refused),
        note(
            "the source has these parameters, which differ here; `howdah edit-config` sets them",
            parameters,
        ),
        note("these extensions get the version that is installed here", versions),
        note("these extensions are omitted, with their objects", &job.excluded_extensions),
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
    Ok(notes.into_iter().flatten().collect())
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
