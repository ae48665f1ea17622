//! States and roles, with the names that the APIs use for them. Programs compare these names, so they never change.

/// Defines an enum whose variants have names. `Other` keeps a name that only a newer version knows.
macro_rules! named {
    ($(#[$doc:meta])* $enum:ident { $($(#[$attribute:meta])* $variant:ident = $name:literal,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum $enum {
            $($(#[$attribute])* $variant,)*
            Other(String),
        }

        impl $enum {
            pub fn name(&self) -> &str {
                match self {
                    $(Self::$variant => $name,)*
                    Self::Other(name) => name,
                }
            }
        }

        impl From<&str> for $enum {
            fn from(name: &str) -> Self {
                match name {
                    $($name => Self::$variant,)*
                    other => Self::Other(other.to_owned()),
                }
            }
        }

        impl std::fmt::Display for $enum {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.pad(self.name())
            }
        }
    };
}
pub(crate) use named;

named!(
    /// The state of a member's PostgreSQL. The names are Patroni's, except `rewinding`, `stalled` and `unreachable`.
    #[derive(Default)]
    MemberState {
        /// The agent has not made its first decision yet.
        #[default]
        Unknown = "",
        Initializing = "initializing new cluster",
        Copying = "creating replica",
        Rewinding = "rewinding",
        Starting = "starting",
        Restarting = "restarting",
        Running = "running",
        Streaming = "streaming",
        Stopping = "stopping",
        Stopped = "stopped",
        /// PostgreSQL is running, but does not answer.
        Hung = "crashed",
        /// PostgreSQL is running on a volume that does not complete writes.
        Stalled = "stalled",
        /// No recent status was received from the member.
        Unreachable = "unreachable",
    }
);

impl MemberState {
    /// Whether PostgreSQL is running, and no job is changing that.
    pub fn is_up(&self) -> bool {
        matches!(self, Self::Running | Self::Streaming)
    }
}

named!(
    /// The names are those of `patronictl list`, except `Witness`.
    #[derive(Default)]
    MemberRole {
        Leader = "Leader",
        StandbyLeader = "Standby Leader",
        SyncStandby = "Sync Standby",
        QuorumStandby = "Quorum Standby",
        Witness = "Witness",
        #[default]
        Replica = "Replica",
    }
);

named!(
    /// How a standby gets WAL.
    #[derive(Default)]
    ReplicationState {
        #[default]
        Streaming = "streaming",
        ArchiveRecovery = "in archive recovery",
    }
);

named!(
    /// The state of the leader record.
    #[derive(Default)]
    Lease {
        /// The cluster has had no leader yet.
        #[default]
        None = "none",
        Held = "held",
        Released = "released",
        Revoked = "revoked",
    }
);

named!(
    #[derive(Default)]
    RaftRole {
        #[default]
        None = "none",
        Voter = "voter",
        Learner = "learner",
    }
);

named!(
    #[derive(Default)]
    ScheduledKind {
        #[default]
        Switchover = "switchover",
        Restart = "restart",
    }
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_of_a_newer_version_is_kept() {
        assert_eq!(MemberState::from("creating replica"), MemberState::Copying);
        let newer = MemberRole::from("Witness");
        assert_eq!((newer.name(), newer == MemberRole::Replica), ("Witness", false));
    }
}
