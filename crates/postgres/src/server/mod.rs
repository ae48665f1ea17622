//! The processes of PostgreSQL, through the guard: start, stop, kill, signals, and the deadline.

pub mod activity;
pub mod archiver;

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use howdah_core::Epoch;
use howdah_core::member::host::Arming;
use howdah_guard::client::{GuardCallError, GuardClient};
use howdah_guard::wire::{ProcessInfo, Reply, Request, Status};
use howdah_pgdata::server::procs::{Children, Proc};
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::context::Context;
use crate::error::RequestError;

/// Time limit for most requests to the guard.
pub(crate) const GUARD_LIMIT: Duration = Duration::from_secs(2);

/// Time limit for the reply to a kill request. The guard continues to try after it.
const KILL_LIMIT: Duration = Duration::from_secs(15);
/// Time limit for starting or promoting the server, and for writing standby.signal, because the
/// disk can be slow.
pub(super) const DISK_LIMIT: Duration = Duration::from_secs(15);
/// A guard that has not answered a request after this time may hang.
const HANGING_GUARD: Duration = Duration::from_secs(1);

/// The only part that talks to the guard. It opens no session.
pub struct Server {
    pub(super) context: Arc<Context>,
    guard: GuardClient,
    /// A server that the guard has not started was left running, because it may belong to a cluster that is being taken
    /// over.
    pub(super) was_spared: AtomicBool,
}

impl Server {
    pub(super) fn new(context: Arc<Context>, guard: GuardClient) -> Self {
        Self { context, guard, was_spared: AtomicBool::new(false) }
    }

    /// Sends a request to the guard. Nothing on this path waits for the runtime's thread pool, which
    /// can be full of hanging operations, such as DNS lookups.
    pub async fn guard(&self, request: Request, limit: Duration) -> Result<Reply, RequestError> {
        let (sender, reply) = oneshot::channel();
        let id = self.guard.submit(request, move |reply| drop(sender.send(reply)))?;
        match howdah_os::time_limit::while_running(limit, reply).await {
            Ok(reply) => Ok(reply.map_err(|_| GuardCallError::Gone)?),
            Err(_) => Err(self.guard.timed_out(id, limit).into()),
        }
    }

    pub(super) async fn guard_status(&self) -> Result<Status, RequestError> {
        match self.guard(Request::Status, GUARD_LIMIT).await? {
            Reply::Status(status) => Ok(status),
            other => Err(RequestError::of_reply(other)),
        }
    }

    /// Sets the guard's deadline, after which PostgreSQL must not be writable. See [`Arming`].
    pub async fn arm(&self, arming: Arming) -> Result<(), RequestError> {
        let Arming { epoch, renewals, deadline, first, has_support, .. } = arming;
        let arm = async |cut| {
            expect_done(
                self.guard(
                    Request::Arm { epoch, renewals, deadline, cut, has_support },
                    GUARD_LIMIT,
                )
                .await?,
            )
        };
        let result = arm(false).await;
        if !matches!(result, Err(RequestError::Refused(_))) {
            return result;
        }
        match self.guard_status().await.ok().and_then(|status| status.armed) {
            Some(armed) if arming.must_cut(armed.deadline, howdah_os::clock::boot_now()) => {
                arm(true).await
            }
            // An earlier attempt has set the first deadline already. The guard keeps that one.
            Some(armed) if first && armed.epoch == epoch => Ok(()),
            _ => result,
        }
    }

    /// See [`howdah_core::member::host::HostRequest::Grace`].
    pub async fn set_grace_terms(
        &self,
        terms: howdah_core::member::grace::GraceTerms,
    ) -> Result<(), RequestError> {
        expect_done(self.guard(Request::Grace(terms), GUARD_LIMIT).await?)
    }

    /// See [`howdah_core::member::host::HostRequest::EndGrace`].
    pub async fn end_grace(&self, epoch: Epoch, renewals: u64) -> Result<(), RequestError> {
        expect_done(self.guard(Request::EndGrace { epoch, renewals }, GUARD_LIMIT).await?)
    }

