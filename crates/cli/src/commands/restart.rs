//! `howdah restart`: restarts PostgreSQL on members, one after the other.

mod plan;

use std::collections::BTreeSet;
use std::time::Duration;

use howdah_rpc::control::schedule_request::Operation;
use howdah_rpc::control::{ClusterStatus, RestartRequest, SwitchoverRequest};

use self::plan::Plan;
use super::act::{Confirm, confirm, follow, show_cluster};
use super::schedule;
use crate::args::{Global, RestartArgs, When};
use crate::client::{self, Endpoints};
use crate::failure::{DONE, Failure, REFUSED};
use crate::output::status::gets_wal;

/// Time for a standby to catch up, before the next member is restarted.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) async fn run(global: &Global, args: &RestartArgs) -> Result<u8, Failure> {
    let endpoints = client::endpoints(global)?;
    let mut reached = client::reach(&endpoints).await?;
    show_cluster(global.output, &reached)?;
    let plan = Plan::new(&reached.status, args)?;
    confirm(&plan.question(), &Confirm::Yes, args.yes)?;
    let restarts = Restarts { global, args, endpoints };
    let (mut worst, mut leader_was_restarted) = (DONE, false);
    if let Some(When(Some(at_ms))) = args.scheduled {
        let role = format!("{:?}", args.role).to_lowercase();
        for name in plan.order.iter().collect::<BTreeSet<_>>() {
            let request =
                RestartRequest { role: role.clone(), ..restarts.request(name, args.pending) };
            let adding = schedule::add(global, &mut reached, at_ms, Operation::Restart(request));
            worst = worst.max(adding.await?);
        }
        return Ok(worst);
    }
    let mut former_leader = None;
    for name in &plan.order {
        let status = restarts.status().await?;
        let leads = status.leader == *name;
        if args.rolling && leads && plan.lowered.is_none() && status.members.len() > 1 {
            restarts.switch_over(name, "").await?;
            restarts.wait_until_streaming(name, 0).await?;
            former_leader = Some(name);
            // The switchover has restarted its PostgreSQL, so it no longer meets these conditions.
            if args.pending || !args.pg_version.is_empty() {
                continue;
            }
        }
        if leader_was_restarted {
            // The standby learns the lower limit from the WAL.
            let leader = status.members.iter().find(|member| member.name == status.leader);
            restarts.wait_until_streaming(name, leader.map_or(0, |it| it.receive_lsn)).await?;
        }
        // A standby that runs with its primary's limit does not report the lower one as pending.
        let code = restarts.restart(name, args.pending && plan.lowered.is_none()).await?;
        worst = worst.max(code);
        leader_was_restarted |= leads && code == DONE;
        if args.rolling {
            if code != DONE {
                return Ok(REFUSED);
            }
            restarts.wait_until_streaming(name, 0).await?;
        }
    }
    if let Some(name) = former_leader.filter(|_| args.switch_back) {
        restarts.wait_until_candidate(name).await?;
        restarts.switch_over("", name).await?;
    }
    Ok(worst)
}

struct Restarts<'a> {
    global: &'a Global,
    args: &'a RestartArgs,
    endpoints: Endpoints,
}

impl Restarts<'_> {
    async fn status(&self) -> Result<ClusterStatus, Failure> {
        Ok(client::reach(&self.endpoints).await?.status)
    }

    fn request(&self, name: &str, pending: bool) -> RestartRequest {
        let timeout = self.args.timeout.map_or(0, |limit| limit.as_millis());
        RestartRequest {
            member: name.to_owned(),
            pending,
            postgres_version_below: self.args.pg_version.clone(),
            timeout_ms: u64::try_from(timeout).unwrap_or(u64::MAX),
            ..RestartRequest::default()
        }
    }

    async fn restart(&self, name: &str, pending: bool) -> Result<u8, Failure> {
        let request = self.request(name, pending);
        let stream = client::reach(&self.endpoints).await?.client.restart(request).await?;
        follow(self.global.output, false, stream.into_inner()).await
    }

    async fn switch_over(&self, leader: &str, candidate: &str) -> Result<(), Failure> {
        let (leader, candidate) = (leader.to_owned(), candidate.to_owned());
        let request = SwitchoverRequest { leader, candidate, dry_run: false };
        let stream = client::reach(&self.endpoints).await?.client.switchover(request).await?;
        match follow(self.global.output, false, stream.into_inner()).await? {
            DONE => Ok(()),
            _ => Err(stopped("the switchover was not completed")),
        }
    }

    /// Waits until the member streams and has replayed the WAL up to `lsn`. Returns at once if it is the leader.
    async fn wait_until_streaming(&self, name: &str, lsn: u64) -> Result<(), Failure> {
        wait_until(&format!("{name} is not streaming, or lags behind,"), async || {
            let status = self.status().await?;
            let mut streaming = status.members.iter().filter(|it| gets_wal(it));
            Ok(status.leader == name || streaming.any(|it| it.name == name && it.replay_lsn >= lsn))
        })
        .await
    }

    /// In synchronous mode, a standby that streams must still become synchronous.
    async fn wait_until_candidate(&self, name: &str) -> Result<(), Failure> {
        wait_until(&format!("{name} cannot take over"), async || {
            let candidate = name.to_owned();
            let request = SwitchoverRequest { candidate, dry_run: true, ..Default::default() };
            let stream = client::reach(&self.endpoints).await?.client.switchover(request).await?;
            Ok(stream.into_inner().message().await?.is_some_and(|progress| progress.done))
        })
        .await
    }
}

fn stopped(why: &str) -> Failure {
    Failure::Refused(format!("{why}; the remaining steps were left out; see `howdah list`"))
}

async fn wait_until(
    otherwise: &str,
    reached: impl AsyncFn() -> Result<bool, Failure>,
) -> Result<(), Failure> {
    let deadline = tokio::time::Instant::now() + CATCH_UP_TIMEOUT;
    while !reached().await? {
        if tokio::time::Instant::now() >= deadline {
            return Err(stopped(&format!("{otherwise} after {} s", CATCH_UP_TIMEOUT.as_secs())));
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    Ok(())
}
