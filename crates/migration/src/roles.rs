//! Makes the roles, their memberships and all settings as the source has them, or names the difference.
//!
//! A role that the migration has created follows the source until the end, or until `howdah apply` declares it. Any other role can
//! have rights in other databases, so it is only changed within the one that is moved.

use std::collections::{BTreeMap, BTreeSet};

use howdah_core::provision::access::{AccessLevel, group_name};
use howdah_pgdata::session::{identifier, literal};
use howdah_pgdata::versions::has_several_grantors;
use howdah_postgres::provision::{GROUP_COMMENT, MIGRATION_MARK};

use crate::job::Job;
use crate::settings::{self, Setting};
use crate::side::{Result, Side};

const ROLES: &str = "SELECT rolname, concat_ws(' ', CASE WHEN rolcanlogin THEN 'LOGIN' ELSE 'NOLOGIN' END, \
        CASE WHEN rolinherit THEN 'INHERIT' ELSE 'NOINHERIT' END, CASE WHEN rolcreatedb THEN 'CREATEDB' ELSE 'NOCREATEDB' END, \
        CASE WHEN rolbypassrls THEN 'BYPASSRLS' ELSE 'NOBYPASSRLS' END, 'CONNECTION LIMIT ' || rolconnlimit), \
        nullif(rolvaliduntil, 'infinity'), rolsuper, rolsuper OR rolcreaterole OR rolreplication, shobj_description(oid, 'pg_authid') \
    FROM pg_roles WHERE rolname !~ '^pg_'";
/// Before version 16, a membership has no options of its own. One with only `ADMIN` is what PostgreSQL gives a role's creator.
const MEMBERSHIPS: &str = "SELECT pg_get_userbyid(roleid), rolname, bool_or(admin_option), bool_or(inherits), bool_or(sets) \
    FROM pg_auth_members m JOIN pg_roles r ON r.oid = member, coalesce((to_jsonb(m)->>'inherit_option')::bool, rolinherit) inherits, \
        coalesce((to_jsonb(m)->>'set_option')::bool, true) sets \
    WHERE rolname !~ '^pg_' GROUP BY 1, 2 HAVING bool_or(inherits OR sets)";
/// The other predefined roles reach beyond the database that is moved.
const HARMLESS_GROUPS: [&str; 4] =
    ["pg_monitor", "pg_read_all_settings", "pg_read_all_stats", "pg_stat_scan_tables"];

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Role {
    attributes: String,
    valid_until: Option<String>,
    is_superuser: bool,
    /// It has `SUPERUSER`, `CREATEROLE` or `REPLICATION`.
    is_privileged: bool,
    comment: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Options {
    is_admin: bool,
    inherits: bool,
    sets: bool,
}

/// What one server has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Roles {
    roles: BTreeMap<String, Role>,
    /// By group and member.
    memberships: BTreeMap<(String, String), Options>,
    settings: Vec<Setting>,
    /// The id of the running migration that has created a role.
    marks: BTreeMap<String, String>,
}

#[derive(Default)]
pub(crate) struct RolePlan {
    statements: Vec<String>,
    /// The settings that are missing here, or have another value.
    pub settings: Vec<Setting>,
    pub created: BTreeSet<String>,
    /// Of these, the ones that have `SUPERUSER`, `CREATEROLE` or `REPLICATION` at the source.
    pub weakened: Vec<String>,
    /// They are ordinary roles at the source, but superusers or Howdah's own here.
    pub strengthened: Vec<String>,
    /// What has changed at the source, and is changed here, too.
    pub followed: Vec<String>,
    /// What stays different.
    pub differences: Vec<String>,
}

/// What the plan depends on, besides the roles of both sides.
struct Cluster<'a> {
    migration: String,
    own_roles: &'a [&'a str],
    /// The roles in `apply_file`, which decides their memberships.
    declared: BTreeSet<String>,
    has_options: bool,
}

impl Roles {
    pub async fn read(side: &Side, database: Option<&str>) -> Result<Self> {
        let mut all = Self::default();
        for row in side.rows(ROLES).await? {
            let role = Role {
                attributes: row.value(1, "its attributes")?,
                valid_until: row.maybe(2, "its end")?,
                is_superuser: row.flag(3, "its attributes")?,
                is_privileged: row.flag(4, "its attributes")?,
                comment: row.maybe(5, "its comment")?,
            };
            all.roles.insert(row.value(0, "a role")?, role);
        }
        for row in side.rows(MEMBERSHIPS).await? {
            let flag = |column| row.flag(column, "an option");
            let options = Options { is_admin: flag(2)?, inherits: flag(3)?, sets: flag(4)? };
            all.memberships.insert((row.value(0, "a group")?, row.value(1, "a role")?), options);
        }
        for setting in settings::read(side, database).await? {
            if setting.name == MIGRATION_MARK && !setting.role.is_empty() {
                all.marks.insert(setting.role, setting.value);
            } else if !setting.is_of_migration() {
                all.settings.push(setting);
            }
        }
        Ok(all)
    }

