//! Counts the rows that each transaction has deleted or updated, while the WAL is read backwards. This module performs no I/O.

use std::collections::BTreeMap;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Change {
    /// The time of the commit, in microseconds since 1970.
    pub at_micros: u64,
    pub rows: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Changes {
    /// The committed transactions whose beginning is not reached yet.
    open: BTreeMap<u32, Change>,
    parents: BTreeMap<u32, u32>,
    complete: Vec<Change>,
    /// A committed transaction has inserted, deleted or updated a row.
    pub has_any: bool,
}

impl Changes {
    pub fn commit(&mut self, xid: u32, at_micros: u64, subtransactions: &[u32]) {
        self.open.insert(xid, Change { at_micros, rows: 0 });
        self.parents.extend(subtransactions.iter().map(|child| (*child, xid)));
    }

    /// `rows` is 0 for an insertion, which no restore needs to undo.
    pub fn count(&mut self, xid: u32, rows: u64) {
        if let Some(change) = self.open.get_mut(self.parents.get(&xid).unwrap_or(&xid)) {
            change.rows += rows;
            self.has_any = true;
        }
    }

    /// Only these transactions can have earlier records.
    pub fn running(&mut self, xids: &[u32]) {
        let ended = self.open.extract_if(.., |xid, _| !xids.contains(xid));
        self.complete.extend(ended.map(|(_, change)| change).filter(|change| change.rows > 0));
        self.parents.retain(|_, parent| xids.contains(parent));
    }

    /// Those of at least this size that were counted to their end since the last call, newest first.
    pub fn take(&mut self, least_rows: u64) -> Vec<Change> {
        let mut large = std::mem::take(&mut self.complete);
        large.retain(|change| change.rows >= least_rows);
        large.sort_by_key(|change| std::cmp::Reverse(change.at_micros));
        large
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_committed_rows_count_also_those_of_subtransactions() {
        let mut changes = Changes::default();
        changes.commit(7, 1000, &[8]);
        changes.commit(9, 900, &[]);
        // 10 was rolled back.
        [7, 8, 10, 10, 9].into_iter().for_each(|xid| changes.count(xid, 1));
        changes.running(&[7]);
        assert_eq!(changes.take(1), [Change { at_micros: 900, rows: 1 }]);
        changes.count(8, 1);
        changes.running(&[]);
        assert_eq!(changes.take(3), [Change { at_micros: 1000, rows: 3 }]);
    }
}
