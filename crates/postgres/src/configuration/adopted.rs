//! The access rules that have come with the data, and those that are in force for clients.

use howdah_config::cluster::INITIAL_HBA;
use howdah_pgdata::conf::hba::{DEFAULT_LINES, HbaMode, render_hba};
use howdah_pgdata::conf::{adopted_hba, hba_includes, of_source};
use howdah_pgdata::create::initdb::NEW_DATA;
use howdah_pgdata::files;

use super::Configuration;
use crate::error::RequestError;

impl Configuration {
    /// Called before the HBA file is written.
    pub(super) fn adopt_access_rules(&self) -> Result<(), RequestError> {
        let state = self.context.state();
        let history = &state.settings_history;
        let first = history.versions.front().map_or(&state.settings, |first| &first.settings);
        // Lines in `bootstrap.dcs` take precedence over the data's own. If the cluster has begun with other lines than this
        // member's `bootstrap`, they can be from there.
        if self.context.bootstrap_hba() != Some(&first.pg_hba) {
            return Ok(());
        }
        let data_dir = self.context.data_dir();
        // The lines of `howdah init` were not chosen for roles that exist already.
        let is_unchosen = first.pg_hba == INITIAL_HBA && !history.hba_was_changed;
        Ok(adopted_hba::mark_if_new(&data_dir, is_unchosen)?)
    }

    /// Called just before this member's data becomes the cluster's first. It may be that of another cluster of Howdah.
    pub fn adopt_files_of_other_cluster(&self) -> Result<(), RequestError> {
        let data_dir = self.context.data_dir();
        let is_restored =
            self.context.config.backup.as_ref().is_some_and(|backup| backup.first_data.is_some());
        // The archive has the settings of a backup.
        if !is_restored {
            if files::exists(&data_dir.join(NEW_DATA))? {
                return Ok(());
            }
            of_source::keep_parameters_of_other_cluster(&data_dir)?;
        }
        if self.context.bootstrap_hba().is_some_and(|lines| *lines == INITIAL_HBA) {
            let if_unknown = if is_restored { &INITIAL_HBA[..] } else { &DEFAULT_LINES };
            adopted_hba::keep_lines_of_other_cluster(&data_dir, &INITIAL_HBA, if_unknown)?;
        }
        Ok(())
    }

    /// The lines of the data's own `pg_hba.conf`, if they are in force.
    pub fn adopted_hba(&self) -> Result<Option<Vec<String>>, RequestError> {
        if !self.may_use_adopted_hba() {
            return Ok(None);
        }
        Ok(adopted_hba::lines(&self.context.data_dir(), "pg_hba.conf")?)
    }

    /// The lines that PostgreSQL has while it admits clients, with those of the files that they include.
    pub fn lines_for_clients(&self) -> Result<Vec<String>, RequestError> {
        let mut settings = self.settings();
        if let Some(lines) = self.adopted_hba()? {
            settings.hba = lines;
        }
        self.refused.lock().leave_out(&mut settings);
        self.admit_client_ca(&mut settings)?;
        let text = render_hba(HbaMode::Open, &settings)?;
        Ok(hba_includes::expand(&text, &self.context.data_dir())?)
    }
}
