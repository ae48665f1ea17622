//! The steps of a restore of tables: find the moment, restore it, and load what is missing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use howdah_core::Lsn;
use howdah_core::cluster::backup::Target;
use howdah_core::text::shell_option;
use howdah_migration::side::{Result, Side, error};
use howdah_pgdata::session::literal;
use howdah_pgdata::wal::walscan::{Detail, Meaning, Record};

use crate::job::{Job, Server, count, time};
use crate::load::has_rows;
use crate::names::{TableName, id_list};
use crate::table_search::{Commit, Loss, Mistake, TableSearch, id_hash};

/// This many large changes of a table are listed.
const LISTED: usize = 10;

/// What the leader says before the restore begins.
struct Present {
    database: u32,
    names: Vec<TableName>,
    /// For each name, the search and the size of a large change.
    searches: Vec<(TableSearch, u64)>,
}

impl Job {
    pub async fn restore_tables(&self) -> Result<()> {
        let Present { database, mut names, searches } =
            self.with_leader(|| self.ask_leader()).await?;
        let archived = self.flush().await?;
        let (target, commit) = match &self.order.target {
            Some(target) => (target.clone(), None),
            None => match self.find_commit(archived, (database, &mut names), searches).await? {
                Some(commit) => (Target::Lsn(commit.before()), Some(commit)),
                None => return Ok(()),
            },
        };
        let offer = self.plan(target, archived).await?;
        if self.order.dry_run {
            return Ok(());
        }
        let work = async {
            let sql = format!("SELECT datname FROM pg_database WHERE oid = {database}");
            let name = self.admin(Server::Private).await?.texts(&sql).await?.pop().ok_or_else(|| {
                error(format!("the present database {} did not exist at this target; restore the earlier one with --into, without --table", self.order.database))
            })?;
            Box::pin(self.load_tables((&name, &names), commit.as_ref())).await
        };
        Box::pin(self.with_private_server(offer, |id, _| id == database, work)).await
    }

    /// Refuses at once what would be refused after the restore.
    async fn ask_leader(&self) -> Result<Present> {
        let order = &self.order;
        let sql =
            format!("SELECT oid FROM pg_database WHERE datname = {}", literal(&order.database));
        let database = id_list(&self.admin(Server::Leader).await?, &sql).await?.pop_first().ok_or_else(|| {
            error(format!("the database {} does not exist; check the name, or restore all of it, without --table", order.database))
        })?;
        let leader = &self.session(Server::Leader, &order.database).await?;
        let relations = id_list(leader, "SELECT oid FROM pg_class").await?;
        let relations = Arc::new(BTreeSet::from_iter(relations.into_iter().map(id_hash)));
        let mut present = Present { database, names: Vec::new(), searches: Vec::new() };
        for written in &order.tables {
            let name = TableName::parse(leader, written).await?;
            if let Some(into) = &order.into {
                self.name_beside(leader, into, &name).await?;
            } else if !order.dry_run && exists_with_rows(leader, &name).await? {
                return Err(has_rows(written));
            }
            present.searches.push(name.search(leader, (database, &relations)).await?);
            present.names.push(name);
        }
        Ok(present)
    }

    /// Completes the names with their schemas. `None` for a dry run that has only listed changes.
    async fn find_commit(
        &self,
        archived: Lsn,
        (database, names): (u32, &mut [TableName]),
        mut searches: Vec<(TableSearch, u64)>,
    ) -> Result<Option<Commit>> {
        let archive = self.archive(archived).await?;
        let mut listed = vec![0; names.len()];
        let mut list_changes = |index: usize, (search, least_rows): &mut (TableSearch, u64)| {
            for change in search.changes.take(*least_rows).into_iter().take(LISTED - listed[index])
            {
                listed[index] += 1;
                self.say(format!(
                    "A commit deleted or updated {} of {}. The state before it: --at '{}'",
                    count(change.rows, "row"),
                    names[index].written,
                    time(change.at_micros - 1)
                ));
            }
        };
        let is_wanted = move |record: &Record| match (&record.meaning, &record.detail) {
            (Meaning::TransactionEnd { .. } | Meaning::Running(_), _) => true,
            (
                _,
                Some(
                    Detail::ChangedRow(file)
                    | Detail::InsertedRows(file)
                    | Detail::CreatedFile(file),
                ),
            ) => file.database == database,
            _ => false,
        };
        let visit = |record: Record| {
            for (index, search) in searches.iter_mut().enumerate() {
                search.0.add(&record);
                list_changes(index, search);
            }
            searches.iter().all(|(search, _)| search.found.is_some())
        };
        self.search(&archive, is_wanted, visit).await?;
        for (index, search) in searches.iter_mut().enumerate() {
            search.0.changes.running(&[]);
            list_changes(index, search);
        }

        let mut commits = BTreeMap::new();
        for (name, (search, _)) in names.iter_mut().zip(&searches) {
            let Some(loss) = self.judge(name, search, &archive.since())? else { return Ok(None) };
            name.schema = Some(loss.schema);
            commits
                .entry(loss.commit.start)
                .or_insert((loss.commit, Vec::new()))
                .1
                .push(shell_option("--table", &name.written));
        }
        if commits.len() > 1 {
            let steps =
                Vec::from_iter(commits.values().rev().map(|(_, options)| options.join(" ")));
            return Err(error(format!(
                "different commits have removed these tables, and one moment would lose the rows between them; restore with {}",
                steps.join(", and then with ")
            )));
        }
        Ok(commits.pop_first().map(|(_, (commit, _))| commit))
    }

    /// Reports the result of a search that has read the WAL `since` this time.
    fn judge(&self, name: &TableName, search: &TableSearch, since: &str) -> Result<Option<Loss>> {
        let written = &name.written;
        for at_micros in search.rewrites.iter().rev().take(LISTED) {
            self.say(format!(
                "A commit rewrote {written}. The state before it: --at '{}'",
                time(at_micros - 1)
            ));
        }
        let Some(loss) = search.found.clone() else {
            if search.nearest.is_empty() {
                return Err(error(format!(
                    "the database {} has no table {written}, and none was dropped since {since}, where the backups begin; check the \
                     name, which needs double quotes for capital letters, and the schema",
                    self.order.database
                )));
            }
            let text = format!(
                "no DROP or TRUNCATE of {written} was found since {since}; name the moment with --at"
            );
            if !self.order.dry_run {
                return Err(error(text));
            }
            self.say(format!("{text}."));
            return Ok(None);
        };
        let at = time(loss.commit.at_micros);
        let how = if loss.how == Mistake::Dropped { "dropped" } else { "truncated" };
        let place = if loss.schema == name.schema() {
            String::new()
        } else {
            format!(" in the schema {}", loss.schema)
        };
        self.say(format!("{written}{place} was {how} at {at}."));
        self.outcome.lock().lost_at = Some(at);
        // The table would silently get the rows of an earlier mistake.
        if search.changes.has_any && self.order.into.is_none() && !self.order.dry_run {
            return Err(error(format!(
                "{written} has had other rows after that, so the moment is unclear; name it with --at, or choose the one \
                 before it was {how} with --to-lsn {}",
                loss.commit.before()
            )));
        }
        Ok(Some(loss))
    }
}

async fn exists_with_rows(leader: &Side, name: &TableName) -> Result<bool> {
    if name.id(leader).await?.is_none() {
        return Ok(false);
    }
    leader.holds(&format!("SELECT true FROM {} LIMIT 1", name.qualified())).await
}
