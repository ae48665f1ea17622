//! What the [regular checks](crate::problems) have found, apart from problems.

use howdah_core::status::UnloggedTables;
use tokio::sync::watch;

use crate::server::clients::ClientActivity;
use crate::server::statistics::Statistics;

#[derive(Default)]
pub struct CheckResults {
    /// See `Problem::OtherCollation`; `None` until a server has answered.
    pub has_other_collation: watch::Sender<Option<bool>>,
    /// See `Problem::MissingExtensions`; `None` until a server has answered.
    pub missing_extensions: watch::Sender<Option<Vec<String>>>,
    pub(crate) statistics: watch::Sender<Statistics>,
    pub(crate) unlogged: watch::Sender<Option<UnloggedTables>>,
    /// `None` unless the server is a primary that answers.
    pub clients: watch::Sender<Option<ClientActivity>>,
    /// See `MemberFacts::read_only_databases`.
    pub read_only_databases: watch::Sender<Vec<String>>,
}

impl CheckResults {
    /// The result of the last search, which only the leader makes.
    pub fn unlogged_tables(&self) -> Option<UnloggedTables> {
        self.unlogged.borrow().clone()
    }

    /// Calls `read` with the latest statistics.
    pub fn with_statistics<T>(&self, read: impl FnOnce(&Statistics) -> T) -> T {
        read(&self.statistics.borrow())
    }
}
