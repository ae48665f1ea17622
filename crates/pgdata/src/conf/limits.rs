//! The parameters that must not be lower on a standby than on the primary that wrote its WAL.

use howdah_core::cluster::settings::STANDBY_LIMITS;
use tokio::task::JoinSet;

use crate::data::control::ControlData;
use crate::install::Install;
use crate::session::{Session, SessionError};
use crate::tool::Tool;

/// The names, and the primary's values.
fn required(control: &ControlData) -> [(&'static str, u32); 5] {
    let values = [
        control.max_connections,
        control.max_worker_processes,
        control.max_wal_senders,
        control.max_prepared_transactions,
        control.max_locks_per_transaction,
    ];
    std::array::from_fn(|nth| (STANDBY_LIMITS[nth], values[nth]))
}

/// Further arguments for a postmaster with the arguments `args`, which raise the values that are too low. PostgreSQL
/// itself is asked for the configured values, because any of its files can set them.
pub async fn raising_args(
    install: &Install,
    args: &[String],
    control: &ControlData,
) -> Vec<String> {
    let mut checks = JoinSet::new();
    for (name, required) in required(control) {
        let tool = args.iter().fold(install.tool("postgres").arg("-C").arg(name), Tool::arg);
        checks.spawn(async move {
            // If the files have an error, the start reports it.
            let configured: u32 = tool.run(|_| ()).await.ok()?.stdout.trim().parse().ok()?;
            (configured < required).then(|| {
                tracing::info!("using the primary's {name} = {required} instead of {configured}");
                format!("--{name}={required}")
            })
        });
    }
    checks.join_all().await.into_iter().flatten().collect()
}

/// Whether a running standby has a value that is too low.
pub async fn are_too_low(session: &Session, control: &ControlData) -> Result<bool, SessionError> {
    let too_low =
        required(control).map(|(name, value)| format!("current_setting('{name}')::int8 < {value}"));
    session.row(&format!("SELECT {}", too_low.join(" OR "))).await?.flag(0, "the limits")
}
