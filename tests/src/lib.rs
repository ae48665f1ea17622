//! Starts clusters of the built program with real PostgreSQL servers and injects faults, for the end-to-end tests, the
//! chaos test and the benchmarks.
//!
//! Each test has its own cluster, with its own ports on the loopback interface or its own network namespaces.
//! Its files are below `$HOWDAH_TEST_ROOT`. PostgreSQL runs as user `postgres` if the tests run as root.
//!
//! All processes that a test starts end with it, even if it panics. They are identified by their parents and by
//! the directories of the test, never by name alone, so that no other process is killed.

pub mod backups;
pub mod checks;
pub mod clients;
pub mod cluster;
pub mod faults;
pub mod gray;
pub mod heavy;
pub mod keys;
pub mod member;
pub mod net;
pub mod options;
pub mod patroni;
mod post_mortem;
pub mod process;
pub mod programs;
pub mod seeded_rng;
pub mod spec;
pub mod test_env;
pub mod versions;

pub use clients::proxy_clients::ProxyClients;
pub use clients::writer::{Ack, Writer};
pub use faults::disks::Disks;
pub use faults::fault::Fault;
pub use faults::power::Machine;
pub use faults::volume::Volume;
pub use programs::haproxy::Haproxy;
pub use programs::pgbouncer::Pgbouncer;

pub use cluster::Cluster;
pub use member::Member;
pub use options::Options;
pub use test_env::{TestEnv, check_speed, skip, wait_for, wait_up_to};

/// Asks one cluster several questions in turn, which saves the start of a cluster for each.
///
/// A question is an asynchronous function that takes the cluster, and the value after `with` if there is one. The
/// cluster is healthy when a question begins, and [`Member::log`] returns only what was logged since then. A question
/// undoes what would disturb the later ones.
#[macro_export]
macro_rules! ask {
    ($cluster:ident $(with $value:expr)?, $question:path $(, $($later:tt)*)?) => {
        $cluster.begin_question(stringify!($question)).await?;
        let answer = Box::pin($question(&mut $cluster $(, $value)?)).await;
        anyhow::Context::context(answer, stringify!($question))?;
        $crate::ask!($cluster $(with $value)?, $($($later)*)?);
    };
    ($cluster:ident $(with $value:expr)?,) => {};
}
