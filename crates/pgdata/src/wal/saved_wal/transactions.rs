//! Lists the transactions in saved WAL, with pg_waldump.

use howdah_core::Lsn;

use super::{Manifest, Save, Transaction, segment_of};
use crate::install::Install;
use crate::wal::history;
use crate::wal::walscan::WalScan;

/// Limit of the transactions that a manifest lists. All commits are counted.
const MAX_LISTED: usize = 100_000;
/// How pg_waldump begins the description of a record.
const LINE_START: &str = "rmgr: ";

/// Where the saved WAL begins. This is after the fork point if a checkpoint has removed segments.
fn saved_from(manifest: &Manifest, segment_size: u64) -> Lsn {
    let segments = manifest.files.iter().filter_map(|name| segment_of(name, segment_size));
    let first = segments.map(|(_, number)| Lsn(number * segment_size)).min();
    first.unwrap_or_default().max(manifest.fork.lsn)
}

/// Failures are only recorded in the manifest: the copied WAL matters more than the list.
pub(super) async fn list_transactions(install: &Install, save: &Save, manifest: &mut Manifest) {
    let start = saved_from(manifest, save.segment_size);
    if start > save.fork.lsn {
        manifest.unread = Some(format!("PostgreSQL had already removed the WAL before {start}"));
    }
    let dump = install
        .tool("pg_waldump")
        .arg("--rmgr=Transaction")
        .path_arg("--path", &save.dest_dir)
        .arg(format!("--timeline={}", save.end.timeline))
        .arg(format!("--start={start}"))
        .arg(format!("--end={}", save.end.lsn));
    match dump.run_unchecked(|_| ()).await {
        Ok(done) => {
            let history =
                history::read_history(&save.data_dir, save.end.timeline).unwrap_or_default();
            let wal = WalScan {
                wal_dir: save.dest_dir.clone(),
                segment_size: save.segment_size,
                system_identifier: None,
                history: &history,
                timeline: save.end.timeline,
            };
            for transaction in transactions_in(&done.stdout, |lsn| wal.record_data(lsn)) {
                // Records before the fork point are not diverged. This is only a safeguard, because
                // `--start` already excludes them.
                if transaction.lsn.parse::<Lsn>().is_ok_and(|lsn| lsn < save.fork.lsn) {
                    continue;
                }
                manifest.commits += u64::from(transaction.kind.starts_with("COMMIT"));
                if manifest.transactions.len() < MAX_LISTED {
                    manifest.transactions.push(transaction);
                }
            }
            if !done.status.success() {
                manifest.unread = Some(done.message);
            }
        }
        Err(error) => manifest.unread = Some(error.to_string()),
    }
}

/// The transactions in the output of pg_waldump. It prints the name of a prepared transaction unchanged, so a client can
/// choose a name that looks like further lines. The raw record, from `read_record`, shows how many to skip.
fn transactions_in(
    output: &str,
    read_record: impl Fn(Lsn) -> Option<Vec<u8>>,
) -> impl Iterator<Item = Transaction> {
    let mut lines = output.lines().filter(|line| line.starts_with(LINE_START));
    std::iter::from_fn(move || {
        let transaction = lines.find_map(transaction_of)?;
        if transaction.kind == "PREPARE" {
            let data = transaction.lsn.parse().ok().and_then(&read_record).unwrap_or_default();
            let parts = data.split(|byte| *byte == b'\n').skip(1);
            let imitated = parts.filter(|part| part.starts_with(LINE_START.as_bytes())).count();
            lines.by_ref().take(imitated).for_each(drop);
        }
        Some(transaction)
    })
}

/// Parses `rmgr: Transaction len ..., tx: 7, lsn: 0/3, prev 0/2, desc: COMMIT 2026-...`.
pub fn transaction_of(line: &str) -> Option<Transaction> {
    let after = |mark: &str| line.split_once(mark).map(|(_, rest)| rest.trim_start());
    let first = |text: &str| text.split([',', ' ']).next().unwrap_or_default().to_owned();
    let (kind, detail) = after("desc:")?.split_once(' ')?;
    Some(Transaction {
        xid: first(after("tx:")?).parse().ok()?,
        lsn: first(after("lsn:")?),
        kind: kind.to_owned(),
        detail: detail.trim().to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use howdah_core::{Position, Timeline};

    use super::*;

    #[test]
    fn parses_lines_of_pg_waldump() {
        let line = "rmgr: Transaction len (rec/tot):     34/    34, tx:        732, \
            lsn: 0/03000148, prev 0/03000110, desc: COMMIT 2026-01-05 10:11:12.1 UTC";
        let transaction = transaction_of(line).unwrap();
        assert_eq!((transaction.xid, transaction.kind.as_str()), (732, "COMMIT"));
        assert_eq!(transaction.lsn.parse(), Ok(Lsn(0x0300_0148)));
        assert!(transaction.detail.starts_with("2026-01-05"));
        assert_eq!(transaction_of("pg_waldump: error: desc: x"), None);
    }

    #[test]
    fn name_of_a_prepared_transaction_cannot_add_transactions() {
        let line = |xid, what| format!("rmgr: Transaction tx: {xid}, lsn: 0/{xid}0, desc: {what}");
        let name = format!("x\n{}\ny", line(8, "COMMIT never"));
        let prepare = format!("PREPARE gid {name}: now");
        let output = format!("{}\n{}\n", line(7, &prepare), line(9, "COMMIT now"));
        let record = |lsn| (lsn == Lsn(0x70)).then(|| format!("\0\0{name}\0").into_bytes());
        let xids: Vec<u32> = transactions_in(&output, record).map(|one| one.xid).collect();
        assert_eq!(xids, [7, 9]);
    }

    #[test]
    fn transactions_are_listed_from_the_first_segment_that_exists() {
        let fork = Position { timeline: Timeline(1), lsn: Lsn(0x0300_0148) };
        for (segment, start) in
            [("000000010000000000000003", 0x0300_0148), ("000000010000000000000005", 0x0500_0000)]
        {
            let files = vec!["00000002.history".to_owned(), segment.to_owned()];
            let manifest = Manifest { fork, files, ..Manifest::default() };
            assert_eq!(saved_from(&manifest, 16 << 20), Lsn(start));
        }
    }
}
