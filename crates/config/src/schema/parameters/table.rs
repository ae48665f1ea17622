//! The parameters of the supported versions of PostgreSQL, from `table.tsv`, which tools/parameter-table generates.

use std::collections::BTreeMap;
use std::sync::LazyLock;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Bool,
    Integer,
    Real,
    Text,
    Enum,
}

/// A parameter in a range of versions.
#[derive(Clone, Debug)]
pub(super) struct Row {
    /// The first and the last major version.
    pub(super) versions: (u32, u32),
    pub(super) kind: Kind,
    /// The unit of a value that is written without one, in PostgreSQL's spelling. Empty if the parameter has no unit.
    pub(super) unit: &'static str,
    pub(super) min: f64,
    pub(super) max: f64,
    /// The values of an enum.
    pub(super) values: Vec<&'static str>,
    /// The parameter cannot be set.
    pub(super) fixed: bool,
    /// A change takes effect only after a restart of PostgreSQL.
    pub(super) needs_restart: bool,
}

impl Row {
    pub(super) fn is_in(&self, major: u32) -> bool {
        (self.versions.0..=self.versions.1).contains(&major)
    }
}

/// The parameters by name, with the oldest version first.
pub(super) static TABLE: LazyLock<BTreeMap<&'static str, Vec<Row>>> = LazyLock::new(|| {
    let mut table: BTreeMap<&str, Vec<Row>> = BTreeMap::new();
    for line in include_str!("table.tsv").lines().filter(|line| !line.starts_with('#')) {
        if let Some((name, row)) = row(line) {
            table.entry(name).or_default().push(row);
        }
    }
    table
});

fn row(line: &'static str) -> Option<(&'static str, Row)> {
    let mut cells = line.split('\t');
    let mut cell = || cells.next();
    let name = cell()?;
    let versions = cell()?;
    let (first, last) = versions.split_once('-')?;
    let kind = match cell()? {
        "bool" => Kind::Bool,
        "integer" => Kind::Integer,
        "real" => Kind::Real,
        "string" => Kind::Text,
        "enum" => Kind::Enum,
        _ => return None,
    };
    let unit = cell()?;
    let min = cell()?;
    let max = cell()?;
    let values = cell()?;
    let context = cell()?;
    let limit =
        |text: &str, none: f64| if text.is_empty() { Some(none) } else { text.parse().ok() };
    let row = Row {
        versions: (first.parse().ok()?, last.parse().ok()?),
        kind,
        unit,
        min: limit(min, f64::NEG_INFINITY)?,
        max: limit(max, f64::INFINITY)?,
        values: values.split(',').filter(|value| !value.is_empty()).collect(),
        fixed: context == "internal",
        needs_restart: context == "postmaster",
    };
    Some((name, row))
}

/// Whether any version takes a free text. `None` if the parameter is unknown.
pub(crate) fn is_text(name: &str) -> Option<bool> {
    TABLE.get(name).map(|rows| rows.iter().any(|row| matches!(row.kind, Kind::Text)))
}

/// Whether a change of the parameter needs a restart of PostgreSQL. `None` if the parameter is unknown.
pub(crate) fn needs_restart(name: &str) -> Option<bool> {
    TABLE.get(name).map(|rows| rows.iter().any(|row| row.needs_restart))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_line_is_valid_and_versions_do_not_overlap() {
        let lines = include_str!("table.tsv").lines().filter(|line| !line.starts_with('#')).count();
        assert_eq!(TABLE.values().map(Vec::len).sum::<usize>(), lines);
        assert!(TABLE.len() > 390, "{}", TABLE.len());
        for (name, rows) in TABLE.iter() {
            for pair in rows.windows(2) {
                assert!(pair[0].versions.1 < pair[1].versions.0, "{name}");
            }
        }
        assert_eq!(needs_restart("shared_buffers"), Some(true));
        assert_eq!(needs_restart("work_mem"), Some(false));
    }
}