    /// Whether `howdah apply` has declared levels for this database, other than those that have come from the source.
    pub fn has_levels(&self, database: &str) -> bool {
        let of_database = group_name(database, None, AccessLevel::Read);
        self.roles.keys().any(|name| {
            let is_of_schema =
                name.strip_prefix(database).is_some_and(|rest| rest.starts_with('.'));
            self.is_level(name)
                && !self.marks.contains_key(name)
                && (*name == of_database || is_of_schema)
        })
    }

    pub fn is_level(&self, name: &str) -> bool {
        self.roles.get(name).is_some_and(|role| role.comment.as_deref() == Some(GROUP_COMMENT))
    }
}

struct Planner<'a> {
    there: &'a Roles,
    here: &'a Roles,
    cluster: &'a Cluster<'a>,
    plan: RolePlan,
}

impl Planner<'_> {
    fn is_mighty(&self, name: &str) -> bool {
        self.cluster.own_roles.contains(&name)
            || self.here.roles.get(name).is_some_and(|role| role.is_superuser)
    }

    fn is_moved(&self, name: &str) -> bool {
        self.there.roles.contains_key(name) && !self.is_mighty(name)
    }

    fn follows_source(&self, name: &str) -> bool {
        self.plan.created.contains(name)
            || self.here.marks.get(name) == Some(&self.cluster.migration)
    }

    fn plan_roles(&mut self) {
        for (name, role) in &self.there.roles {
            let (quoted, attributes) = (identifier(name), &role.attributes);
            let until = |time: &str| format!("VALID UNTIL {}", literal(time));
            match self.here.roles.get(name) {
                _ if self.is_mighty(name) => {
                    self.plan.strengthened.extend((!role.is_superuser).then(|| name.clone()))
                }
                None => {
                    self.plan.statements.push(format!(
                        "CREATE ROLE {quoted} {attributes} {}; COMMENT ON ROLE {quoted} IS {}; ALTER ROLE {quoted} SET {MIGRATION_MARK} = {}",
                        role.valid_until.as_deref().map(until).unwrap_or_default(),
                        role.comment.as_deref().map_or("NULL".to_owned(), literal),
                        self.cluster.migration
                    ));
                    self.plan.weakened.extend(role.is_privileged.then(|| name.clone()));
                    self.plan.created.insert(name.clone());
                }
                Some(own)
                    if (&own.attributes, &own.valid_until) == (attributes, &role.valid_until) => {}
                Some(own) => {
                    let words = attributes.split(' ').zip(own.attributes.split(' '));
                    let other = words.filter(|(there, here)| there != here).map(|(there, _)| there);
                    let mut other = Vec::from_iter(other.map(|word| match word.parse::<i32>() {
                        Ok(limit) => format!("CONNECTION LIMIT {limit}"),
                        Err(_) => word.to_owned(),
                    }));
                    if own.valid_until != role.valid_until {
                        let time = role.valid_until.as_deref().unwrap_or("infinity");
                        other.push(format!("VALID UNTIL '{time}'"));
                    }
                    let other = other.join(" ");
                    let text = format!("{name} has {other} at the source");
                    self.change(name, text, format!("ALTER ROLE {quoted} {other}"));
                }
            }
        }
        for (name, role) in &self.here.roles {
            let is_dropped = self.follows_source(name) && !self.there.roles.contains_key(name);
            if is_dropped && role.attributes.starts_with("LOGIN") {
                let text = format!("{name} was dropped at the source, and cannot log in");
                self.change(name, text, format!("ALTER ROLE {} NOLOGIN", identifier(name)));
            }
        }
    }

    fn change(&mut self, role: &str, text: String, statement: String) {
        if self.follows_source(role) {
            self.plan.statements.push(statement);
            self.plan.followed.push(text);
        } else {
            self.plan.differences.push(text);
        }
    }

    fn plan_memberships(&mut self) {
        let pairs = self.there.memberships.keys().chain(self.here.memberships.keys());
        for pair @ (group, member) in BTreeSet::from_iter(pairs) {
            let (wanted, present) =
                (self.there.memberships.get(pair), self.here.memberships.get(pair));
            let is_level =
                present.is_some() && self.here.is_level(group) && !self.follows_source(group);
            if wanted == present
                || is_level
                || !self.is_moved(member) && !self.follows_source(member)
            {
                continue;
            }
            let text = match (wanted, present) {
                (Some(_), None) => format!("{member} is in {group} only at the source"),
                (None, _) => format!("{member} is in {group} only here"),
                _ => format!("{member} is in {group} with other options"),
            };
            if self.cluster.declared.contains(member) {
                self.plan.differences.push(format!("{text}, as in_roles in apply_file says"));
                continue;
            }
            let is_harmless = HARMLESS_GROUPS.contains(&group.as_str());
            let may_change = match self.follows_source(member) {
                true => is_harmless || self.follows_source(group),
                false => present.is_none() && (is_harmless || self.plan.created.contains(group)),
            };
            if !may_change {
                self.plan.differences.push(text);
                continue;
            }
            if !self.plan.created.contains(group) && !self.plan.created.contains(member) {
                self.plan.followed.push(text);
            }
            let (group, member) = (identifier(group), identifier(member));
            self.plan.statements.extend(present.map(|_| format!("REVOKE {group} FROM {member}")));
            self.plan.statements.extend(wanted.map(|Options { is_admin, inherits, sets }| {
                let options = match (self.cluster.has_options, is_admin) {
                    (true, _) => format!("WITH ADMIN {is_admin}, INHERIT {inherits}, SET {sets}"),
                    (false, true) => "WITH ADMIN OPTION".to_owned(),
                    (false, false) => String::new(),
                };
                format!("GRANT {group} TO {member} {options}")
            }));
        }
    }

    fn plan_settings(&mut self) {
        let present = BTreeSet::from_iter(&self.here.settings);
        // A role's value in the database is read later, and replaces its general one.
        let mut wanted = BTreeMap::new();
        for setting in &self.there.settings {
            if !setting.role.is_empty() && !self.is_moved(&setting.role) {
                self.plan.differences.extend(
                    (!present.contains(setting)).then(|| format!("{setting} is not copied")),
                );
                continue;
            }
            let stays_general = self.follows_source(&setting.role) || present.contains(setting);
            let is_in_database = setting.is_in_database || !stays_general;
            let key = (&setting.role, &setting.name, is_in_database);
            wanted.insert(key, Setting { is_in_database, ..setting.clone() });
        }
        for setting @ Setting { role, name, is_in_database, .. } in &self.here.settings {
            let is_replaced = [*is_in_database, true]
                .iter()
                .any(|scope| wanted.contains_key(&(role, name, *scope)));
            if (role.is_empty() || self.is_moved(role)) && !is_replaced {
                self.plan.differences.push(format!("{setting} is set only here"));
            }
        }
        self.plan.settings =
            wanted.into_values().filter(|setting| !present.contains(setting)).collect();
    }
}

