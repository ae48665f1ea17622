//! All time limits that depend on `ttl` or on the profile (docs/protocol.md, "The lease").
//!
//! Each member calculates its `Timings` from the cluster's settings, so that they satisfy rules S2 and S3. Only until
//! it knows these settings, it uses its own configuration.
//!
//! No other file calculates a limit from `ttl` (`tests/timings.rs`), so this one shows all effects of a change of it.

use std::time::Duration;

use serde::{Deserialize, Serialize};

pub const TTL_MIN: Duration = Duration::from_secs(2);
/// With less, the margin for a suspension would leave no time for beats.
pub const FAILOVER_AFTER_MIN: Duration = Duration::from_millis(500);

/// The lease tolerates clocks whose rates deviate by up to this much from the real time.
pub const CLOCK_RATE_ERROR_PERCENT: u32 = 1;

/// The intended speed of failovers. It determines the timers of Raft and the default `ttl`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Profile {
    /// `ttl` is 5 s.
    #[default]
    Default,
    /// `ttl` is 2 s. For members in one data center, on machines that are not overloaded.
    Fast,
}

impl Profile {
    pub fn ttl(self) -> Duration {
        match self {
            Profile::Default => Duration::from_secs(5),
            Profile::Fast => TTL_MIN,
        }
    }
}

/// The reason why a `ttl` is rejected: it is below the minimum, or a single Raft election could cost a healthy leader
/// its lease.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TimingError {
    #[error("ttl {} ms is below the minimum of {} ms; increase ttl", ttl.as_millis(), TTL_MIN.as_millis())]
    TooShort { ttl: Duration },
    /// The lease can expire during a change of the Raft leader.
    #[error(
        "ttl {} ms is too short: a renewal can take {} ms (ttl/5 + 4 x Raft election time-out + 2 x RPC \
         time-out), but the leader may write for only {} ms after it has sent one; increase ttl or use `profile: fast`",
        ttl.as_millis(), needed.as_millis(), available.as_millis()
    )]
    TooTight {
        ttl: Duration,
        /// The longest time that a renewal can take.
        needed: Duration,
        /// How long the holder may write after it has sent a renewal.
        available: Duration,
    },
}

/// The part of `ttl` that the holder may use: when the fastest tolerated clock shows that `ttl` has passed,
/// the slowest one shows this time. By then, all processes of the old primary must have ended (rule S2).
pub fn holder_share(ttl: Duration, rate_error_percent: u32) -> Duration {
    ttl * (100 - rate_error_percent) / (100 + rate_error_percent)
}

/// The time between two beats of grace, while the renewals arrive in time, or while one is overdue.
pub fn grace_beat_interval(ttl: Duration, is_overdue: bool) -> Duration {
    if is_overdue { ttl / 20 } else { ttl / 5 }
}

/// An answer to a beat that takes this much longer than the quickest one has waited in the queue of a full link.
pub fn queueing_delay(ttl: Duration) -> Duration {
    ttl / 25
}

/// The time that the guard needs to kill PostgreSQL, and the inaccuracy of timers.
fn kill_and_jitter(profile: Profile) -> Duration {
    Duration::from_millis(match profile {
        Profile::Default => 500 + 200,
        Profile::Fast => 300 + 100,
    })
}

/// How long the holder may write, counted from the moment before it sends a renewal (rule S2).
pub fn holder_limit(profile: Profile, ttl: Duration) -> Duration {
    holder_share(ttl, CLOCK_RATE_ERROR_PERCENT).saturating_sub(kill_and_jitter(profile))
}

