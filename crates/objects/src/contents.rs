//! The list of a dump, as `pg_restore --list --verbose` prints it. This module performs no I/O.

use std::collections::{BTreeMap, BTreeSet};

/// The catalog, and the row in it.
pub(crate) type ObjectId = (u32, u32);

pub(crate) const PG_CLASS: u32 = 1259;
/// `pg_default_acl` and `pg_publication_namespace`, whose rows are dropped with their schema.
const OF_SCHEMA: [u32; 2] = [826, 6237];
/// What protects the rows of a table, and applies also to one that was created again.
const OF_ROWS: [&str; 2] = ["ACL ", "ROW SECURITY "];
/// Their statements lock a table against writers.
const LOCKING: [&str; 6] =
    ["TABLE ATTACH ", "INDEX ATTACH ", "TRIGGER ", "POLICY ", "RULE ", "PUBLICATION TABLE "];

#[derive(Debug)]
pub(crate) struct Entry {
    pub object: ObjectId,
    /// Its kind, schema, name and owner.
    text: String,
    pub needs: Vec<u32>,
}

impl Entry {
    /// Privileges, a comment or a property of another entry.
    fn is_attachment(&self) -> bool {
        self.object.0 == 0
    }

    pub fn is_table(&self) -> bool {
        self.object.0 == PG_CLASS && self.text.starts_with("TABLE ")
    }
}

/// The entries by their numbers, and the order in which they are restored.
#[derive(Debug, Default)]
pub(crate) struct Contents {
    pub entries: BTreeMap<u32, Entry>,
    pub order: Vec<u32>,
}

/// A line is `NUMBER; CATALOG ID KIND SCHEMA NAME OWNER`.
fn entry(line: &str) -> Option<(u32, Entry)> {
    let (number, rest) = line.split_once("; ")?;
    let mut words = rest.splitn(3, ' ');
    let object = (words.next()?.parse().ok()?, words.next()?.parse().ok()?);
    Some((
        number.parse().ok()?,
        Entry { object, text: words.next()?.to_owned(), needs: Vec::new() },
    ))
}

impl Contents {
    pub fn parse(list: &str) -> Self {
        let mut contents = Self::default();
        for line in list.lines() {
            if let Some((number, entry)) = entry(line) {
                contents.order.push(number);
                contents.entries.insert(number, entry);
            } else if let Some(numbers) = line.strip_prefix(";\tdepends on:")
                && let Some(last) =
                    contents.order.last().and_then(|number| contents.entries.get_mut(number))
            {
                last.needs = numbers.split(' ').filter_map(|number| number.parse().ok()).collect();
            }
        }
        contents
    }

    /// The entries of these objects, and of all that they need. Only those that are missing count.
    pub fn with_prerequisites(
        &self,
        objects: &BTreeSet<ObjectId>,
        is_missing: impl Fn(ObjectId) -> bool,
    ) -> BTreeSet<u32> {
        let wanted = self.entries.iter().filter(|(_, entry)| objects.contains(&entry.object));
        let mut open = Vec::from_iter(wanted.map(|(number, _)| *number));
        let mut chosen = BTreeSet::new();
        while let Some(number) = open.pop() {
            if let Some(entry) = self.entries.get(&number)
                && is_missing(entry.object)
                && chosen.insert(number)
            {
                open.extend(&entry.needs);
            }
        }
        let belongs = |entry: &Entry| {
            OF_SCHEMA.contains(&entry.object.0)
                && entry.needs.iter().any(|needed| chosen.contains(needed))
        };
        let of_schemas = Vec::from_iter(
            self.entries.iter().filter(|(_, entry)| belongs(entry)).map(|(number, _)| *number),
        );
        chosen.extend(of_schemas);
        chosen
    }

    /// Adds the attachments, and returns two lists in the order of the dump: the second has what locks a present table. `replaced` are the ids
    /// of tables that were created again.
    pub fn in_order(
        &self,
        chosen: &BTreeSet<u32>,
        replaced: &BTreeSet<u32>,
    ) -> (Vec<u32>, Vec<u32>) {
        let (mut all, mut late) = (chosen.clone(), BTreeSet::new());
        for (number, entry) in
            self.order.iter().filter_map(|number| self.entries.get_key_value(number))
        {
            let is_replaced = |needed: &u32| {
                self.entries
                    .get(needed)
                    .is_some_and(|table| table.is_table() && replaced.contains(&table.object.1))
            };
            let protects_rows = OF_ROWS.iter().any(|kind| entry.text.starts_with(kind))
                && entry.needs.iter().any(is_replaced);
            if protects_rows
                || entry.is_attachment() && entry.needs.iter().any(|needed| all.contains(needed))
            {
                all.insert(*number);
            }
            let is_present_table = |needed: &u32| {
                !all.contains(needed) && self.entries.get(needed).is_some_and(Entry::is_table)
            };
            let locks = LOCKING.iter().any(|kind| entry.text.starts_with(kind))
                && entry.needs.iter().any(is_present_table);
            if all.contains(number)
                && (locks || entry.needs.iter().any(|needed| late.contains(needed)))
            {
                late.insert(*number);
            }
        }
        self.order
            .iter()
            .copied()
            .filter(|number| all.contains(number))
            .partition(|number| !late.contains(number))
    }
}

/// For the fuzz target: the number of entries that a restore of all objects would use.
pub fn read_list(list: &str) -> usize {
    let contents = Contents::parse(list);
    let objects = contents.entries.values().map(|entry| entry.object).collect();
    let (early, late) = contents
        .in_order(&contents.with_prerequisites(&objects, |object| object.0 != 0), &BTreeSet::new());
    early.len() + late.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIST: &str = "; Archive created at 2030-05-01
1; 1247 101 TYPE public state app
2; 1259 102 TABLE public orders app
3; 1259 103 TABLE public orders_1 app
;\tdepends on: 1 2
4; 0 0 ACL public TABLE orders_1 app
;\tdepends on: 3
5; 0 0 TABLE ATTACH public orders_1 app
;\tdepends on: 3 2
6; 0 0 ACL public TABLE orders app
;\tdepends on: 2
7; 1259 104 INDEX public a; 1 2 b app
;\tdepends on: 3
";

    #[test]
    fn a_partition_gets_its_type_and_its_privileges_and_is_attached_last() {
        let contents = Contents::parse(LIST);
        let objects = BTreeSet::from([(PG_CLASS, 103), (PG_CLASS, 104)]);
        let chosen = contents.with_prerequisites(&objects, |object| object.1 != 102);
        assert_eq!(contents.in_order(&chosen, &BTreeSet::new()), (vec![1, 3, 4, 7], vec![5]));
        assert_eq!(contents.in_order(&BTreeSet::new(), &[102].into()), (vec![6], vec![]));
    }
}