fn plan(there: &Roles, here: &Roles, cluster: &Cluster<'_>) -> RolePlan {
    let mut planner = Planner { there, here, cluster, plan: RolePlan::default() };
    planner.plan_roles();
    planner.plan_memberships();
    planner.plan_settings();
    planner.plan
}

impl Job {
    pub(crate) async fn roles_here(&self, admin: &Side) -> Result<Roles> {
        Roles::read(admin, Some(&self.database)).await
    }

    pub(crate) async fn plan_roles(&self, there: &Roles, admin: &Side) -> Result<RolePlan> {
        let (config, here) = (self.node.configured(), self.roles_here(admin).await?);
        let own_roles = Vec::from_iter(config.own_roles().into_iter().chain(["howdah_pooler"]));
        let cluster = Cluster {
            migration: self.id.to_string(),
            own_roles: &own_roles,
            declared: self.node.observations.declared_roles.lock().clone(),
            has_options: has_several_grantors(self.postgres.install().major),
        };
        Ok(plan(there, &here, &cluster))
    }

    async fn copy(&self, source: &Side, admin: &Side, is_last: bool) -> Result<Roles> {
        let there = Roles::read(source, None).await?;
        let RolePlan { mut statements, settings, .. } = self.plan_roles(&there, admin).await?;
        for setting in settings.iter().filter(|setting| is_last || !setting.is_in_database) {
            if setting.is_portable(admin).await? {
                statements.push(setting.statement(&self.database));
            }
        }
        // One transaction, because a membership in a new group is granted only once.
        admin.run(&statements.join("; ")).await.map(|()| there)
    }

    pub(crate) async fn copy_roles(&self, source: &Side, admin: &Side) -> Result<()> {
        self.copy(source, admin, false).await.map(drop)
    }

    /// The settings in the database come last, because the subscription's workers would have them, too. Returns what the source has.
    pub(crate) async fn copy_roles_and_settings(
        &self,
        source: &Side,
        target: &Side,
    ) -> Result<Roles> {
        self.copy(source, target, true).await
    }

    /// From now on, the roles are the cluster's own.
    pub(crate) async fn release_roles(&self, admin: &Side) -> Result<()> {
        for (role, id) in self.roles_here(admin).await?.marks {
            if id == self.id.to_string() {
                admin
                    .run(&format!("ALTER ROLE {} RESET {MIGRATION_MARK}", identifier(&role)))
                    .await?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
