//! The metrics of backups. They have samples only on members with a section `backup`.

use howdah_core::WallTime;
use howdah_core::cluster::backup::stores::StoreName;
use howdah_core::cluster::backup::{Archive, BACKUP, Done, StoreTask};
use howdah_core::status::{BackupFacts, ClusterView};

use super::Page;

pub(super) fn render(page: &mut Page<'_>, view: &ClusterView<'_>) {
    let backups = &view.state.backups;
    let is_configured = view.own.backups.is_some();
    let mut gauge = |metric: &str, help: &str, value: f64| {
        page.head(metric, "gauge", help);
        if is_configured {
            page.sample(metric, &[], value);
        }
    };
    let mut time = |name: &str, help: &str, at: Option<WallTime>| {
        let help = format!("{help}, in seconds since 1970; 0 if there is none");
        gauge(
            &format!("howdah_{name}_timestamp_seconds"),
            &help,
            at.unwrap_or_default().0 as f64 / 1000.0,
        );
    };
    for (name, task) in [("backup", BACKUP), ("drill", StoreTask::Drill)] {
        let last = |is_ok: bool| {
            backups
                .results_of(&task)
                .find(|ended| ended.result.is_ok() == is_ok)
                .map(|ended| ended.at)
        };
        time(
            &format!("{name}_last_success"),
            &format!("End of the last {name} that has succeeded"),
            last(true),
        );
        time(
            &format!("{name}_last_failure"),
            &format!("End of the last {name} that has failed"),
            last(false),
        );
    }
    let archive = backups.foremost();
    time(
        "wal_archive_last",
        "When the last segment was archived",
        archive.map(|archive| archive.archived_at),
    );
    time("recoverable_since", "Earliest time that can be restored", view.recoverable_since());
    gauge(
        "howdah_wal_archive_pending_files",
        "Complete segments that are not archived yet",
        view.waiting_segments() as f64,
    );
    let has_gap = archive.is_some_and(|archive| archive.gap.is_some());
    gauge(
        "howdah_wal_archive_gap",
        "1 if the archive has a gap after the last full backup",
        f64::from(u8::from(has_gap)),
    );
    let recovery_ms = match backups.last_success(&StoreTask::Drill).map(|ended| &ended.result) {
        Some(Ok(Done::Drilled { recovery_ms, .. })) => *recovery_ms,
        _ => 0,
    };
    gauge(
        "howdah_drill_duration_seconds",
        "Duration of the recovery in the last drill that has succeeded",
        recovery_ms as f64 / 1000.0,
    );
    render_size(page, view);
    render_stores(page, view);
}

fn render_size(page: &mut Page<'_>, view: &ClusterView<'_>) {
    let stored = match view.state.backups.last_success(&BACKUP).map(|ended| &ended.result) {
        Some(Ok(Done::BackedUp { stored_bytes, .. })) if view.own.backups.is_some() => {
            Some(*stored_bytes as f64)
        }
        _ => None,
    };
    page.optional("howdah_backup_size_bytes", "Size of the last backup in the store", stored);
}

fn render_stores(page: &mut Page<'_>, view: &ClusterView<'_>) {
    let backups = &view.state.backups;
    let mut gauge = |metric: &str, help: &str, value: &dyn Fn(&Archive) -> f64| {
        page.head(metric, "gauge", help);
        for (name, facts) in [StoreName::First, StoreName::Second]
            .into_iter()
            .zip(view.own.backups.iter().flat_map(BackupFacts::stores))
        {
            if let Some(archive) = backups.archive_in(Some(&facts.destination)) {
                page.sample(metric, &[("store", name.as_str())], value(archive));
            }
        }
    };
    gauge("howdah_store_pending_files", "Complete segments that this store lacks", &|archive| {
        view.segments_waiting_for(archive) as f64
    });
    gauge(
        "howdah_store_backup_timestamp_seconds",
        "End of the last backup to this store, in seconds since 1970; 0 if there is none",
        &|archive| {
            let last = backups
                .results_in(&archive.destination, &BACKUP)
                .find(|ended| ended.result.is_ok());
            last.map_or(0.0, |ended| ended.at.0 as f64 / 1000.0)
        },
    );
}
