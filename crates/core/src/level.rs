//! Feature levels: what the members of a release can decode and apply.
//!
//! Each member reports [`FEATURE_LEVEL`], and the cluster uses the lowest level of its members,
//! `ClusterState::feature_level`. A new command, a new variant of an enum that a command can contain, and a changed rule
//! in `apply` get the level of the next release. `tests/released.rs` checks that nothing is added to a released level.
//!
//! Conditions on a level are not removed when a release becomes old:
//!
//! - Those in `cluster`, and the texts in `cluster/history/format1.rs`, are permanent. A stored log has entries of the level at
//!   which they were written. Members replay it from different snapshots, and must all get the same state.
//! - All others, and the reader of the store of 0.1.0, serve members that still run an older version. They stay for as long as
//!   docs/upgrade.md promises a rolling upgrade from each version. One stopped member can keep the level low for any time.

pub const V0_1_0: u32 = 1;
/// Adds typed facts instead of sentences, changes of the settings, schedules, backups and incidents.
pub const V0_2_0: u32 = 2;
/// Adds changes of the membership, recoveries, early elections and the journal.
pub const V0_3_0: u32 = 3;
/// Adds procedures, major upgrades, sites and standby clusters.
pub const V0_4_0: u32 = 4;
/// Adds fetches of WAL in elections, a second store, and the table of activities.
pub const V0_5_0: u32 = 5;
pub const V0_6_0: u32 = 6;

/// The highest feature level that this version supports.
pub const FEATURE_LEVEL: u32 = V0_6_0;

/// A value that a command can contain.
pub trait Versioned {
    /// The feature level from which members can decode this value.
    fn level(&self) -> u32;
}

/// Implements [`Versioned`].
///
/// For an enum, it takes the variants of each level; a missing variant does not compile. A variant, like a struct, names
/// those of its fields that are `Versioned` themselves: `Rejected(why)`, or `JobFailed { job }`.
macro_rules! levels {
    (struct $name:ident { $($field:ident),+ }) => {
        impl $crate::level::Versioned for $name {
            fn level(&self) -> u32 {
                $crate::level::V0_1_0$(.max($crate::level::Versioned::level(&self.$field)))+
            }
        }
    };
    (enum $name:ident {
        $($level:ident: [$($variant:ident $(($only:ident))? $({ $($field:ident),+ })?),* $(,)?],)+
    }) => {
        impl $name {
            /// Each variant, and the level that has introduced it.
            pub const VARIANT_LEVELS: &[(&str, u32)] =
                &[$($((stringify!($variant), $crate::level::$level),)*)+];
        }

        impl $crate::level::Versioned for $name {
            fn level(&self) -> u32 {
                match self {
                    $($(Self::$variant { $(0: $only,)? $($($field,)+)? .. } => {
                        $crate::level::$level
                            $(.max($crate::level::Versioned::level($only)))?
                            $($(.max($crate::level::Versioned::level($field)))+)?
                    })*)+
                }
            }
        }
    };
}
pub(crate) use levels;

/// Implements [`Versioned`] for types that all releases can decode.
macro_rules! in_all_releases {
    ($($name:ty),+) => {
        $(impl Versioned for $name {
            fn level(&self) -> u32 {
                V0_1_0
            }
        })+
    };
}
in_all_releases!((), String, crate::ids::MemberName, crate::text::Diagnostic);

impl<T: Versioned> Versioned for &T {
    fn level(&self) -> u32 {
        T::level(self)
    }
}

impl<T: Versioned> Versioned for Box<T> {
    fn level(&self) -> u32 {
        T::level(self)
    }
}

impl<A: Versioned, B: Versioned> Versioned for (A, B) {
    fn level(&self) -> u32 {
        self.0.level().max(self.1.level())
    }
}

impl<T: Versioned, E: Versioned> Versioned for Result<T, E> {
    fn level(&self) -> u32 {
        self.as_ref().map_or_else(E::level, T::level)
    }
}

impl<T: Versioned> Versioned for Option<T> {
    fn level(&self) -> u32 {
        highest(self)
    }
}

impl<T: Versioned> Versioned for Vec<T> {
    fn level(&self) -> u32 {
        highest(self)
    }
}

impl<K: Versioned, V: Versioned> Versioned for std::collections::BTreeMap<K, V> {
    fn level(&self) -> u32 {
        highest(self)
    }
}

fn highest(values: impl IntoIterator<Item: Versioned>) -> u32 {
    values.into_iter().map(|value| value.level()).max().unwrap_or(V0_1_0)
}
