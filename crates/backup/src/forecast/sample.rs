//! What a single segment says about a restore.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use howdah_core::Lsn;
use howdah_core::cluster::backup::Target;
use howdah_postgres::files;
use howdah_postgres::walscan::{Meaning, Record};

use crate::plan::Plan;
use crate::recovery::{Site, stops_before};
use crate::{Engine, Result, file_name, wal};

#[derive(Clone, Debug, Default)]
pub(super) struct Sample {
    /// The segment could not be read.
    pub is_unknown: bool,
    /// A transaction ends in it.
    pub has_times: bool,
    pub passes_target: bool,
    /// Before the target.
    pub last_commit: Option<u64>,
    /// The lowest and the highest new page of each relation.
    pub new_pages: BTreeMap<[u32; 3], (u32, u32)>,
    pub records: u32,
    pub used_bytes: u64,
    pub fetch_time: Duration,
}

impl Sample {
    fn add(&mut self, record: &Record, target: &Target, segment: Lsn) {
        self.has_times |= matches!(record.meaning, Meaning::TransactionEnd { .. });
        self.passes_target |= stops_before(target, record);
        if self.passes_target {
            return;
        }
        (self.records, self.used_bytes) = (self.records + 1, record.start.bytes_since(segment));
        match record.meaning {
            Meaning::TransactionEnd { at_micros, is_commit: true, .. } => {
                self.last_commit = Some(at_micros);
            }
            Meaning::NewPage { relation, block } => {
                let (low, high) = self.new_pages.entry(relation).or_insert((block, block));
                (*low, *high) = (block.min(*low), block.max(*high));
            }
            _ => {}
        }
    }
}

/// Reads each segment at most once.
pub(super) struct Sampler<'a, E> {
    site: &'a Site<'a, E>,
    plan: &'a Plan,
    scratch: &'a Path,
    known: BTreeMap<u64, Sample>,
}

impl<'a, E: Engine> Sampler<'a, E> {
    pub fn new(site: &'a Site<'a, E>, plan: &'a Plan, scratch: &'a Path) -> Self {
        Self { site, plan, scratch, known: BTreeMap::new() }
    }

    pub async fn get(&mut self, number: u64) -> &Sample {
        if !self.known.contains_key(&number) {
            // The target can be before a damaged segment.
            let sample = self.read(number).await.unwrap_or_else(|why| {
                tracing::warn!(%why, "cannot read a segment for the plan of a restore");
                Sample { is_unknown: true, ..Sample::default() }
            });
            self.known.insert(number, sample);
        }
        &self.known[&number]
    }

    async fn read(&self, number: u64) -> Result<Sample> {
        let (path, target) = (&self.plan.path, self.plan.target.clone());
        let segment = path.segment(Lsn(number * path.segment_size));
        let (name, began) = (file_name(segment, path.segment_size), Instant::now());
        let file = self.scratch.join(&name);
        wal::fetch(self.site.engine, self.site.data_dir, &name, &file).await?;
        let sample = Sample { fetch_time: began.elapsed(), ..Sample::default() };
        let add = move |sample: &mut Sample, record| sample.add(&record, &target, segment.lsn);
        let read = wal::fold((self.scratch, path), (segment, self.site.install.major), sample, add);
        let sample = read.await?;
        files::remove_if_there(&file)?;
        Ok(sample)
    }
}
