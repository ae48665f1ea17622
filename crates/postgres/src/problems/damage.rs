//! Reports that PostgreSQL has found a page with an invalid checksum.

use howdah_core::Problem;
use howdah_core::cluster::Unfit;
use howdah_core::status::Detector;
use howdah_pgdata::files;

use crate::local::LocalPostgres;

/// PostgreSQL forgets its count of failures in a recovery, so this file in the data directory remembers them until the data is
/// replaced. Copies and backups omit a file with this prefix.
const MARKER: &str = "pgsql_tmp.damaged_pages";

pub(crate) async fn report(postgres: &LocalPostgres, has_new_failure: bool) {
    let marker = postgres.data_dir().join(MARKER);
    let check = move || {
        if has_new_failure
            && !marker.exists()
            && let Err(why) = files::write_atomic(&marker, b"", 0o600)
        {
            tracing::warn!(%why, "cannot record that a page is damaged");
        }
        (has_new_failure || marker.exists())
            .then(|| Problem::ChecksumFailures { marker: marker.display().to_string() })
    };
    if let Ok(problem) = howdah_os::spawn_blocking(check).await {
        let problems = &postgres.context.problems;
        let of_backups = [
            Detector::DamagedPages,
            Detector::MissingPages,
            Detector::SecondStore(Box::new(Detector::DamagedPages)),
        ];
        let is_damaged =
            problem.is_some() || of_backups.into_iter().any(|detector| problems.has(detector));
        postgres.checks.update_findings(|findings| findings.set(Unfit::DamagedPages, is_damaged));
        problems.set(Detector::Checksums, problem);
    }
}
