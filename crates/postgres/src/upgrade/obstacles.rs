//! What an upgrade would damage or lose, although `pg_upgrade` accepts it. Each text includes its remedy.

use std::path::Path;

use howdah_core::Problem;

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
    found.extend(of_debian(&data_dir).map(|(_, problem)| problem.to_string()));
    Ok(found)
}

fn of_debian(data_dir: &Path) -> Option<(u32, Problem)> {
    let (major, file) = crate::conf::adopted_conf::debian_cluster(data_dir)?;
    Some((major, Problem::DebianCluster { major, file: file.display().to_string() }))
}

/// The problem of a machine on which Debian lists the data under a version that it no longer has.
pub async fn outdated_debian_cluster(postgres: &LocalPostgres) -> Option<Problem> {
    let data_dir = postgres.data_dir();
    let find = move || of_debian(&data_dir).zip(crate::install::data_major(&data_dir));
    let ((listed, problem), major) = crate::spawn_blocking(find).await.ok()??;
    (listed != major).then_some(problem)
}
