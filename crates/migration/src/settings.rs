//! The parameters of roles and of the database.

use howdah_pgdata::session::{identifier, literal};
use howdah_postgres::provision::MIGRATION_MARK;

use crate::side::{Result, Side};

/// A parameter of a role, of the database, or of a role in the database.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Setting {
    /// Empty for all roles.
    pub role: String,
    pub is_in_database: bool,
    pub name: String,
    pub value: String,
}

/// It omits the value, which can be a secret.
impl std::fmt::Display for Setting {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let all = if self.is_in_database { "the database" } else { "all roles" };
        let owner = if self.role.is_empty() { all } else { &self.role };
        write!(f, "{} of {owner}", self.name)
    }
}

/// Those in `database`, or else in that of the session, and those for all databases.
pub(crate) async fn read(side: &Side, database: Option<&str>) -> Result<Vec<Setting>> {
    let sql = format!(
        "SELECT coalesce(rolname::text, ''), setdatabase <> 0, split_part(entry, '=', 1), substr(entry, strpos(entry, '=') + 1) \
         FROM pg_db_role_setting LEFT JOIN pg_roles r ON r.oid = setrole, unnest(setconfig) entry \
         WHERE setdatabase = (SELECT oid FROM pg_database WHERE datname = {}) OR setdatabase = 0",
        database.map_or("current_database()".to_owned(), literal)
    );
    let mut all = Vec::new();
    for row in side.rows(&sql).await? {
        let text = |column| row.value::<String>(column, "a setting");
        let is_in_database = row.flag(1, "a setting")?;
        all.push(Setting { role: text(0)?, is_in_database, name: text(2)?, value: text(3)? });
    }
    all.sort();
    Ok(all)
}

impl Setting {
    /// Whether it closes the database, or says which migration has created something.
    pub fn is_of_migration(&self) -> bool {
        self.name == MIGRATION_MARK
            || self.name == "default_transaction_read_only" && self.role.is_empty()
    }

    pub fn statement(&self, database: &str) -> String {
        let (role, database) = (identifier(&self.role), identifier(database));
        self.statement_for(&match (self.role.is_empty(), self.is_in_database) {
            (true, _) => format!("DATABASE {database}"),
            (false, true) => format!("ROLE {role} IN DATABASE {database}"),
            (false, false) => format!("ROLE {role}"),
        })
    }

    /// Only `FROM CURRENT` treats each list correctly. The other parameters would disturb the statement itself.
    fn statement_for(&self, subject: &str) -> String {
        let (name, value) = (identifier(&self.name), literal(&self.value));
        if ["search_path", "temp_tablespaces"].contains(&self.name.as_str()) {
            return format!(
                "SELECT pg_catalog.set_config('{}', {value}, true); ALTER {subject} SET {name} FROM CURRENT; \
                 SET LOCAL search_path = pg_catalog",
                self.name
            );
        }
        format!("ALTER {subject} SET {name} = {value}")
    }

    /// Whether this server accepts it, and whether it is safe to copy. Nothing is changed.
    pub async fn is_portable(&self, admin: &Side) -> Result<bool> {
        // These would end the fence of the new database, or lock clients out if a library is missing.
        if self.name == "session_replication_role" || self.name.ends_with("_libraries") {
            return Ok(false);
        }
        let is_accepted =
            admin.accepts(&format!("BEGIN; {}", self.statement_for("ROLE CURRENT_USER"))).await?;
        admin.run("ROLLBACK").await?;
        Ok(is_accepted || self.name == "role")
    }
}
