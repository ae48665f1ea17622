//! Creates the roles and the database as the source has them. pg_dump covers neither.

use std::collections::BTreeSet;

use howdah_pgdata::session::{identifier, literal};

use crate::catalog::sql_array;
use crate::job::Job;
use crate::side::{Result, Side, error};

/// The roles of a provider are omitted, unless they own something or have a privilege in the database.
const ROLES: &str = "SELECT rolname::text, concat_ws(' ', CASE WHEN rolcanlogin THEN 'LOGIN' END, \
        CASE WHEN NOT rolinherit THEN 'NOINHERIT' END, CASE WHEN rolcreatedb THEN 'CREATEDB' END, \
        CASE WHEN rolbypassrls THEN 'BYPASSRLS' END, 'CONNECTION LIMIT ' || rolconnlimit, 'VALID UNTIL ' || quote_literal(rolvaliduntil)), \
        rolsuper OR rolcreaterole OR rolreplication \
    FROM pg_roles r WHERE rolname !~ '^pg_' AND (rolname !~ '^(rds|cloudsql|alloydb|azure)' OR EXISTS (SELECT FROM pg_shdepend, pg_database d \
        WHERE datname = current_database() AND refobjid = r.oid AND (dbid = d.oid OR (classid, objid) = (d.tableoid, d.oid)))) ORDER BY 1";
const MEMBERSHIPS: &str = "SELECT DISTINCT pg_get_userbyid(roleid)::text, pg_get_userbyid(member)::text, admin_option \
    FROM pg_auth_members m WHERE coalesce((to_jsonb(m)->>'inherit_option')::bool OR (to_jsonb(m)->>'set_option')::bool, true)";
/// The other predefined roles reach beyond the database that is moved.
const HARMLESS_GROUPS: [&str; 4] =
    ["pg_monitor", "pg_read_all_settings", "pg_read_all_stats", "pg_stat_scan_tables"];
const SETTINGS: &str = "SELECT coalesce(rolname::text, ''), setdatabase <> 0, split_part(entry, '=', 1), \
        substr(entry, strpos(entry, '=') + 1) \
    FROM pg_db_role_setting LEFT JOIN pg_roles r ON r.oid = setrole, unnest(setconfig) entry \
    WHERE setdatabase = (SELECT oid FROM pg_database WHERE datname = current_database()) OR setdatabase = 0 AND setrole <> 0";
/// The names of these columns depend on the version.
const LOCALE: &str = "SELECT pg_encoding_to_char(encoding)::text, datcollate::text, datctype::text, coalesce(j->>'datlocprovider', 'c'), \
        coalesce(j->>'datlocale', j->>'daticulocale', ''), coalesce(j->>'daticurules', '') \
    FROM pg_database d, to_jsonb(d) j WHERE datname = current_database()";
const NOT_EMPTY: &str = "SELECT pg_describe_object(o.tableoid, o.oid, 0) FROM ( \
        SELECT tableoid, oid, relnamespace FROM pg_class WHERE relkind IN ('r', 'p', 'v', 'm', 'f', 'S') \
        UNION ALL SELECT tableoid, oid, pronamespace FROM pg_proc \
        UNION ALL SELECT tableoid, oid, typnamespace FROM pg_type WHERE typtype IN ('d', 'e', 'r')) o \
    JOIN pg_namespace n ON n.oid = relnamespace WHERE nspname !~ '^pg_' AND nspname <> 'information_schema' \
        AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid) = (o.tableoid, o.oid) AND deptype IN ('e', 'i')) \
    UNION ALL SELECT 'large object ' || oid FROM pg_largeobject_metadata LIMIT 1";

/// What is done about the roles of the source.
#[derive(Default)]
pub(crate) struct RolePlan {
    statements: Vec<String>,
    pub created: BTreeSet<String>,
    /// They have `SUPERUSER`, `CREATEROLE` or `REPLICATION` at the source.
    pub weakened: Vec<String>,
    /// They are ordinary roles at the source, but superusers or Howdah's own here.
    pub strengthened: Vec<String>,
    /// As `MEMBER in GROUP`.
    pub omitted_memberships: Vec<String>,
}

/// A parameter of a role, of the database, or of a role in the database.
pub(crate) struct Setting {
    pub role: String,
    pub is_in_database: bool,
    pub name: String,
    value: String,
}

impl Setting {
    /// Only `FROM CURRENT` treats each list correctly. The other parameters would disturb the statement itself.
    fn statement(&self, target: &str) -> String {
        let (name, value) = (literal(&self.name), literal(&self.value));
        let quoted = identifier(&self.name);
        if self.name.ends_with("_libraries")
            || ["search_path", "temp_tablespaces"].contains(&self.name.as_str())
        {
            return format!(
                "SELECT pg_catalog.set_config({name}, {value}, true); ALTER {target} SET {quoted} FROM CURRENT"
            );
        }
        format!("ALTER {target} SET {quoted} = {value}")
    }
}

