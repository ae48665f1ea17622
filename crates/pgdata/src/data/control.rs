//! Reads the control file of a data directory with `pg_controldata`.
//!
//! The layout of the control file differs between versions, but the labels in the program's output
//! do not. If the checksum does not match, the result is an error, never partial data.

use std::collections::BTreeMap;
use std::path::Path;

use howdah_core::{Lsn, Position, Timeline};

use crate::install::Install;
use crate::tool::ToolError;

/// State of the server in the control file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterControlState {
    /// PostgreSQL does not write this state, and refuses to start with it.
    StartingUp,
    /// Shut down cleanly as a primary.
    ShutDown,
    /// Shut down cleanly as a standby.
    ShutDownInRecovery,
    ShuttingDown,
    InCrashRecovery,
    /// Running, or killed, as a standby.
    InArchiveRecovery,
    /// Running, or killed, as a primary.
    InProduction,
}

impl ClusterControlState {
    fn parse(text: &str) -> Option<Self> {
        Some(match text {
            "starting up" => Self::StartingUp,
            "shut down" => Self::ShutDown,
            "shut down in recovery" => Self::ShutDownInRecovery,
            "shutting down" => Self::ShuttingDown,
            "in crash recovery" => Self::InCrashRecovery,
            "in archive recovery" => Self::InArchiveRecovery,
            "in production" => Self::InProduction,
            _ => return None,
        })
    }

    /// Whether the server had left recovery.
    pub fn is_of_primary(self) -> bool {
        matches!(self, Self::InProduction | Self::ShuttingDown | Self::ShutDown)
    }

    /// Whether the last shutdown was clean.
    pub fn is_clean(self) -> bool {
        matches!(self, Self::ShutDown | Self::ShutDownInRecovery)
    }
}

/// Fields of the control file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ControlData {
    /// Chosen by initdb and the same in all copies of the data.
    pub system_identifier: u64,
    pub state: ClusterControlState,
    /// Start of the latest checkpoint record.
    pub checkpoint: Lsn,
    /// Where replay from that checkpoint starts.
    pub redo: Lsn,
    /// Timeline of the latest checkpoint.
    pub timeline: Timeline,
    /// The previous timeline if the checkpoint record begins a new timeline, otherwise equal to
    /// `timeline`.
    pub prev_timeline: Timeline,
    /// Recovery is not consistent before this position. Zero in a primary's data and copies of it.
    pub min_recovery_end: Position,
    pub data_checksums: bool,
    pub wal_log_hints: bool,
    /// In bytes.
    pub wal_segment_size: u64,
    /// `minimal`, `replica` or `logical`.
    pub wal_level: String,
    /// Setting of the primary that wrote the WAL, like the four that follow. A standby must
    /// not have lower values.
    pub max_connections: u32,
    pub max_worker_processes: u32,
    pub max_wal_senders: u32,
    pub max_prepared_transactions: u32,
    pub max_locks_per_transaction: u32,
    pub control_version: u32,
    pub catalog_version: u32,
}

#[derive(Debug, thiserror::Error)]
pub enum ControlError {
    #[error(transparent)]
    Tool(#[from] ToolError),
    /// The checksum does not match, or the programs have another version than the data.
    #[error(
        "cannot use the control file: {warning}; check postgresql.bin_dir, or replace the data \
        with `howdah reinit`"
    )]
    Damaged {
        /// The warning of pg_controldata.
        warning: String,
    },
    /// A line is missing or has an invalid value.
    #[error(
        "unexpected output of pg_controldata: \"{label}\" is {found:?}; check postgresql.bin_dir"
    )]
    Field { label: &'static str, found: Option<String> },
}

impl ControlData {
    pub async fn read(install: &Install, data_dir: &Path) -> Result<Self, ControlError> {
        let tool = install.tool("pg_controldata").urgent().arg("-D").arg(data_dir);
        let mut warning = None;
        let output = tool
            .run(|line| {
                if line.contains("WARNING") || line.contains("warning") {
                    warning = Some(line.to_owned());
                }
            })
            .await?;
        match warning {
            Some(warning) => Err(ControlError::Damaged { warning }),
            None => Self::parse(&output.stdout),
        }
    }

    /// Parses the output of `pg_controldata` in the C locale.
    pub fn parse(text: &str) -> Result<Self, ControlError> {
        if let Some(line) = text.lines().find(|l| l.starts_with("WARNING")) {
            return Err(ControlError::Damaged { warning: line.to_owned() });
        }
        let fields = Fields::of(text);
        let state = fields.get("Database cluster state")?;
        let state = ClusterControlState::parse(state)
            .ok_or_else(|| fields.unreadable("Database cluster state"))?;
        Ok(Self {
            system_identifier: fields.number("Database system identifier")?,
            state,
            checkpoint: fields.number("Latest checkpoint location")?,
            redo: fields.number("Latest checkpoint's REDO location")?,
            timeline: Timeline(fields.number("Latest checkpoint's TimeLineID")?),
            prev_timeline: Timeline(fields.number("Latest checkpoint's PrevTimeLineID")?),
            min_recovery_end: Position {
                timeline: Timeline(fields.number("Min recovery ending loc's timeline")?),
                lsn: fields.number("Minimum recovery ending location")?,
            },
            data_checksums: fields.number::<u32>("Data page checksum version")? != 0,
            wal_log_hints: fields.get("wal_log_hints setting")? == "on",
            wal_segment_size: fields.segment_size("Bytes per WAL segment")?,
            wal_level: fields.get("wal_level setting")?.to_owned(),
            max_connections: fields.number("max_connections setting")?,
            max_worker_processes: fields.number("max_worker_processes setting")?,
            max_wal_senders: fields.number("max_wal_senders setting")?,
            max_prepared_transactions: fields.number("max_prepared_xacts setting")?,
            max_locks_per_transaction: fields.number("max_locks_per_xact setting")?,
            control_version: fields.number("pg_control version number")?,
            catalog_version: fields.number("Catalog version number")?,
        })
    }

