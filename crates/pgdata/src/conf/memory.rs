//! Finds the values of parameters for which this machine certainly lacks the memory.
//!
//! PostgreSQL calculates the size of its shared memory only for a data directory that no server uses. The size here is a
//! lower bound of that, so that nothing is refused with which the server would start.

use std::collections::BTreeMap;
use std::fs::read_to_string;
use std::path::PathBuf;

use crate::data::layout::entries;

/// The parameters that determine most of the size, with their defaults in base units.
pub(super) const PARAMETERS: [(&str, u64); 9] = [
    ("shared_buffers", 16384),
    ("wal_buffers", 0),
    ("max_connections", 100),
    ("max_worker_processes", 8),
    ("max_wal_senders", 10),
    ("max_prepared_transactions", 0),
    ("max_locks_per_transaction", 64),
    ("max_pred_locks_per_transaction", 64),
    ("track_activity_query_size", 1024),
];
const BLOCK_BYTES: u128 = 8192;
/// The entries of one lock in the shared hash tables.
const LOCK_BYTES: u128 = 270;
const PREDICATE_LOCK_BYTES: u128 = 150;

/// Values in base units. A missing one has its default.
pub(super) type Values = BTreeMap<&'static str, u64>;

/// What a machine has. `None` means unknown.
#[derive(Clone, Copy, Debug)]
pub(super) struct Memory {
    /// With the swap space.
    total_bytes: Option<u128>,
    huge_page_bytes: Option<u128>,
}

impl Memory {
    pub fn of_this_machine() -> Self {
        Self { total_bytes: total_bytes(), huge_page_bytes: huge_page_bytes() }
    }

    /// The parameters to omit, so that PostgreSQL starts, each with the cause.
    pub fn shortages(
        self,
        mut values: Values,
        needs_huge_pages: bool,
    ) -> Vec<(&'static str, String)> {
        let mut found = Vec::new();
        while let Some(total) = self.total_bytes.filter(|total| needed_bytes(&values) > *total) {
            let without = |name: &&'static str| {
                let mut rest = values.clone();
                rest.remove(name);
                needed_bytes(&rest)
            };
            let largest = values.keys().copied().min_by_key(without);
            let Some(name) = largest.filter(|name| without(name) < needed_bytes(&values)) else {
                break;
            };
            values.remove(name);
            found.push((
                name,
                format!("this machine has only {} MB of memory and swap space", total >> 20),
            ));
        }
        let needed = needed_bytes(&values);
        if let Some(huge) = self.huge_page_bytes.filter(|huge| needs_huge_pages && *huge < needed) {
            let cause = format!(
                "this machine has {} MB of huge pages, but more than {} MB are needed",
                huge >> 20,
                needed >> 20
            );
            found.push(("huge_pages", cause));
        }
        found
    }
}

fn needed_bytes(values: &Values) -> u128 {
    let [
        buffers,
        wal_buffers,
        connections,
        workers,
        senders,
        prepared,
        locks,
        predicate_locks,
        query,
    ] = PARAMETERS.map(|(name, default)| u128::from(values.get(name).copied().unwrap_or(default)));
    let processes = connections + workers + senders;
    (buffers + wal_buffers) * BLOCK_BYTES
        + (processes + prepared) * (locks * LOCK_BYTES + predicate_locks * PREDICATE_LOCK_BYTES)
        + processes * query
}

fn total_bytes() -> Option<u128> {
    Some(u128::from(meminfo_kb("MemTotal:")? + meminfo_kb("SwapTotal:")?) << 10)
}

fn meminfo_kb(key: &str) -> Option<u64> {
    read_to_string("/proc/meminfo")
        .ok()?
        .lines()
        .find_map(|line| line.strip_prefix(key)?.split_whitespace().next()?.parse().ok())
}

/// The memory of this machine, or the lowest limit of this process's control groups. It is unknown in a pod without a limit,
/// which can rely only on its request.
pub fn usable_mb() -> Option<u64> {
    let groups = read_to_string("/proc/self/cgroup").unwrap_or_default();
    let own =
        PathBuf::from(groups.lines().find_map(|line| line.strip_prefix("0::")).unwrap_or("/"));
    let files =
        own.ancestors().map(|group| format!("/sys/fs/cgroup{}/memory.max", group.display()));
    let files = files.chain(["/sys/fs/cgroup/memory/memory.limit_in_bytes".to_owned()]);
    let limits = files.filter_map(|file| read_to_string(file).ok()?.trim().parse::<u64>().ok());
    let total = meminfo_kb("MemTotal:")? << 10;
    let usable = limits.fold(total, u64::min);
    let is_pod = std::env::var_os("KUBERNETES_SERVICE_HOST").is_some();
    (usable < total || !is_pod).then_some(usable >> 20)
}

/// How many bytes the kernel's cache can hold for the server, and how many more it can take without evicting any.
pub fn room_for_cache() -> (u64, u64) {
    let bytes = |key| meminfo_kb(key).unwrap_or(0) << 10;
    let (total, available) = (bytes("MemTotal:"), bytes("MemAvailable:"));
    match usable_mb().map(|mb| mb << 20) {
        Some(usable) if usable >> 20 == total >> 20 => (available / 10 * 8, bytes("MemFree:") / 2),
        // The shared buffers and the sessions count against the limit of a control group, too.
        Some(usable) => (available.min(usable) / 2, 0),
        None => (available / 4, 0),
    }
}

/// Those in use count, too, because the running server may have them.
fn huge_page_bytes() -> Option<u128> {
    let sizes =
        entries("/sys/kernel/mm/hugepages".as_ref()).ok().filter(|sizes| !sizes.is_empty())?;
    let bytes = |dir: &PathBuf| {
        let kb: u128 = dir
            .file_name()?
            .to_str()?
            .strip_prefix("hugepages-")?
            .strip_suffix("kB")?
            .parse()
            .ok()?;
        let count = |name| read_to_string(dir.join(name)).ok()?.trim().parse::<u128>().ok();
        Some((count("nr_hugepages")? + count("nr_overcommit_hugepages")?) * (kb << 10))
    };
    sizes.iter().map(bytes).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_impossible_values_are_refused() {
        let machine = Memory { total_bytes: Some(4 << 30), huge_page_bytes: Some(1 << 30) };
        let (small, large) = (("shared_buffers", 1 << 16), ("shared_buffers", 3 << 17));
        for (values, needs_huge_pages, expected) in [
            (&[small][..], true, &[][..]),
            (&[large], false, &[]),
            (&[large], true, &["huge_pages"]),
            (&[("shared_buffers", 1 << 30)], true, &["shared_buffers"]),
            (
                &[small, ("max_connections", 200), ("max_locks_per_transaction", 1 << 20)],
                false,
                &["max_locks_per_transaction"],
            ),
            (&[large, ("wal_buffers", 1 << 18)], false, &["shared_buffers"]),
        ] {
            let found = machine.shortages(values.iter().copied().collect(), needs_huge_pages);
            assert_eq!(
                found.iter().map(|refusal| refusal.0).collect::<Vec<_>>(),
                expected,
                "{values:?}"
            );
        }
        let unknown = Memory { total_bytes: None, huge_page_bytes: None };
        assert_eq!(unknown.shortages([("shared_buffers", 1 << 30)].into(), true), []);
    }
}