pub(crate) struct Locale {
    /// The options of `CREATE DATABASE`.
    options: String,
    /// Those of the C library.
    pub names: [String; 2],
    /// The first version of PostgreSQL that has its provider.
    needs_major: u32,
}

pub(crate) async fn locale(source: &Side) -> Result<Locale> {
    let row = source.rows(LOCALE).await?.pop().unwrap_or_default();
    let text = |column| row.text(column, "a locale");
    let mut options = format!(
        "ENCODING {} LC_COLLATE {} LC_CTYPE {}",
        literal(text(0)?),
        literal(text(1)?),
        literal(text(2)?)
    );
    let (provider, needs_major) = match (text(3)?, text(5)?) {
        ("i", "") => (format!("icu ICU_LOCALE {}", literal(text(4)?)), 15),
        ("i", rules) => {
            (format!("icu ICU_LOCALE {} ICU_RULES {}", literal(text(4)?), literal(rules)), 16)
        }
        ("b", _) => (format!("builtin BUILTIN_LOCALE {}", literal(text(4)?)), 17),
        _ => (String::new(), 0),
    };
    options.extend((needs_major > 0).then(|| format!(" LOCALE_PROVIDER {provider}")));
    Ok(Locale { options, names: [text(1)?.to_owned(), text(2)?.to_owned()], needs_major })
}

pub(crate) async fn settings(source: &Side) -> Result<Vec<Setting>> {
    let mut all = Vec::new();
    for row in source.rows(SETTINGS).await? {
        let text = |column| row.value::<String>(column, "a setting");
        all.push(Setting {
            role: text(0)?,
            is_in_database: row.flag(1, "a setting")?,
            name: text(2)?,
            value: text(3)?,
        });
    }
    Ok(all)
}

/// Whether this server accepts the setting, and whether it is safe to copy. Nothing is changed.
pub(crate) async fn is_portable(admin: &Side, setting: &Setting) -> Result<bool> {
    // These would end the fence of the new database, or lock clients out if a library is missing.
    let is_fence = setting.name == "default_transaction_read_only" && setting.role.is_empty();
    if is_fence
        || setting.name == "session_replication_role"
        || setting.name.ends_with("_libraries")
    {
        return Ok(false);
    }
    let is_accepted =
        admin.accepts(&format!("BEGIN; {}", setting.statement("ROLE CURRENT_USER"))).await?;
    admin.run("ROLLBACK").await?;
    Ok(is_accepted || setting.name == "role")
}

impl Job {
    pub(crate) async fn plan_roles(&self, source: &Side, admin: &Side) -> Result<RolePlan> {
        let config = self.node.configured();
        let own = config
            .own_roles()
            .into_iter()
            .chain(["howdah_pooler"])
            .map(str::to_owned)
            .collect::<Vec<_>>();
        let mighty = format!(
            "SELECT rolname FROM pg_roles WHERE rolsuper OR rolname = ANY ({})",
            sql_array(&own)
        );
        let mighty = BTreeSet::from_iter(admin.texts(&mighty).await?);
        let existing = BTreeSet::from_iter(admin.texts("SELECT rolname FROM pg_roles").await?);
        let superusers = source.texts("SELECT rolname FROM pg_roles WHERE rolsuper").await?;
        let (mut plan, mut moved) = (RolePlan::default(), BTreeSet::new());
        for row in source.rows(ROLES).await? {
            let name: String = row.value(0, "a role")?;
            if mighty.contains(&name) {
                plan.strengthened.extend((!superusers.contains(&name)).then_some(name));
                continue;
            }
            if !existing.contains(&name) {
                plan.statements.push(format!(
                    "CREATE ROLE {} {}",
                    identifier(&name),
                    row.text(1, "its attributes")?
                ));
                plan.weakened.extend(row.flag(2, "its attributes")?.then(|| name.clone()));
                plan.created.insert(name.clone());
            }
            moved.insert(name);
        }
        let pairs = async |side: &Side| -> Result<Vec<(String, String, bool)>> {
            let rows = side.rows(MEMBERSHIPS).await?;
            rows.iter()
                .map(|row| {
                    Ok((
                        row.value(0, "a group")?,
                        row.value(1, "a role")?,
                        row.flag(2, "an option")?,
                    ))
                })
                .collect()
        };
        let present: BTreeSet<_> =
            pairs(admin).await?.into_iter().map(|(group, member, _)| (group, member)).collect();
        for (group, member, is_admin) in pairs(source).await? {
            // A group that exists here can have rights in other databases.
            let is_safe =
                plan.created.contains(&group) || HARMLESS_GROUPS.contains(&group.as_str());
            if !moved.contains(&member) || present.contains(&(group.clone(), member.clone())) {
                continue;
            } else if is_safe {
                let option = if is_admin { " WITH ADMIN OPTION" } else { "" };
                plan.statements.push(format!(
                    "GRANT {} TO {}{option}",
                    identifier(&group),
                    identifier(&member)
                ));
            } else {
                plan.omitted_memberships.push(format!("{member} in {group}"));
            }
        }
        Ok(plan)
    }

