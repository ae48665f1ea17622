//! What the [regular checks](crate::problems) have found, apart from problems.

pub(crate) mod outcomes;
pub mod statistics;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;

use howdah_core::cluster::fitness::Findings;
use howdah_core::status::{Clients, LongWork, OwnSettings, UnloggedTables};
use tokio::sync::{Notify, watch};

use outcomes::Outcomes;
use statistics::Statistics;

#[derive(Default)]
pub struct CheckResults {
    /// What decides whether the member is fit to lead.
    pub findings: watch::Sender<Findings>,
    pub outcomes: Outcomes,
    /// With all values, including secret ones. `None` until a running server has answered.
    pub own_settings: watch::Sender<Option<OwnSettings>>,
    pub(crate) server_started: Notify,
    /// The start time of the last server whose databases were tried.
    pub(crate) databases_checked: watch::Sender<u64>,
    /// `Configuration::write_count` before the last check of the parameters.
    pub(crate) settings_checked: watch::Sender<Option<u64>>,
    pub(crate) tls_files: watch::Sender<TlsFiles>,
    pub(crate) statistics: watch::Sender<Statistics>,
    pub(crate) unlogged: watch::Sender<Option<UnloggedTables>>,
    /// On the leader: the subscriptions with `synchronous_commit = off`. `None` until it has looked.
    pub async_subscriptions: watch::Sender<Option<BTreeSet<String>>>,
    /// The databases whose indexes were built with another collation than this machine's.
    pub(crate) other_collations: watch::Sender<BTreeSet<String>>,
    /// The `xmin` of each database's row in `pg_database`.
    pub(crate) database_rows: watch::Sender<BTreeMap<String, String>>,
    /// The server has just become the primary, and the first check of its databases may still close some.
    pub(crate) is_newly_open: AtomicBool,
    /// `None` unless the server is a primary that answers.
    pub clients: watch::Sender<Option<ClientActivity>>,
    pub long_work: watch::Sender<Vec<LongWork>>,
    /// See `MemberFacts::read_only_databases`.
    pub read_only_databases: watch::Sender<Vec<String>>,
}

impl CheckResults {
    pub fn update_findings(&self, update: impl FnOnce(&mut Findings)) {
        self.findings.send_if_modified(|findings| {
            let before = findings.clone();
            update(findings);
            *findings != before
        });
    }

    /// The result of the last search, which only the leader makes.
    pub fn unlogged_tables(&self) -> Option<UnloggedTables> {
        self.unlogged.borrow().clone()
    }

    /// Calls `read` with the latest statistics.
    pub fn with_statistics<T>(&self, read: impl FnOnce(&Statistics) -> T) -> T {
        read(&self.statistics.borrow())
    }
}

/// The user's files that the server reads.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TlsFiles {
    pub all: Vec<PathBuf>,
    pub certificate: Option<PathBuf>,
}

/// The result of the last check of a primary.
#[derive(Clone, Debug, Default)]
pub struct ClientActivity {
    pub clients: Clients,
    /// The last statement of each blocker. It can contain secrets, and is not part of the status.
    pub queries: BTreeMap<i32, String>,
}
