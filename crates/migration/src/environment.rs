//! Runs the user's code with the settings that the source gives to its users.

use std::collections::BTreeMap;

use howdah_pgdata::session::{identifier, literal};
use howdah_postgres::provision::MIGRATION_MARK;

use crate::catalog::RELATIONS;
use crate::settings::{self, Setting};
use crate::side::{Result, Side};

/// The server's own values of the parameters that change what a statement computes. The value of Howdah's role would hide one.
const OF_SERVER: &str = "SELECT name, CASE WHEN EXISTS (SELECT FROM pg_db_role_setting JOIN pg_roles r ON r.oid = setrole, \
        unnest(setconfig) entry WHERE rolname = session_user AND split_part(entry, '=', 1) = name) THEN boot_val ELSE reset_val END \
    FROM pg_settings WHERE name IN ('search_path', 'TimeZone', 'DateStyle', 'IntervalStyle', 'lc_monetary', 'lc_numeric', 'lc_time', \
        'default_text_search_config', 'bytea_output', 'extra_float_digits', 'xmloption', 'xmlbinary', 'timezone_abbreviations') \
    UNION ALL VALUES ('row_security', 'on')";
/// Parameters whose names contain these would disturb Howdah's session, and change no result.
const OF_SESSION: [&str; 7] =
    ["_timeout", "_libraries", "transaction_", "session_", "client_", "synchronous_", "exit_on_"];
/// The functions that constraints, indexes and generated columns call, if they depend on the caller's `search_path`.
const UNPINNED: &str = "SELECT oid FROM pg_proc WHERE oid >= 16384 AND prokind = 'f' \
    AND prolang NOT IN (SELECT oid FROM pg_language WHERE lanname IN ('c', 'internal')) \
    AND NOT EXISTS (SELECT FROM unnest(proconfig) entry WHERE entry LIKE 'search_path=%') \
    AND oid IN (SELECT refobjid FROM pg_depend WHERE refclassid = 'pg_proc'::regclass \
        AND classid = ANY ('{pg_constraint, pg_class, pg_attrdef, pg_statistic_ext}'::regclass[]))";
/// These would change which rows or values are accepted.
const NOT_LENT: [&str; 4] = ["search_path", "row_security", "xmloption", MIGRATION_MARK];
const NOT_POPULATED: &str = "55000";

pub(crate) struct Environment {
    of_server: BTreeMap<String, String>,
    /// Those with the lowest precedence come first.
    settings: Vec<Setting>,
    owner: String,
}

/// Each materialized view that has rows at the source, with its owner, after those that it reads directly.
pub(crate) async fn populated_views(source: &Side, target: &Side) -> Result<Vec<(String, String)>> {
    let sql = format!(
        "SELECT name, pg_get_userbyid(relowner) FROM {RELATIONS} WHERE relkind = 'm' AND relispopulated"
    );
    let mut owners = source.pairs(&sql).await?;
    let views = format!("SELECT name FROM {RELATIONS} WHERE relkind = 'm' ORDER BY oid");
    Ok(target.texts(&views).await?.iter().filter_map(|name| owners.remove_entry(name)).collect())
}

fn set_local(name: &str, value: &str) -> String {
    format!("SELECT pg_catalog.set_config({}, {}, true)", literal(name), literal(value))
}

impl Environment {
    pub async fn of(source: &Side) -> Result<Self> {
        let mut settings = settings::read(source, None).await?;
        settings.retain(|setting| {
            setting.name != "role" && !OF_SESSION.iter().any(|part| setting.name.contains(part))
                || setting.name.contains('.')
        });
        settings.sort_by_key(|setting| (!setting.role.is_empty(), setting.is_in_database));
        let owner =
            "SELECT pg_get_userbyid(datdba) FROM pg_database WHERE datname = current_database()";
        Ok(Self {
            of_server: source.pairs(OF_SERVER).await?,
            settings,
            owner: source.value(owner).await?,
        })
    }

    fn values_of(&self, role: &str) -> BTreeMap<String, String> {
        let own =
            self.settings.iter().filter(|setting| setting.role.is_empty() || setting.role == role);
        let mut values = self.of_server.clone();
        values.extend(own.map(|setting| (setting.name.clone(), setting.value.clone())));
        values
    }