/// The time limits that follow from the `ttl` and the profile.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timings {
    // The lease
    /// How long another member waits after the last renewal that it has applied.
    pub ttl: Duration,
    /// See [`holder_limit`].
    pub holder: Duration,
    /// The interval between renewals.
    pub renew_every: Duration,
    /// How long the other members wait for the first renewal of a new leader.
    pub first_renewal: Duration,
    /// The same after a switchover, if the new leader has reported its status since then.
    pub first_renewal_after_switchover: Duration,
    /// Grace lets a lease outlast its `ttl` by at most this time.
    pub longest_grace: Duration,

    // Support
    /// The default of the setting, with synchronous replication.
    pub failover_after: Duration,
    /// After needless suspensions, the leader's guard extends that time up to this.
    pub failover_after_max: Duration,
    /// A supporter that does not answer for this time is no longer named.
    pub supporter_silence: Duration,
    /// The leader reports the members that run, but have not answered a beat for this time.
    pub beats_unanswered: Duration,

    // Raft
    /// The interval of Raft heartbeats.
    pub heartbeat: Duration,
    /// The shortest Raft election timeout.
    pub election_min: Duration,
    /// The longest Raft election timeout.
    pub election_max: Duration,
    /// The time limit of an RPC between members.
    pub rpc_timeout: Duration,
    /// Time limit for one round trip while a connection is opened.
    pub connect_timeout: Duration,
    /// How long a member waits for the outcome of a command that it has decided to propose.
    pub proposal: Duration,
    /// How long a member waits for the outcome of a change of its own record.
    pub registration: Duration,

    // The status of members
    /// The interval at which a member sends an unchanged status.
    pub status_every: Duration,
    /// Most decisions use only a status that is not older than this.
    pub status_recent: Duration,
    /// A member whose last status is older than this counts as unreachable.
    pub status_valid: Duration,
    /// A stream of statuses is opened again after this time without a message.
    pub status_stream_silence: Duration,
    /// How long a new agent waits for the status of a member with the tag `clonefrom`.
    pub first_status: Duration,
    /// The leader fails the liveness check if its control loop has not run for this time.
    pub leader_liveness: Duration,
    /// The same for the other members.
    pub standby_liveness: Duration,
    /// A member remains ready for this time without a majority, or while its PostgreSQL does not serve.
    pub unready_after: Duration,

    // Monitoring
    /// A leader whose last status is older than this is shown as not responding.
    pub leader_late: Duration,
    /// The usual time from the failure of the leader's machine until another member accepts writes.
    pub takeover: Duration,
    /// A finding causes a notification when it has lasted, or has been gone, for this time.
    pub notify_after: Duration,
    /// In a failover drill, the leader is silent until another one is elected, but at most for this time.
    pub drill_silence: Duration,

    // Bootstrap and elections
    /// How long an unreachable member keeps the permission to provide the first data.
    pub bootstrap_grant: Duration,
    /// A standby leader refuses a promotion that it has not completed within this time.
    pub promotion_request: Duration,
    /// How long an election waits for the ballots of reachable members.
    pub window: Duration,
    /// How long an election waits for an operator's candidate, or a new agent for all members.
    pub long_window: Duration,
    /// For this time after its start, an agent may lack the status of reachable members.
    pub new_agent: Duration,
    /// A member whose PostgreSQL failed during its last lease cannot win an election earlier than this.
    pub non_electable_delay: Duration,
    /// How long an election that could close waits for a candidate to fetch WAL.
    pub optional_fetch: Duration,
    /// A fetch fails if the donor sends nothing for this time.
    pub donor_silence: Duration,

    // Synchronous replication
    /// How long the leader keeps its quorum while the standbys connect one after the other.
    pub standbys_reconnect: Duration,
    /// How long the leader waits without any standby before replication becomes asynchronous.
    pub standbys_absent: Duration,
    /// A standby that lacks WAL, and confirms none for this time, counts as disconnected.
    pub standby_silence: Duration,
    /// The leader releases the lease if standbys are ready, but none has connected for this time.
    pub standbys_cannot_connect: Duration,
    /// A standby reports that it cannot connect when it has neither received nor replayed WAL for this time.
    pub connection_attempts: Duration,
    /// When commits have waited for this time, a member whose rewind gets no connection copies the data instead.
    pub full_leader: Duration,

    // Checks whether clients can write
    /// The time limit for the login of a check, and for its commit.
    pub check_step: Duration,
    /// A standby counts as fit to take over for this time after a check that has passed.
    pub check_valid: Duration,
    /// When checks have failed for this time, the member reports it. If logins fail, it gets no more clients.
    pub checks_reported: Duration,
    /// When they have failed for this time, the leader hands over, or the server is restarted.
    pub checks_failed: Duration,
    /// A failover or a restart has not helped if the checks fail again within this time.
    pub remedy_helped: Duration,
    /// The leader hands over voluntarily again only after this time without a fault.
    pub failover_helped: Duration,
    /// A leader that has crashed waits for this time before its rewind, because the cause may crash its successor, too.
    pub successor_on_trial: Duration,
    /// A leader that hands over for this reason kills PostgreSQL this long after its last renewal.
    pub last_shutdown: Duration,

    // PostgreSQL
    /// The interval between probes.
    pub probe_every: Duration,
    /// PostgreSQL is considered to hang if a new connection gets no answer for this time.
    pub probe_timeout: Duration,
    /// The time limit for opening the session that runs a checkpoint, or prepares a switchover.
    pub checkpoint_login: Duration,
    /// How long a starting server may refuse logins while it can receive the repair of a role.
    pub login_with_upstream: Duration,
    /// The same for a server without a source of WAL.
    pub login_without_upstream: Duration,
    /// How long a start may continue when it is no longer wanted.
    pub start_grace: Duration,
    /// How long an election or a requested restart waits for a server that gives a new agent no session, and makes no progress.
    pub first_session: Duration,
    /// How long a stopped standby delays its start for the new leader's promotion.
    pub start_after_promotion: Duration,
    /// How long a standby may be unable to stream before its errors are taken to be permanent.
    pub streaming_errors: Duration,
    /// Terminated sessions count as stuck if none of them has ended for this time.
    pub sessions_end: Duration,
    /// A query that holds back the replay is reported after this time.
    pub replay_blocked: Duration,
    /// A promotion is reported as a problem after this time without progress.
    pub promotion_stuck: Duration,
    /// A promotion fails after this time without progress.
    pub promotion_failed: Duration,

    // Switchovers
    /// The time limit of a switchover. `handover_timeout` in the configuration replaces it.
    pub switchover: Duration,
    /// How long a switchover waits for a candidate that is nearly ready. Clients write in the meantime.
    pub candidate_ready: Duration,
    /// How long the leader waits until all proxies hold new connections.
    pub proxies_hold: Duration,
    /// The same for a separate proxy without a PgBouncer, which may have ended with its application.
    pub separate_proxy_holds: Duration,
    /// The same for a proxy whose clients are logging in, and make progress. New connections wait during this time.
    pub logins: Duration,
    /// The leader's PostgreSQL is killed if its shutdown makes no progress for this time.
    pub shutdown_progress: Duration,
    /// How long the leader waits until the target has all WAL, or for progress of its replay.
    pub target_catch_up: Duration,
    /// How long a proxy waits until the other proxies have ended their sessions with the old primary.
    pub old_sessions: Duration,

    // Clients
    /// The interval of keep-alive messages in the strings of `howdah dsn`.
    pub client_keepalive: Duration,

    // Operators' commands
    /// The time limit for writing an entry of the audit log.
    pub audit_entry: Duration,
    /// The time limit for writing an operator's command to the log, and again for applying it locally.
    pub operator_proposal: Duration,
    /// How long the undo of an upgrade waits for the keeper.
    pub keeper_silence: Duration,
    /// How long `switchover` waits for the new leader.
    pub switchover_result: Duration,
    /// How long `failover` waits for the new leader.
    pub failover_result: Duration,
    /// How long `pause` and `resume` wait for the change of maintenance mode.
    pub pause_result: Duration,
    /// How long `fence` and `unfence` wait for PostgreSQL to stop or start.
    pub fence_result: Duration,
    /// How long a replacement of the passwords waits until the leader has set them.
    pub passwords_result: Duration,

    // Backups
    /// A task has failed if its member has sent no status for this time.
    pub backup_runner_silence: Duration,
    /// How long a member that can also copy from the leader waits for the list of backups.
    pub backup_catalog: Duration,

    // The tour of `howdah demo`
    /// How long a killed member stays down.
    pub tour_downtime: Duration,
    /// The longest acceptable interruption by a switchover.
    pub tour_switchover_outage: Duration,
    /// The longest acceptable interruption by a failure.
    pub tour_failover_outage: Duration,
    /// How long the tour waits for a new leader.
    pub tour_new_leader: Duration,
}

