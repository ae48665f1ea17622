//! Finds the values of parameters for which this machine certainly lacks the memory.

use std::fs::read_to_string;

use crate::data::layout::entries;

const BLOCK_KB: u64 = 8;

/// Why PostgreSQL would not start. `value` is in the parameter's base unit. `None` also if this is unknown.
pub(super) fn shortage(name: &str, value: &str) -> Option<String> {
    if name == "huge_pages" {
        let sizes =
            entries("/sys/kernel/mm/hugepages".as_ref()).ok().filter(|it| !it.is_empty())?;
        let mut counts = sizes
            .iter()
            .flat_map(|it| ["nr_hugepages", "nr_overcommit_hugepages"].map(|name| it.join(name)));
        let has_none = counts.all(|file| read_to_string(file).is_ok_and(|it| it.trim() == "0"));
        return (value == "on" && has_none).then(|| "this machine has no huge pages".to_owned());
    }
    let meminfo = read_to_string("/proc/meminfo").ok()?;
    let kb = |key| {
        meminfo
            .lines()
            .find_map(|it| it.strip_prefix(key)?.split_whitespace().next()?.parse::<u64>().ok())
    };
    let total_kb = kb("MemTotal:")? + kb("SwapTotal:")?;
    (value.parse::<u64>().ok()? > total_kb / BLOCK_KB)
        .then(|| format!("this machine has only {} MB of memory and swap space", total_kb >> 10))
}

#[cfg(test)]
mod tests {
    use super::shortage;

    #[test]
    fn only_impossible_values_are_refused() {
        assert!(shortage("shared_buffers", "1073741823").is_some());
        for (name, value) in
            [("shared_buffers", "16384"), ("wal_buffers", "-1"), ("huge_pages", "try")]
        {
            assert_eq!(shortage(name, value), None, "{name}");
        }
    }
}
