//! Runs one restore, and removes all that it has created on this member.

use std::sync::Arc;

use howdah_backup::{private, remove_dir};
use howdah_migration::side::{Result, error};
use howdah_node::NodeHandle;
use howdah_pgdata::install::Install;
use tokio::sync::{Mutex, mpsc};

use crate::job::Job;
use crate::order::{Order, Outcome, Report};
use crate::tunnel;

/// A member has one private server for this.
static TURN: Mutex<()> = Mutex::const_new(());

/// The last report is `Done` or `Failed`. Dropping the receiver interrupts the restore.
pub fn start(
    node: Arc<NodeHandle>,
    install: Install,
    order: Order,
) -> mpsc::UnboundedReceiver<Report> {
    let (reports, receiver) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        if TURN.try_lock().is_err() {
            let _ =
                reports.send(Report::Text(format!("Waiting for another restore on {}.", node.me)));
        }
        let _turn = TURN.lock().await;
        let dir = private::objects_dir(node.data_dir());
        let result = async {
            remove_dir(&dir).await.map_err(error)?;
            let job = Job::new(node, (install, order), reports.clone())?;
            run(&job, reports.closed()).await
        };
        let result = Box::pin(result).await;
        if let Err(why) = remove_dir(&dir).await {
            tracing::warn!(%why, "cannot remove the private server of a restore");
        }
        let _ =
            reports.send(result.map_or_else(|why| Report::Failed(why.to_string()), Report::Done));
    });
    receiver
}

async fn run(job: &Job, interruption: impl Future<Output = ()>) -> Result<Outcome> {
    let tunnel = tunnel::listen(job)?;
    let draft = format!("howdah_restore_{:08x}", rand::random::<u32>());
    let is_whole = job.order.tables.is_empty();
    let restore = async {
        match is_whole {
            true => Box::pin(job.restore_database(&draft)).await,
            false => Box::pin(job.restore_tables()).await,
        }
    };
    let work = async {
        let result = tokio::select! {
            result = restore => result,
            () = interruption => Err(error("the restore was interrupted")),
        };
        if result.is_err() && is_whole && !job.order.dry_run {
            job.drop_draft(&draft).await;
        }
        result
    };
    tokio::select! {
        result = work => result.map(|()| job.outcome.lock().clone()),
        why = tunnel => Err(why.into()),
    }
}
