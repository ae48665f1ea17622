//! The table of problems, with one file for each section. `howdah doctor`, the summary, the web page, notifications and
//! docs/problems.md derive from it.
//!
//! A row consists of a comment for docs/problems.md, the code, the severity, how the problem is
//! [announced](super::Announce), the pattern that selects the row, the message, and the remedy. Programs compare the codes, so
//! a released code never changes.
//!
//! The page shows `{path}` as `PATH`, so choose names that a user understands. It omits values whose names begin with an
//! underscore. `{member}` is the name of the member that has the problem.

mod backups;
mod certificates;
mod cluster;
mod configuration;
mod connections;
mod disks;
mod member_state;
mod own;
mod replication;
mod slots;

use super::{
    Announce, Definition, Description, SeverityRule, kind_of_ids, memory_options, more_databases,
    overrides, step_before_vacuum, store_remedy,
};
use crate::cluster::backup::{BackupProblem as Backup, StoreTask};
use crate::cluster::plans::new_defaults::Unchosen;
use crate::message::{postgres_version, seconds as time};
use crate::status::problem::{ArchiveObstacle, ProxyFault, SlotProblem, VolumeState};
use crate::status::{Problem, SettingDifferences};
use crate::text::{list, shell_option, shell_word, sql_name};

use backups::rows as backups;
use certificates::rows as certificates;
use cluster::rows as cluster;
use configuration::rows as configuration;
use connections::rows as connections;
use disks::rows as disks;
use member_state::rows as member_state;
use own::rows as own;
use replication::rows as replication;
use slots::rows as slots;

// Each section adds its rows, and passes them to the next macro in this list. All rows must reach `problems!` together, because
// they form one enum and one `match`.
cluster! { [member_state disks configuration connections replication slots backups certificates own problems] }
