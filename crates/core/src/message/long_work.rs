//! The work of a client, as an operator reads it.

use std::time::Duration;

use super::duration;
use crate::status::{ClientSession, LongWork, WorkKind};

impl std::fmt::Display for LongWork {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let ClientSession { pid, user, database, application } = &self.session;
        let what = match self.kind {
            WorkKind::Transaction => "a transaction",
            WorkKind::IdleTransaction => "an idle transaction",
            WorkKind::IndexBuild => "an index build",
            WorkKind::Load => "a load with COPY",
        };
        let application =
            if application.is_empty() { String::new() } else { format!("{application}, ") };
        let age = duration(Duration::from_secs(self.age_s));
        write!(f, "{what} that began {age} ago ({application}process {pid}, {user} in {database})")
    }
}
