//! What the servers of a member need.

use std::sync::Arc;

use howdah_node::NodeHandle;
use howdah_postgres::local::LocalPostgres;

#[derive(Clone)]
pub struct Local {
    pub node: Arc<NodeHandle>,
    /// A witness has none.
    pub postgres: Option<Arc<LocalPostgres>>,
}