impl Timings {
    /// A longer round trip leaves little reserve for opening a connection.
    pub fn long_round_trip(&self) -> Duration {
        self.connect_timeout * 2 / 3
    }

    /// The limits for a `ttl` that has already been checked; see [`Timings::for_profile`].
    #[allow(clippy::too_many_lines, reason = "one line for each limit")]
    pub fn new(profile: Profile, ttl: Duration) -> Timings {
        let ms = Duration::from_millis;
        let (heartbeat, election_min, election_max, rpc_timeout, connect_timeout) = match profile {
            Profile::Default => (ms(250), ms(400), ms(600), ms(250), ms(300)),
            Profile::Fast => (ms(50), ms(120), ms(200), ms(80), ms(100)),
        };
        Timings {
            ttl,
            holder: holder_limit(profile, ttl),
            renew_every: ttl / 5,
            first_renewal: ttl / 2,
            first_renewal_after_switchover: ttl,
            longest_grace: ttl * 11,
            failover_after: (ttl / 7).max(FAILOVER_AFTER_MIN),
            failover_after_max: ttl / 2,
            supporter_silence: ttl,
            beats_unanswered: ttl * 2,
            heartbeat,
            election_min,
            election_max,
            rpc_timeout,
            connect_timeout,
            proposal: ttl / 2,
            registration: ttl,
            status_every: ttl / 5,
            status_recent: ttl * 2 / 5,
            status_valid: ttl,
            status_stream_silence: ttl,
            first_status: ttl,
            leader_liveness: ttl,
            standby_liveness: ttl * 2,
            unready_after: ttl * 3,
            leader_late: ttl * 3 / 10,
            takeover: ttl * 6 / 5,
            notify_after: ttl * 2,
            drill_silence: ttl * 4,
            bootstrap_grant: ttl,
            promotion_request: ttl * 6,
            window: ttl / 5,
            long_window: ttl,
            new_agent: ttl * 2,
            non_electable_delay: ttl,
            optional_fetch: ttl * 2,
            donor_silence: (ttl * 2).max(ms(10_000)),
            standbys_reconnect: ttl,
            standbys_absent: ttl * 2 / 5,
            standby_silence: ttl.max(ms(5000)),
            standbys_cannot_connect: ttl,
            connection_attempts: ttl * 2 / 5,
            full_leader: ttl * 3,
            check_step: (ttl / 2).max(ms(2500)),
            check_valid: ttl.max(ms(5000)),
            checks_reported: (ttl * 3 / 5).max(ms(3000)),
            checks_failed: (ttl * 3 / 2).max(ms(7500)),
            remedy_helped: (ttl * 6).max(ms(30_000)),
            failover_helped: ttl * 120,
            successor_on_trial: ttl * 3,
            last_shutdown: ttl * 2 / 5,
            probe_every: ttl / 10,
            probe_timeout: (ttl / 2).max(ms(1000)),
            checkpoint_login: ttl,
            login_with_upstream: ttl * 2,
            login_without_upstream: ttl / 5,
            start_grace: ttl / 2,
            first_session: ttl * 2,
            start_after_promotion: ttl / 2,
            streaming_errors: ttl * 3,
            sessions_end: (ttl * 2 / 5).max(ms(2000)),
            replay_blocked: ttl,
            promotion_stuck: ttl,
            promotion_failed: ttl * 3,
            switchover: ttl * 2,
            candidate_ready: ttl,
            proxies_hold: ttl * 2 / 5,
            separate_proxy_holds: ttl / 10,
            logins: (ttl * 2 / 5).max(ms(10_000)),
            shutdown_progress: ttl * 2,
            target_catch_up: ttl,
            old_sessions: ttl / 10,
            client_keepalive: (ttl / 5).clamp(ms(1000), ms(10_000)),
            audit_entry: ttl,
            operator_proposal: ttl * 2,
            keeper_silence: ttl * 4,
            switchover_result: ttl * 6,
            failover_result: ttl * 8,
            pause_result: ttl * 4,
            fence_result: ttl * 14,
            passwords_result: ttl * 6,
            backup_runner_silence: ttl * 2,
            backup_catalog: ttl,
            tour_downtime: ttl * 2,
            tour_switchover_outage: ttl * 2 + ms(2000),
            tour_failover_outage: ttl * 4 + ms(5000),
            tour_new_leader: ttl * 10 + ms(30_000),
        }
    }