    /// Makes the guard suspend the primary of this epoch whenever these terms are not met.
    pub async fn enforce(
        &self,
        epoch: Epoch,
        seen: u64,
        terms: howdah_core::cluster::support::Terms,
    ) -> Result<(), RequestError> {
        expect_done(self.guard(Request::Enforce { epoch, seen, terms }, GUARD_LIMIT).await?)
    }

    /// Sends any request to the guard, because the guard kills an agent that sends none.
    pub async fn sign_of_life(&self) -> Result<(), RequestError> {
        self.guard(Request::Status, GUARD_LIMIT).await.map(drop)
    }

    /// Requests that the guard hold the virtual address under this epoch, or release it.
    pub async fn vip(&self, epoch: Option<Epoch>) -> Result<(), RequestError> {
        let request = epoch.map_or(Request::DropVip, |epoch| Request::HoldVip { epoch });
        expect_done(self.guard(request, GUARD_LIMIT).await?)
    }

    /// Removes the deadline of this renewal.
    pub async fn disarm(
        &self,
        epoch: Epoch,
        renewals: u64,
        lease_lost: bool,
    ) -> Result<(), RequestError> {
        expect_done(self.guard(Request::Disarm { epoch, renewals, lease_lost }, GUARD_LIMIT).await?)
    }

    /// Kills a server that runs in the data directory, but is not a child of the guard. Such a
    /// server was started by hand, or by a guard that was killed, and is never adopted.
    pub(super) async fn kill_foreign_server(&self) -> Result<(), RequestError> {
        if let Some(pid) = self.find_postmaster().await? {
            return Err(RequestError::Failed(format!(
                "PostgreSQL is already running: process {pid}"
            )));
        }
        let killed = self.kill_server_in_data_dir().await?;
        if killed > 0 {
            tracing::warn!(
                killed,
                "killed the processes of a PostgreSQL server that the guard had not started"
            );
        }
        Ok(())
    }

    /// Returns the number of processes that were killed.
    pub async fn kill_server_in_data_dir(&self) -> Result<usize, RequestError> {
        let data_dir = self.context.data_dir();
        let kill = move || howdah_guard::orphans::kill_postgres_of(&data_dir);
        Ok(howdah_os::spawn_blocking(kill).await??)
    }

    /// Keeps the guard from killing a member that is busy with its shutdown. A guard before version 0.5.0 refuses this.
    pub async fn extend_shutdown(&self) {
        let _ = self.guard(Request::ExtendShutdown, GUARD_LIMIT).await;
    }

    /// Whether the guard does not answer a simple request.
    pub async fn guard_hangs(&self) -> bool {
        self.guard(Request::Status, HANGING_GUARD).await.is_err()
    }

    /// Kills every process of the server. Returns when it is proven that none is left.
    pub async fn kill(&self) -> Result<(), RequestError> {
        let mut request = pin!(self.guard(Request::KillPostgres, KILL_LIMIT));
        let reply = timeout(HANGING_GUARD, &mut request).await;
        if !matches!(reply, Ok(Ok(_))) {
            // The guard may hang, and would then not act at the deadline. Its reply is still
            // required: when the guard continues, it may first carry out an earlier request to start
            // the server.
            tracing::warn!("the guard does not answer; killing PostgreSQL without it");
            self.kill_server_in_data_dir().await?;
        }
        let reply = match reply {
            Ok(reply) => reply,
            Err(_) => request.await,
        };
        match reply? {
            Reply::Killed { .. } => {}
            other => expect_done(other)?,
        }
        // A server that was started by hand is not a child of the guard.
        self.kill_server_in_data_dir().await.map(drop)
    }

    /// Kills the server's processes directly, because the guard is gone or cannot be used.
    pub fn kill_without_guard(&self) {
        match howdah_guard::orphans::kill_postgres_of(&self.context.data_dir()) {
            Ok(killed) => tracing::warn!(killed, "killed PostgreSQL without the guard"),
            Err(why) => tracing::error!(%why, "cannot kill PostgreSQL without the guard"),
        }
    }

