//! What an upgrade would damage or lose, although `pg_upgrade` accepts it. Each text includes its remedy.

use super::survey::Needs;
use crate::data::control::ControlData;
use crate::server::local::{LocalPostgres, RequestError};

/// Each member asks this of its own machine and server.
pub(super) async fn of_member(
    postgres: &LocalPostgres,
    needs: &Needs,
) -> Result<Vec<String>, RequestError> {
    let (mut found, data_dir, me) =
        (Vec::new(), postgres.data_dir(), &postgres.context.config.name);
    let control = ControlData::read(postgres.install(), &data_dir).await?;
    if let Some(are_on) = needs.has_checksums.filter(|it| *it != control.data_checksums) {
        let (state, option) = if are_on { ("off", "--enable") } else { ("on", "--disable") };
        found.push(format!(
            "data checksums are {state}, unlike on the leader; run `howdah fence {me}`, there \
             `pg_checksums {option} -D {}`, and `howdah unfence {me}`",
            data_dir.display()
        ));
    }
    Ok(found)
}