    /// The limits for a `ttl` that an operator has chosen.
    ///
    /// # Errors
    /// A `TimingError` if `ttl` is too short.
    pub fn for_profile(profile: Profile, ttl: Duration) -> Result<Timings, TimingError> {
        if ttl < TTL_MIN {
            return Err(TimingError::TooShort { ttl });
        }
        let timings = Timings::new(profile, ttl);
        let needed = timings.renew_every + timings.election_max * 4 + timings.rpc_timeout * 2;
        if needed >= timings.holder {
            return Err(TimingError::TooTight { ttl, needed, available: timings.holder });
        }
        Ok(timings)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_ttl_of_each_profile_is_valid() {
        for profile in [Profile::Default, Profile::Fast] {
            let timings = Timings::for_profile(profile, profile.ttl()).unwrap();
            assert!(
                timings.holder < timings.ttl,
                "the holder must stop before another member takes over"
            );
        }
    }

    #[test]
    fn a_ttl_that_is_too_short_is_rejected() {
        assert!(matches!(
            Timings::for_profile(Profile::Fast, Duration::from_millis(1999)),
            Err(TimingError::TooShort { .. })
        ));
        assert!(matches!(
            Timings::for_profile(Profile::Default, Duration::from_secs(3)),
            Err(TimingError::TooTight { .. })
        ));
    }
}