    /// An object in the database here; `None` if that is empty or missing.
    pub(crate) async fn existing_object(&self, admin: &Side) -> Result<Option<String>> {
        if !admin
            .holds(&format!(
                "SELECT true FROM pg_database WHERE datname = {}",
                literal(&self.database)
            ))
            .await?
        {
            return Ok(None);
        }
        Ok(self.target().await?.texts(NOT_EMPTY).await?.pop())
    }

    pub(crate) async fn create_roles(&self, source: &Side, admin: &Side) -> Result<()> {
        let RolePlan { mut statements, created, .. } = self.plan_roles(source, admin).await?;
        for setting in settings(source).await? {
            if !setting.is_in_database
                && created.contains(&setting.role)
                && is_portable(admin, &setting).await?
            {
                statements.push(setting.statement(&format!("ROLE {}", identifier(&setting.role))));
                statements.push("SET LOCAL search_path = pg_catalog".to_owned());
            }
        }
        // One transaction, because a repetition would take a role that exists for complete.
        admin.run(&statements.join("; ")).await
    }

    /// Replaces an empty database, or that of an earlier attempt. The new one is read-only by default, and admits only superusers.
    pub(crate) async fn create_database(&self, source: &Side, admin: &Side) -> Result<()> {
        let (name, mark) =
            (identifier(&self.database), literal(&format!("howdah.migration={}", self.id)));
        let of_database =
            format!("(SELECT oid FROM pg_database WHERE datname = {})", literal(&self.database));
        let is_own = format!(
            "SELECT true FROM pg_db_role_setting WHERE setdatabase = {of_database} AND {mark} = ANY (setconfig)"
        );
        if admin.holds(&is_own).await? {
            self.drop_subscription(&self.target().await?).await?;
        } else if let Some(object) = self.existing_object(admin).await? {
            return Err(error(format!(
                "database {} is not empty here: it has the {object}",
                self.database
            )));
        }
        admin.run(&format!("DROP DATABASE IF EXISTS {name} WITH (FORCE)")).await?;
        let Locale { mut options, needs_major, .. } = locale(source).await?;
        if needs_major == 0 && self.postgres.install().major >= 15 {
            options += " LOCALE_PROVIDER libc";
        }
        admin
            .run(&format!("CREATE DATABASE {name} TEMPLATE template0 CONNECTION LIMIT 0 {options}"))
            .await?;
        let alter = format!("ALTER DATABASE {name} SET");
        admin
            .run(&format!(
                "{alter} default_transaction_read_only = on; {alter} howdah.migration = {}",
                self.id
            ))
            .await
    }

    /// This admits clients, so the tables must have their triggers.
    pub(crate) async fn copy_properties(&self, source: &Side, admin: &Side) -> Result<()> {
        admin.run(&source.texts(&self.properties()).await?.join("; ")).await
    }

    /// A query for the statements that give the database here the owner, the privileges and the comment of the source's.
    fn properties(&self) -> String {
        let name = literal(&self.database);
        format!(
            "WITH d AS (SELECT * FROM pg_database WHERE datname = current_database()) SELECT statement FROM ( \
             SELECT 1, format('ALTER DATABASE %1$I OWNER TO %2$I; ALTER DATABASE %1$I CONNECTION LIMIT %3$s; COMMENT ON DATABASE %1$I IS %4$L', \
                 {name}, pg_get_userbyid(datdba), datconnlimit, shobj_description(oid, 'pg_database')) FROM d \
             UNION ALL SELECT 2, format('REVOKE ALL ON DATABASE %I FROM PUBLIC', {name}) FROM d WHERE datacl IS NOT NULL \
             UNION ALL SELECT 3, format('GRANT %s ON DATABASE %I TO %s %s', privilege_type, {name}, \
                 CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END, CASE WHEN is_grantable THEN 'WITH GRANT OPTION' END) \
                 FROM d, aclexplode(datacl)) s(position, statement) ORDER BY position"
        )
    }

    /// They come last, because the subscription's workers would have them, too.
    pub(crate) async fn copy_settings(&self, source: &Side, target: &Side) -> Result<()> {
        let ordinary = BTreeSet::from_iter(
            target.texts("SELECT rolname FROM pg_roles WHERE NOT rolsuper").await?,
        );
        let database = format!("DATABASE {}", identifier(&self.database));
        for setting in settings(source).await?.iter().filter(|setting| setting.is_in_database) {
            let subject = match setting.role.as_str() {
                "" => database.clone(),
                role if ordinary.contains(role) => {
                    format!("ROLE {} IN {database}", identifier(role))
                }
                _ => continue,
            };
            if is_portable(target, setting).await? {
                target.run(&setting.statement(&subject)).await?;
            }
        }
        Ok(())
    }
}
