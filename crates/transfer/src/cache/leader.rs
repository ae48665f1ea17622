//! Finds the pages that a server has in `shared_buffers` or in the kernel's cache.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};

use howdah_pgdata::data::kept_pages::{PIECE_PAGES, PageSet};
use howdah_pgdata::data::page::{PAGE_BYTES, SEGMENT_BYTES};
use howdah_pgdata::session::{Session, SessionError};

use super::{CachedFile, Pages, count, resident};
use crate::listing::{self, Relation};
use crate::{TransferError, blocking, message};

/// If fewer pages are outside the kernel's cache, it does not matter which of them are in `shared_buffers`.
const FEW_PAGES: u64 = (64 << 20) / PAGE_BYTES as u64;
const SEGMENT_PAGES: u64 = SEGMENT_BYTES / PAGE_BYTES as u64;
const WHAT: &str = "the shared buffers";

/// The function exists only in a transaction that is rolled back. Each row has 64 pages.
const BUFFERS: &str = "BEGIN;
CREATE FUNCTION pg_temp.buffers() RETURNS SETOF record LANGUAGE C AS '$libdir/pg_buffercache', 'pg_buffercache_pages';
DECLARE buffers NO SCROLL CURSOR FOR
SELECT CASE space WHEN 1664 THEN 'global' WHEN 1663 THEN 'base/' || db
         ELSE format('pg_tblspc/%s/PG_%s_%s/%s', space, current_setting('server_version_num')::int / 10000,
                     (SELECT catalog_version_no FROM pg_control_system()), db) END
       || '/' || file || (ARRAY['', '_fsm', '_vm', '_init'])[fork + 1], block / 64 * 64, bit_or(1::int8 << (block % 64)::int)
FROM pg_temp.buffers() AS b (id int, file oid, space oid, db oid, fork int2, block int8, is_dirty bool, uses int2, pins int)
WHERE file IS NOT NULL GROUP BY space, db, file, fork, block / 64 ORDER BY space, db, file, fork, block / 64";

pub(super) fn encode(name: &Path, pages: &[PageSet]) -> Result<Vec<u8>, TransferError> {
    let body = Vec::from_iter(pages.iter().flat_map(|set| set.to_le_bytes()));
    message::encode(&CachedFile { name: name.into() }, &body, body.len() > 256)
}

/// One message for each file with cached pages. Those for `shared_buffers` come first, because a standby may lack the memory
/// for all. The session is opened only if it is needed, and must be that of a superuser.
pub async fn survey(
    data_dir: PathBuf,
    major: u32,
    session: impl Future<Output = Result<Session, SessionError>>,
) -> Result<Vec<Vec<u8>>, TransferError> {
    let (of_kernel, other_pages) = blocking(move || of_kernel(&data_dir, major)).await?;
    if other_pages < FEW_PAGES {
        return Ok(of_kernel);
    }
    // The kernel forgets a page that PostgreSQL keeps for long.
    let buffers = async { of_buffers(session.await?).await }.await;
    let mut all = buffers.unwrap_or_else(|why| {
        tracing::debug!(%why, "cannot read the list of shared buffers");
        Vec::new()
    });
    all.extend(of_kernel);
    Ok(all)
}

/// Also returns the number of pages that are not cached.
fn of_kernel(data_dir: &Path, major: u32) -> Result<(Vec<Vec<u8>>, u64), TransferError> {
    let (mut messages, mut others) = (Vec::new(), 0);
    for entry in listing::list(data_dir, major)? {
        if entry.bytes == 0 || Relation::of(entry.path()).is_none() {
            continue;
        }
        // The file may have been removed.
        let file = File::open(data_dir.join(entry.path()));
        let Ok((pages, all)) = file.and_then(|file| resident::cached_pages(&file)) else {
            continue;
        };
        others += all - count(&pages);
        if count(&pages) > 0 {
            messages.push(encode(entry.path(), &pages)?);
        }
    }
    Ok((messages, others))
}

async fn of_buffers(session: Session) -> Result<Vec<Vec<u8>>, TransferError> {
    session.execute(BUFFERS).await?;
    let mut messages = Vec::new();
    let mut current: BTreeMap<PathBuf, Pages> = BTreeMap::new();
    loop {
        let rows = session.rows("FETCH 2000 FROM buffers").await?.concat();
        let mut last = None;
        for row in &rows {
            let (block, bits): (u64, i64) = (row.value(1, WHAT)?, row.value(2, WHAT)?);
            let (relation, page) = (row.text(0, WHAT)?, block % SEGMENT_PAGES);
            let name = match block / SEGMENT_PAGES {
                0 => PathBuf::from(relation),
                segment => format!("{relation}.{segment}").into(),
            };
            let pages = current.entry(last.insert(name).clone()).or_default();
            let piece = (page / PIECE_PAGES) as usize;
            pages.resize(pages.len().max(piece + 1), 0);
            pages[piece] |= PageSet::from(bits.cast_unsigned()) << (page % PIECE_PAGES);
        }
        // The next rows can continue the last file.
        for (name, pages) in current.extract_if(.., |name, _| Some(name) != last.as_ref()) {
            messages.push(encode(&name, &pages)?);
        }
        if rows.is_empty() {
            session.execute("ROLLBACK").await?;
            return Ok(messages);
        }
    }
}