    /// The statements that give the present transaction the settings of this role.
    async fn enter(&self, target: &Side, role: &str) -> Result<String> {
        let mut statements = Vec::new();
        for (name, value) in self.values_of(role) {
            // The notes name a value that this server refuses.
            let set = set_local(&name, &value);
            statements.extend(target.accepts(&set).await?.then_some(set));
        }
        Ok(statements.join("; "))
    }

    pub async fn enter_as_owner(&self, target: &Side) -> Result<String> {
        self.enter(target, &self.owner).await
    }

    /// The statement `first` precedes the refresh in its transaction.
    pub async fn refresh(
        &self,
        target: &Side,
        (view, owner): (&str, &str),
        first: &str,
    ) -> Result<()> {
        let settings = self.enter(target, owner).await?;
        target
            .run_when_unlocked(&format!("{settings}; {first}; REFRESH MATERIALIZED VIEW {view}"))
            .await
    }

    /// A view can also read another one through a function. That shows only as an error, while the other one has no rows.
    pub async fn refresh_all(&self, source: &Side, target: &Side) -> Result<()> {
        let mut open = populated_views(source, target).await?;
        for (view, _) in &open {
            target
                .run_when_unlocked(&format!("REFRESH MATERIALIZED VIEW {view} WITH NO DATA"))
                .await?;
        }
        while !open.is_empty() {
            let (count, mut failure) = (open.len(), Ok(()));
            for (view, owner) in std::mem::take(&mut open) {
                match self.refresh(target, (&view, &owner), "").await {
                    Err(why) if why.has_code(NOT_POPULATED) => {
                        failure = Err(why);
                        open.push((view, owner));
                    }
                    result => result?,
                }
            }
            if open.len() == count {
                return failure;
            }
        }
        Ok(())
    }

    /// Until the end, the subscription and pg_restore compute generated columns, indexes and constraints with the settings of the
    /// database's owner. Both log in as the superuser.
    pub async fn lend(&self, target: &Side, database: &str) -> Result<()> {
        for (name, value) in self.values_of(&self.owner) {
            let computes = self.of_server.contains_key(&name) || name.contains('.');
            if computes
                && !NOT_LENT.contains(&&*name)
                && target.accepts(&set_local(&name, &value)).await?
            {
                let role = format!("ROLE CURRENT_USER IN DATABASE {}", identifier(database));
                target
                    .run(&format!("ALTER {role} SET {} = {}", identifier(&name), literal(&value)))
                    .await?;
            }
        }
        self.pin_functions(target).await
    }

    /// Both always have an empty `search_path`, so the functions that they call get their own.
    async fn pin_functions(&self, target: &Side) -> Result<()> {
        let path = self.values_of(&self.owner).remove("search_path").unwrap_or_default();
        let path = path.replace("\"$user\"", &identifier(&self.owner));
        let path = literal(format!("{path}, pg_temp").trim_start_matches([',', ' ']));
        let functions = format!("SELECT oid, oid::regprocedure FROM ({UNPINNED}) f");
        for (id, function) in target.pairs(&functions).await? {
            let sql = format!(
                "SELECT set_config('search_path', {path}, true); ALTER FUNCTION {function} SET search_path FROM CURRENT; \
                 SET LOCAL search_path = pg_catalog; INSERT INTO howdah_migration.pinned SELECT oid, proconfig FROM pg_proc WHERE oid = {id}"
            );
            target.run(&sql).await?;
        }
        Ok(())
    }
}

/// Undoes [`Environment::lend`]. A function that the operator has changed meanwhile stays as it is.
pub(crate) async fn take_back(target: &Side, database: &str) -> Result<()> {
    if !target.holds("to_regclass('howdah_migration.pinned') IS NOT NULL").await? {
        return Ok(());
    }
    target
        .run(&format!("ALTER ROLE CURRENT_USER IN DATABASE {} RESET ALL", identifier(database)))
        .await?;
    let sql = "SELECT DISTINCT format('ALTER FUNCTION %s RESET search_path', oid::regprocedure) \
        FROM howdah_migration.pinned JOIN pg_proc ON (oid, proconfig) = (id, config)";
    target.run_each(sql).await
}
