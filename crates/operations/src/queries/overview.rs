//! What the web page and `howdah top` show.

use std::collections::BTreeMap;
use std::time::Duration;

use howdah_core::Epoch;
use howdah_core::report::overview::Overview;
use howdah_core::text::plain;
use howdah_node::clock;
use howdah_pki::Role;
use howdah_postgres::local::LocalPostgres;
use howdah_rpc::access::{Caller, Principal};

use crate::local::Local;

/// A leader that does not answer must not hold up the page.
const QUERIES_LIMIT: Duration = Duration::from_millis(400);

/// Only an admin gets the statements of the blocking sessions, and only `with_queries`.
pub async fn answer(local: &Local, caller: &Caller, epoch: Epoch, with_queries: bool) -> Overview {
    let mut overview = local.node.with_view(|view| view.overview(clock::wall(), epoch));
    overview.clients.add_history(&local.node.observations.clients.lock());
    overview.may_operate = caller.has_role(Role::Operator);
    if let Principal::Authenticated(subject) = &caller.principal {
        overview.user = plain(&subject.name);
    }
    if with_queries && caller.has_role(Role::Admin) && !overview.clients.blockers.is_empty() {
        let mut queries = blocking_queries(local).await;
        for blocker in &mut overview.clients.blockers {
            blocker.query = queries.remove(&blocker.pid).unwrap_or_default();
        }
    }
    overview
}

/// The last statements of the leader's blocking sessions; none if it does not answer.
pub(crate) async fn blocking_queries(local: &Local) -> BTreeMap<i32, String> {
    let node = &local.node;
    match node.state().held().map(|record| &record.holder) {
        Some(leader) if *leader == node.me => own_queries(local.postgres.as_deref()),
        Some(leader) => match node.remote(leader) {
            Ok(mut remote) => remote.blocking_queries(QUERIES_LIMIT).await.unwrap_or_default(),
            Err(_) => BTreeMap::new(),
        },
        None => BTreeMap::new(),
    }
}

pub(crate) fn own_queries(postgres: Option<&LocalPostgres>) -> BTreeMap<i32, String> {
    let queries = postgres
        .and_then(|postgres| Some(postgres.checks.clients.borrow().as_ref()?.queries.clone()));
    queries.into_iter().flatten().map(|(pid, query)| (pid, shown(&query))).collect()
}

/// The statement in one line. A password can follow its keyword in many forms, so the rest is removed.
fn shown(query: &str) -> String {
    const KEYWORD: &str = "password";
    let line = plain(&query.split_whitespace().collect::<Vec<_>>().join(" "));
    match line.to_ascii_lowercase().find(KEYWORD) {
        Some(start) => format!("{} [removed]", &line[..start + KEYWORD.len()]),
        None => line,
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn statements_are_one_line_without_passwords() {
        assert_eq!(
            super::shown("UPDATE größe\n\tSET a = '\u{1b}'"),
            "UPDATE größe SET a = '\\u{1b}'"
        );
        assert_eq!(
            super::shown("ALTER ROLE ä PassWord $x$hunter2"),
            "ALTER ROLE ä PassWord [removed]"
        );
    }
}