    /// Sends a signal to a process of the server. With `authority`, the guard sends it only before
    /// the deadline of this epoch.
    pub async fn signal(
        &self,
        pid: i32,
        signal: i32,
        authority: Option<Epoch>,
    ) -> Result<(), RequestError> {
        expect_done(self.guard(Request::Signal { pid, signal, authority }, GUARD_LIMIT).await?)
    }

    pub async fn processes(&self) -> Result<Processes, RequestError> {
        match self.guard(Request::Processes, GUARD_LIMIT).await? {
            Reply::Processes(list) => {
                // Reading a title can wait for the process.
                let titles = howdah_os::spawn_blocking(move || {
                    let titled = |process: ProcessInfo| Proc {
                        pid: process.pid,
                        ppid: process.ppid,
                        title: howdah_guard::process_title(process.pid),
                    };
                    list.into_iter().map(titled).collect::<Vec<Proc>>()
                });
                let late = |_| {
                    RequestError::Unknown("cannot read the titles of PostgreSQL's processes".into())
                };
                let list = timeout(GUARD_LIMIT, titles).await.map_err(late)??;
                // The guard lists the postmaster first.
                let postmaster = list.first().map(|process| process.pid);
                let postmaster = postmaster.ok_or(RequestError::NotRunning)?;
                Ok(Processes { postmaster, list, cluster_name: self.context.config.scope.clone() })
            }
            other => Err(RequestError::of_reply(other)),
        }
    }

    /// The running postmaster, if there is one. An error proves nothing.
    pub async fn find_postmaster(&self) -> Result<Option<i32>, RequestError> {
        Ok(self.guard_status().await?.postmaster.map(|postmaster| postmaster.pid))
    }

    /// The running postmaster; an error if there is none.
    pub async fn postmaster(&self) -> Result<i32, RequestError> {
        self.find_postmaster().await?.ok_or(RequestError::NotRunning)
    }

    /// Reloads the server's configuration.
    pub async fn reload(&self) -> Result<(), RequestError> {
        let pid = self.postmaster().await?;
        self.signal(pid, nix::libc::SIGHUP, None).await
    }

    /// Promotes the server, if the guard still holds this epoch's deadline.
    pub async fn leave_recovery(&self, epoch: Epoch) -> Result<(), RequestError> {
        let data_dir = self.context.data_dir();
        expect_done(self.guard(Request::Promote { epoch, data_dir }, DISK_LIMIT).await?)
    }

    /// Writes standby.signal again, so that PostgreSQL is a standby if it is started again with
    /// this data directory.
    pub async fn put_standby_signal(&self) -> Result<(), RequestError> {
        let data_dir = self.context.data_dir();
        expect_done(self.guard(Request::PutStandbySignal { data_dir }, DISK_LIMIT).await?)
    }

    /// Reports to the guard that everything is stopped as requested.
    pub async fn report_shutdown(&self) {
        let data_dir = &self.context.config.postgresql.data_dir;
        if let Err(why) =
            howdah_pgdata::data::stopped::record(data_dir, &self.context.config.raft.data_dir)
        {
            tracing::warn!(%why, "cannot record the orderly stop");
        }
        if let Err(why) = self.guard(Request::Shutdown, GUARD_LIMIT).await {
            tracing::warn!(%why, "the guard did not accept the shutdown report");
        }
    }

    /// Whether a server runs in the data directory, also if the guard does not answer.
    pub async fn server_runs(&self) -> Result<bool, RequestError> {
        let data_dir = self.context.data_dir();
        let find = move || howdah_guard::orphans::is_running(&data_dir);
        Ok(howdah_os::spawn_blocking(find).await??)
    }
}

/// The postmaster and its descendants.
pub struct Processes {
    postmaster: i32,
    list: Vec<Proc>,
    cluster_name: String,
}

impl Processes {
    /// The postmaster's children, by type.
    pub fn children(&self) -> Children<'_> {
        Children::of(self.postmaster, &self.cluster_name, &self.list)
    }
}

fn expect_done(reply: Reply) -> Result<(), RequestError> {
    match reply {
        Reply::Done => Ok(()),
        other => Err(RequestError::of_reply(other)),
    }
}
