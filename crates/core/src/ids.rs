//! Names and numbers: members, epochs, incarnations, data ids, timelines, positions.
//!
//! They are parts of stored records, so their serialized form must not change.

use std::fmt;
use std::num::ParseIntError;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The name of a member, unique in its cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct MemberName(pub String);

impl MemberName {
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl From<&str> for MemberName {
    fn from(name: &str) -> Self {
        Self(name.to_owned())
    }
}

impl fmt::Display for MemberName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

macro_rules! number {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(
            Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
        )]
        #[serde(transparent)]
        pub struct $name(pub $inner);
    };
}

number!(
    /// The id of a Raft node: random for each new store, and never used again after the node was removed.
    NodeId(u64)
);
number!(
    /// The id of a Raft group, generated when it is founded.
    ClusterId(u64)
);
number!(
    /// The number of the leader record. Each grant increases it by one; 0 means that no member has
    /// led yet.
    Epoch(u64)
);
number!(
    /// A random number that identifies a running guard. The guard replaces it after it has lost its lease.
    Incarnation(u64)
);
number!(
    /// Identifies the contents of one data directory. A new id is generated before the contents are rewound or
    /// replaced, and when the disk has lost WAL.
    DataId(u64)
);
number!(
    /// Identifies one attempt to renew the lease. When the leader record contains the nonce, the holder knows
    /// which attempt was applied, and from which clock reading the deadline counts (rule S2).
    Nonce(u64)
);
number!(Timeline(u32));
number!(
    /// A position in the write-ahead log in bytes.
    Lsn(u64)
);

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl fmt::Display for Timeline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

macro_rules! shown_as_hex {
    ($($name:ident),*) => {$(
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:016x}", self.0)
            }
        }

        impl FromStr for $name {
            type Err = ParseIntError;

            fn from_str(text: &str) -> Result<Self, ParseIntError> {
                u64::from_str_radix(text, 16).map(Self)
            }
        }
    )*};
}

shown_as_hex!(NodeId, ClusterId, Incarnation, DataId, Nonce);

impl Epoch {
    pub fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

impl Lsn {
    /// The distance in bytes; 0 if `earlier` is not earlier.
    pub fn bytes_since(self, earlier: Lsn) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

impl fmt::Display for Lsn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("{:X}/{:X}", self.0 >> 32, self.0 & 0xFFFF_FFFF))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid LSN `{text}`; an example is 0/3000148")]
pub struct ParseLsnError {
    pub text: String,
}

impl FromStr for Lsn {
    type Err = ParseLsnError;

    fn from_str(text: &str) -> Result<Self, ParseLsnError> {
        let hex = |part: &str| {
            // `from_str_radix` accepts a sign, but PostgreSQL does not.
            let plain = part.bytes().all(|byte| byte.is_ascii_hexdigit());
            plain.then(|| u32::from_str_radix(part, 16).ok())?
        };
        let parsed = text
            .split_once('/')
            .and_then(|(high, low)| Some(Lsn(u64::from(hex(high)?) << 32 | u64::from(hex(low)?))));
        parsed.ok_or_else(|| ParseLsnError { text: text.to_owned() })
    }
}

/// A place in the WAL. The derived order compares the numbers of the timelines. Elections compare `LogPosition`s
/// instead, which contain the epochs of the timelines.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Position {
    pub timeline: Timeline,
    pub lsn: Lsn,
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} on timeline {}", self.lsn, self.timeline)
    }
}

/// One line of a PostgreSQL history file: the next timeline begins where `timeline` ended.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct HistoryEntry {
    pub timeline: Timeline,
    pub end: Lsn,
}

/// A reading of the boot clock (`howdah_os::clock`) in nanoseconds. Readings of different machines are never
/// compared.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct BootInstant(pub u64);

impl BootInstant {
    /// Zero if `earlier` is not earlier.
    pub fn since(self, earlier: BootInstant) -> std::time::Duration {
        std::time::Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

impl std::ops::Add<std::time::Duration> for BootInstant {
    type Output = BootInstant;

    fn add(self, span: std::time::Duration) -> BootInstant {
        BootInstant(self.0.saturating_add(u64::try_from(span.as_nanos()).unwrap_or(u64::MAX)))
    }
}

impl std::ops::Sub<std::time::Duration> for BootInstant {
    type Output = BootInstant;

    fn sub(self, span: std::time::Duration) -> BootInstant {
        BootInstant(self.0.saturating_sub(u64::try_from(span.as_nanos()).unwrap_or(u64::MAX)))
    }
}

/// Milliseconds since 1970, for display, the expiry of tokens, and the order of Raft groups. No lease depends on it.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct WallTime(pub u64);

impl WallTime {
    /// Zero if `earlier` is not earlier.
    pub fn since(self, earlier: WallTime) -> std::time::Duration {
        std::time::Duration::from_millis(self.0.saturating_sub(earlier.0))
    }
}

impl std::ops::Add<std::time::Duration> for WallTime {
    type Output = WallTime;

    fn add(self, span: std::time::Duration) -> WallTime {
        WallTime(self.0.saturating_add(millis(span)))
    }
}

impl std::ops::Sub<std::time::Duration> for WallTime {
    type Output = WallTime;

    fn sub(self, span: std::time::Duration) -> WallTime {
        WallTime(self.0.saturating_sub(millis(span)))
    }
}

pub fn millis(span: std::time::Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_formatted_lsn_can_be_parsed() {
        for lsn in [Lsn(0), Lsn(0x0300_0148), Lsn(0x16_B374_D848), Lsn(u64::MAX)] {
            assert_eq!(lsn.to_string().parse(), Ok(lsn));
        }
        for bad in ["", "0", "0/", "/0", "x/1", "1/100000000", "0/1 ", "+1/2", "1/+2", "1/2/3"] {
            assert!(bad.parse::<Lsn>().is_err(), "{bad:?} was accepted");
        }
    }
}