    /// The values of `STANDBY_LIMITS`, in that order.
    pub fn limits(&self) -> [u32; 5] {
        [
            self.max_connections,
            self.max_worker_processes,
            self.max_wal_senders,
            self.max_prepared_transactions,
            self.max_locks_per_transaction,
        ]
    }

    /// Where a scan of the WAL on disk starts: at the latest checkpoint record, which is valid.
    pub fn scan_start(&self) -> Position {
        Position { timeline: self.timeline, lsn: self.checkpoint }
    }
}

struct Fields<'a>(BTreeMap<&'a str, &'a str>);

impl<'a> Fields<'a> {
    fn of(text: &'a str) -> Self {
        let pairs = text.lines().filter_map(|line| line.split_once(':'));
        Self(pairs.map(|(label, value)| (label.trim(), value.trim())).collect())
    }

    fn unreadable(&self, label: &'static str) -> ControlError {
        ControlError::Field { label, found: self.0.get(label).map(|v| (*v).to_owned()) }
    }

    fn get(&self, label: &'static str) -> Result<&'a str, ControlError> {
        self.0.get(label).copied().ok_or_else(|| self.unreadable(label))
    }

    /// Reads the segment size. An invalid one must be rejected here, because WAL positions are
    /// divided by it.
    fn segment_size(&self, label: &'static str) -> Result<u64, ControlError> {
        let size: u64 = self.number(label)?;
        let valid = size.is_power_of_two() && (1 << 20..=1 << 30).contains(&size);
        if valid { Ok(size) } else { Err(self.unreadable(label)) }
    }

    fn number<T: std::str::FromStr>(&self, label: &'static str) -> Result<T, ControlError> {
        self.get(label)?.parse().map_err(|_| self.unreadable(label))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLE: &str = "\
pg_control version number:            1300
Catalog version number:               202209061
Database system identifier:           7512345678901234567
Database cluster state:               in archive recovery
pg_control last modified:             Mon Jan  5 10:11:12 2026
Latest checkpoint location:           1/3000060
Latest checkpoint's REDO location:    1/3000028
Latest checkpoint's TimeLineID:       3
Latest checkpoint's PrevTimeLineID:   2
Minimum recovery ending location:     1/3000148
Min recovery ending loc's timeline:   3
wal_level setting:                    replica
wal_log_hints setting:                on
max_connections setting:              100
max_worker_processes setting:         8
max_wal_senders setting:              10
max_prepared_xacts setting:           0
max_locks_per_xact setting:           64
Bytes per WAL segment:                16777216
Data page checksum version:           1
";

    #[test]
    fn parses_all_fields() {
        let control = ControlData::parse(SAMPLE).unwrap();
        assert_eq!(control.system_identifier, 7_512_345_678_901_234_567);
        assert_eq!(control.state, ClusterControlState::InArchiveRecovery);
        assert_eq!(control.scan_start().to_string(), "1/3000060 on timeline 3");
        assert_eq!(control.min_recovery_end.to_string(), "1/3000148 on timeline 3");
        assert!(control.data_checksums && control.wal_log_hints && !control.state.is_clean());
        assert_eq!((control.timeline, control.prev_timeline), (Timeline(3), Timeline(2)));
    }

    #[test]
    fn missing_and_invalid_lines_are_reported_with_their_label() {
        for line in SAMPLE.lines().filter(|l| !l.starts_with("pg_control last")) {
            let label = line.split(':').next().unwrap();
            let without: String =
                SAMPLE.lines().filter(|l| *l != line).map(|l| format!("{l}\n")).collect();
            let error = ControlData::parse(&without).unwrap_err().to_string();
            assert!(error.contains(label), "{label}: {error}");
        }
        let error = ControlData::parse(&SAMPLE.replace("in archive recovery", "asleep"));
        assert!(error.unwrap_err().to_string().contains("asleep"));
        for size in ["0", "-1", "16777217", "524288", "2147483648"] {
            let error = ControlData::parse(&SAMPLE.replace("16777216", size)).unwrap_err();
            assert!(error.to_string().contains("Bytes per WAL segment"), "{size}: {error}");
        }
        let damaged = format!("WARNING: Calculated CRC checksum does not match\n{SAMPLE}");
        assert!(matches!(ControlData::parse(&damaged), Err(ControlError::Damaged { .. })));
    }
}
