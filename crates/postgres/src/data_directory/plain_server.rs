//! The parameters of a server that works on restored data without that data's configuration files. Those can ask for libraries,
//! paths and memory that this machine does not have.

use howdah_core::cluster::settings::STANDBY_LIMITS;
use howdah_pgdata::versions;

/// The control file does not say how many replication origins the data has. Each one needs less than a kilobyte of memory.
const MAX_ORIGINS: u32 = 10_000;
const FIXED: [&str; 8] = [
    // The log must have a known form.
    "lc_messages=C",
    "log_timezone=UTC",
    "huge_pages=off",
    // The data is synced once, when it is complete.
    "fsync=off",
    "wal_recycle=off",
    // The server would otherwise delete the times of commits, and prevent a rewind.
    "track_commit_timestamp=on",
    "wal_log_hints=on",
    "archive_mode=off",
];

/// The parameters, as `name=value`, whose defaults are too low for large segments or for many subscriptions.
pub fn sizes(major: u32, segment_size: u64) -> [String; 3] {
    let megabytes = (2 * segment_size) >> 20;
    [
        format!("min_wal_size={megabytes}MB"),
        format!("max_wal_size={}MB", megabytes.max(1024)),
        format!("{}={MAX_ORIGINS}", versions::origins_parameter(major)),
    ]
}

/// The arguments for single-user mode. `limits` are the values of [`STANDBY_LIMITS`].
pub fn args(major: u32, segment_size: u64, limits: [u32; 5], wal_level: &str) -> Vec<String> {
    let mut all = Vec::from(FIXED.map(str::to_owned));
    all.extend(sizes(major, segment_size));
    all.extend(STANDBY_LIMITS.iter().zip(limits).map(|(name, value)| format!("{name}={value}")));
    all.push(format!("wal_level={wal_level}"));
    // The first segment of the new timeline is not archived yet.
    all.push(format!("wal_keep_size={}MB", (2 * segment_size) >> 20));
    all.into_iter().map(|parameter| format!("--{parameter}")).collect()
}
