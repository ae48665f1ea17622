//! Finds the standbys that are connected to the primary, but confirm no WAL.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::cluster::sync::Standby;
use crate::ids::{BootInstant, Lsn};
use crate::safety_rules::safety_rules;

/// For each standby that lacks WAL: the position that it has confirmed, and since when it has lacked WAL at this position.
#[derive(Clone, Debug, Default)]
pub(super) struct Silence(BTreeMap<Standby, (Lsn, BootInstant)>);

impl Silence {
    /// Removes the standbys that have confirmed nothing for `limit`, although they had not reached the end of the WAL. The leader
    /// then treats them as disconnected, until they confirm more.
    pub fn remove_silent(
        &mut self,
        standbys: &mut BTreeMap<Standby, Lsn>,
        end: Lsn,
        now: BootInstant,
        limit: Duration,
    ) {
        self.0.retain(|standby, (confirmed, _)| standbys.get(standby) == Some(&*confirmed));
        standbys.retain(|standby, confirmed| {
            *confirmed >= end
                || !safety_rules().silent_standbys
                || now.since(self.0.entry(standby.clone()).or_insert((*confirmed, now)).1) < limit
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::DataId;

    #[test]
    fn a_standby_that_is_idle_or_slow_is_not_silent() {
        let mut silence = Silence::default();
        for (second, confirmed, end, counts) in [
            (0, 1, 1, true),
            (60, 1, 9, true),
            (64, 2, 9, true),
            (68, 2, 9, true),
            (69, 2, 9, false),
            (70, 2, 9, false),
            (71, 3, 9, true),
        ] {
            let mut standbys =
                [(Standby { member: "n2".into(), data_id: DataId(1) }, Lsn(confirmed))].into();
            let now = BootInstant(0) + Duration::from_secs(second);
            silence.remove_silent(&mut standbys, Lsn(end), now, Duration::from_secs(5));
            assert_eq!(!standbys.is_empty(), counts, "after {second} s");
        }
    }
}
