//! How much space and time a restore will need. The answers come from samples of the WAL.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use howdah_core::Lsn;
use howdah_core::cluster::backup::catalog::Catalog;
use howdah_pgdata::data::layout::entries;
use jiff::Timestamp;

use crate::plan::{Plan, Reader, Request, Sample};
use crate::recovery::working_segments;
use crate::{Engine, Result, timestamp};

/// The number of segments that stand for all that are replayed.
const SAMPLES: u64 = 8;
/// The start and the end of a recovery, and the stop and the start of the server.
const OVERHEAD: Duration = Duration::from_millis(1500);
/// What PostgreSQL needs to replay a record, and to read and write a megabyte of it.
const PER_RECORD: Duration = Duration::from_nanos(1000);
const PER_MEGABYTE: Duration = Duration::from_micros(1500);
const PAGE_BYTES: u64 = 8192;

#[derive(Clone, Copy, Debug)]
pub struct Forecast {
    /// The last commit that the restore will contain; `None` if it was not found.
    pub last_commit: Option<Timestamp>,
    pub wal_bytes: u64,
    /// For the data at the target, and for the segments that are being replayed.
    pub space_bytes: u64,
    pub duration: Duration,
}

/// # Errors
/// Fails if one of the samples cannot be read, because the recovery would then fail, too.
pub async fn forecast(
    reader: &Reader<'_, impl Engine>,
    (plan, request): (&Plan, &Request),
    catalog: &Catalog,
) -> Result<Forecast> {
    let site = reader.site;
    let size = plan.path.segment_size;
    let end = plan.end;
    let first = plan.backup.start.0 / size;
    let segments = end.segment - first + 1;
    let mut samples = Vec::new();
    let count = if request.skips_samples { 0 } else { SAMPLES.min(segments) };
    for nth in 0..count {
        let number = first + segments * (2 * nth + 1) / (2 * count);
        samples.push(reader.sample(&plan.path, number, &plan.target).await?);
    }
    let grown = data_bytes_at(site.data_dir, plan, catalog, Lsn((end.segment + 1) * size)).await?;
    let data_bytes = grown.max(plan.backup.bytes + growth_bytes(&samples));
    Ok(Forecast {
        last_commit: end.last_commit.map(|(at, _)| timestamp(at)),
        wal_bytes: segments * size,
        space_bytes: data_bytes + working_segments(site.jobs).min(segments + 1) * size,
        duration: OVERHEAD + files_time(plan, catalog) + wal_time(&samples, segments, site.jobs),
    })
}

/// Interpolates between the size of the backup, and that of the next one or of the present data.
async fn data_bytes_at(data_dir: &Path, plan: &Plan, catalog: &Catalog, at: Lsn) -> Result<u64> {
    let from = &plan.backup;
    let next = catalog.of_history(&plan.path).filter(|backup| backup.start > from.start).last();
    let (end, bytes) = match next.filter(|backup| backup.start >= at) {
        Some(next) => (next.start, next.bytes),
        None => {
            let dirs = ["base", "pg_tblspc"].map(|name| data_dir.join(name));
            let measure = move || dirs.iter().map(|dir| tree_bytes(dir, 4)).sum();
            (plan.reach.end, howdah_os::spawn_blocking(measure).await?)
        }
    };
    let share =
        at.min(end).bytes_since(from.start) as f64 / end.bytes_since(from.start).max(1) as f64;
    Ok(from.bytes + (bytes.saturating_sub(from.bytes) as f64 * share) as u64)
}

/// Files can disappear meanwhile.
fn tree_bytes(path: &Path, depth: u32) -> u64 {
    match path.metadata() {
        Ok(found) if found.is_file() => found.len(),
        Ok(_) if depth > 0 => {
            entries(path).unwrap_or_default().iter().map(|path| tree_bytes(path, depth - 1)).sum()
        }
        _ => 0,
    }
}

/// The pages between the first and the last new one of each relation. This also finds a table that was dropped later.
fn growth_bytes(samples: &[Sample]) -> u64 {
    let mut spans = BTreeMap::new();
    for (relation, (low, high)) in samples.iter().flat_map(|sample| &sample.new_pages) {
        let (first, last) = spans.entry(relation).or_insert((*low, *high));
        (*first, *last) = (*low.min(first), *high.max(last));
    }
    spans.values().map(|(first, last)| u64::from(last - first + 1) * PAGE_BYTES).sum()
}

/// A restore writes the files about as fast as a full backup has read them.
fn files_time(plan: &Plan, catalog: &Catalog) -> Duration {
    let full = catalog
        .backups
        .iter()
        .filter(|backup| backup.is_full)
        .min_by_key(|backup| backup.duration_ms / backup.bytes.div_ceil(1 << 20).max(1));
    // Its duration includes a checkpoint, and pauses of up to a second.
    let (ms, bytes) = full
        .map_or((0, 1), |backup| (backup.duration_ms.saturating_sub(1000), backup.bytes.max(1)));
    Duration::from_millis((ms as f64 * plan.backup.bytes as f64 / bytes as f64) as u64)
}

/// Segments are fetched in parallel, while earlier ones are replayed.
fn wal_time(samples: &[Sample], segments: u64, jobs: u32) -> Duration {
    let time = |sample: &Sample| {
        let replay = PER_RECORD * sample.records + PER_MEGABYTE * (sample.used_bytes >> 20) as u32;
        replay + sample.fetch_time / jobs.max(1)
    };
    let sum: Duration = samples.iter().map(time).sum();
    sum.mul_f64(segments as f64 / samples.len().max(1) as f64)
}
