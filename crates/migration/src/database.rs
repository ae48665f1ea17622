//! Creates the database as the source has it. pg_dump does not cover that.

use std::collections::BTreeSet;

use howdah_pgdata::session::{identifier, literal};
use howdah_postgres::provision::{MIGRATION_MARK, restore_levels};

use crate::job::Job;
use crate::side::{Result, Side, error};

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

/// The owner, the limit and each privilege of the session's database: a text, and the role that it concerns.
pub(crate) async fn properties(side: &Side) -> Result<BTreeSet<(String, String)>> {
    let sql = "WITH d AS (SELECT * FROM pg_database WHERE datname = current_database()) SELECT 'the owner', pg_get_userbyid(datdba)::text FROM d \
         UNION ALL SELECT 'the connection limit', datconnlimit::text FROM d \
         UNION ALL SELECT privilege_type || ' for', CASE grantee WHEN 0 THEN 'PUBLIC' ELSE pg_get_userbyid(grantee)::text END \
         FROM d, aclexplode(coalesce(datacl, acldefault('d', datdba))) WHERE grantee <> datdba";
    let rows = side.rows(sql).await?;
    rows.iter().map(|row| Ok((row.value(0, "a property")?, row.value(1, "its value")?))).collect()
}

impl Job {
    /// An object in the database here; `None` if that is empty or missing.
    pub(crate) async fn existing_object(&self) -> Result<Option<String>> {
        let Some(target) = self.existing_target().await? else { return Ok(None) };
        Ok(target.texts(NOT_EMPTY).await?.pop())
    }

    /// The statement that creates the database. It admits only superusers.
    pub(crate) fn creation(&self, locale: &Locale) -> String {
        let is_libc = locale.needs_major == 0 && self.postgres.install().major >= 15;
        format!(
            "CREATE DATABASE {} TEMPLATE template0 CONNECTION LIMIT 0 {} {}",
            identifier(&self.database),
            locale.options,
            if is_libc { "LOCALE_PROVIDER libc" } else { "" }
        )
    }

    /// Replaces an empty database, or that of an earlier attempt. The new one is read-only by default.
    pub(crate) async fn create_database(&self, source: &Side, admin: &Side) -> Result<()> {
        let (name, mark) =
            (identifier(&self.database), literal(&format!("{MIGRATION_MARK}={}", self.id)));
        let of_database =
            format!("(SELECT oid FROM pg_database WHERE datname = {})", literal(&self.database));
        let is_own = format!(
            "SELECT true FROM pg_db_role_setting WHERE setdatabase = {of_database} AND {mark} = ANY (setconfig)"
        );
        if admin.holds(&is_own).await? {
            self.drop_subscription(&self.target().await?).await?;
        } else if let Some(object) = self.existing_object().await? {
            return Err(error(format!(
                "database {} is not empty here: it has the {object}",
                self.database
            )));
        }
        admin.run(&format!("DROP DATABASE IF EXISTS {name} WITH (FORCE)")).await?;
        admin.run(&self.creation(&locale(source).await?)).await?;
        let alter = format!("ALTER DATABASE {name} SET");
        admin
            .run(&format!(
                "{alter} default_transaction_read_only = on; {alter} {MIGRATION_MARK} = {}",
                self.id
            ))
            .await
    }

    /// This admits clients, so the tables must have their triggers.
    pub(crate) async fn copy_properties(&self, source: &Side, admin: &Side) -> Result<()> {
        admin.run(&source.texts(&self.property_statements()).await?.join("; ")).await
    }

    /// A query for the statements that give the database here the owner, the privileges and the comment of the source's.
    fn property_statements(&self) -> String {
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

    /// Gives the database the levels that `howdah apply` has declared for the empty one, whose groups have outlived it.
    pub(crate) async fn keep_levels(&self, admin: &Side) -> Result<()> {
        if !self.roles_here(admin).await?.has_levels(&self.database) {
            return Ok(());
        }
        self.await_standbys(admin).await?;
        let config = self.node.configured();
        Box::pin(restore_levels(&self.postgres, &self.database, &config.own_roles()))
            .await
            .map_err(error)
    }

    /// What differs in the owner and the privileges of the database, apart from those of Howdah's roles and groups.
    pub(crate) async fn other_properties(
        &self,
        source: &Side,
        target: &Side,
    ) -> Result<Vec<String>> {
        let (there, here) = (properties(source).await?, properties(target).await?);
        let (roles, config) = (self.roles_here(target).await?, self.node.configured());
        let mut differences = Vec::new();
        for (one, other, side) in [(&there, &here, "at the source"), (&here, &there, "here")] {
            for (what, role) in one.difference(other) {
                if !roles.is_level(role) && !config.own_roles().contains(&role.as_str()) {
                    differences.push(format!("the database has {what} {role} only {side}"));
                }
            }
        }
        Ok(differences)
    }
}
