//! An operator who changes the cluster-wide settings or the tags during the faults.

use howdah_core::cluster::Unfit;
use howdah_core::cluster::command::RequestSwitchover;
use howdah_core::cluster::settings::NotStrict;
use howdah_core::cluster::settings_history::ChangeSettings;
use howdah_core::cluster::sync::Mode;
use howdah_core::report::FailbackWatch;
use howdah_core::status::{Failback, FailbackStage};
use howdah_core::{Settings, WallTime};

use crate::sim::Sim;

impl Sim {
    /// Lets an operator change `ttl` and the settings of synchronous replication during the faults.
    #[must_use]
    pub fn with_changing_settings(mut self) -> Self {
        self.first_settings = Some(self.state.settings.clone());
        self
    }

    /// Changes the settings every five seconds on average.
    pub(crate) fn change_settings(&mut self) {
        if self.first_settings.is_none() || !self.chance.once_in(100) {
            return;
        }
        let mut settings = self.state.settings.clone();
        match self.chance.between(0, 7) {
            0 => settings.synchronous_mode = Mode::Off,
            1 => settings.synchronous_mode = Mode::On,
            2 => settings.synchronous_mode = Mode::Quorum,
            3 => {
                settings.synchronous_mode_strict ^= true;
                // In every second version, strict mode follows the members instead of being off.
                let is_unset = self.state.settings_history.version().is_multiple_of(2)
                    && self.state.feature_level >= howdah_core::level::V0_7_0;
                settings.not_strict =
                    if is_unset { NotStrict::Unset } else { NotStrict::Inherited };
            }
            4 => settings.synchronous_node_count = 3 - settings.synchronous_node_count,
            5 => settings.ttl_ms = self.chance.between(6_000, 20_000),
            _ => settings.ttl_ms = 5_000,
        }
        let (name, command) = (self.any_member(), self.change_to(settings).into());
        self.propose(&name, None, command);
    }

    /// Lets an operator change the tags `replicatefrom` and `clonefrom` during the faults. Loops occur, too. Members also
    /// become unfit to lead, and fit again.
    #[must_use]
    pub fn with_cascading(mut self) -> Self {
        self.changes_tags = true;
        self
    }

    pub(crate) fn change_tags(&mut self) {
        if !self.changes_tags || !self.chance.once_in(100) {
            return;
        }
        let (name, upstream, clonefrom) =
            (self.any_member(), self.any_member(), self.chance.once_in(2));
        let unfit = self.chance.once_in(2).then(|| Unfit::ALL[self.chance.index_of(&Unfit::ALL)]);
        self.record(format!(
            "{name}: replicatefrom {upstream}, clonefrom {clonefrom}, unfit {unfit:?}"
        ));
        self.tag(&name, |tags| {
            tags.other.retain(|tag, _| Unfit::ALL.iter().all(|kind| kind.tag() != tag));
            tags.other.extend(unfit.map(|kind| (kind.tag().to_owned(), "true".to_owned())));
            tags.clonefrom = clonefrom;
            tags.other.insert("replicatefrom".to_owned(), upstream.0);
        });
    }

    /// After the faults, the operator returns to the first settings.
    pub(crate) fn restore_settings(&mut self) {
        if let Some(first) = self.first_settings.clone().filter(|it| *it != self.state.settings) {
            self.commit(self.change_to(first).into());
        }
    }

    pub(crate) fn change_to(&self, settings: Settings) -> ChangeSettings {
        let (seen, by) = (self.state.settings_history.version(), "an operator".to_owned());
        let Settings { ttl_ms, synchronous_mode, synchronous_mode_strict, .. } = &settings;
        let count = settings.synchronous_node_count;
        let keys =
            format!("ttl {ttl_ms}, {synchronous_mode} {count}, strict {synchronous_mode_strict}");
        ChangeSettings { seen, settings, keys, by, at: WallTime(0), is_of_data: false }
    }
}

impl Sim {
    /// Gives the last member a higher priority. With `failback_after`, each leader then switches over to it, as its agent would.
    #[must_use]
    pub fn with_preferred_member(mut self) -> Self {
        self.failback = Some(FailbackWatch::default());
        self
    }

    pub(crate) fn fail_back(&mut self) {
        let (Some(mut watch), Some(preferred)) =
            (self.failback.clone(), self.names.last().cloned())
        else {
            return;
        };
        if self.state.priority(&preferred) == Some(1) {
            self.tag(&preferred, |tags| tags.failover_priority = 2);
        }
        let Some(from) = self.state.first_upstream().cloned() else { return };
        let seen =
            self.with_view(&from, |view| (watch.observe(view, WallTime(0)), view.state.epoch()));
        if let Some((Some(Failback { member: to, stage: FailbackStage::Due }), epoch)) = seen {
            let command = RequestSwitchover { epoch, from: from.clone(), to, at: WallTime(0) };
            self.propose(&from, None, command.into());
            watch = FailbackWatch::default();
        }
        self.failback = Some(watch);
    }
}
