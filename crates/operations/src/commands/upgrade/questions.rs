//! What the member that carries out `howdah upgrade` asks the members before anything stops.

use std::path::PathBuf;
use std::time::Duration;

use howdah_backup::pgbackrest;
use howdah_core::MemberName;
use howdah_core::text::Diagnostic;
use howdah_postgres::upgrade::{self, Findings, Needs};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::local::Local;

/// The rehearsal of a large schema takes long.
const LIMIT: Duration = Duration::from_secs(6 * 3600);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Question {
    /// For the leader; the answer is an [`upgrade::Survey`].
    Survey { to: u32 },
    /// For each member; the answer is [`Findings`].
    Findings { to: u32, needs: Needs },
    /// For the leader; the answer is an [`upgrade::Rehearsal`].
    Rehearsal { to: u32 },
    /// For the keeper; the answer is empty.
    OldData,
}

fn text(why: impl ToString) -> Diagnostic {
    Diagnostic(why.to_string())
}

/// The error names the member.
pub(super) async fn ask<T: DeserializeOwned>(
    local: &Local,
    member: &MemberName,
    question: Question,
) -> Result<T, String> {
    let named = |why: Diagnostic| format!("{member}: {why}");
    let json = if *member == local.node.me {
        Box::pin(answer(local, question)).await
    } else {
        let question = serde_json::to_vec(&question).map_err(text).map_err(named)?;
        let mut remote = local.node.remote(member).map_err(|why| why.to_string())?;
        tokio::select! {
            answered = remote.check_upgrade(question, LIMIT) => answered.map_err(|why| why.to_string())?,
            () = local.node.until(|view| view.recent_status(member).is_none().then_some(())) => Err(text("it is unreachable")),
        }
    };
    serde_json::from_slice(&json.map_err(named)?).map_err(text).map_err(named)
}

/// Returns this member's answer as JSON.
pub(crate) async fn answer(local: &Local, question: Question) -> Result<Vec<u8>, Diagnostic> {
    let postgres = local.postgres.as_ref().ok_or_else(|| text("a witness has no PostgreSQL"))?;
    let json = match question {
        Question::Survey { to } => {
            serde_json::to_vec(&upgrade::survey(postgres, to).await.map_err(text)?)
        }
        Question::Findings { to, needs } => {
            let mut findings: Findings =
                upgrade::findings(postgres, to, needs).await.map_err(text)?;
            if findings.missing.is_empty() {
                let program =
                    local.node.config.backup.as_ref().map(|backup| backup.program.clone());
                let own = postgres.clone();
                let try_out = async move |data_dir: PathBuf, empty: PathBuf| {
                    let format = upgrade::format_of(&own, to, &data_dir).await;
                    let Some(program) = program else { return (format, None) };
                    (format, pgbackrest::try_out(&program, &data_dir, &empty).await.err())
                };
                let (format, refusal) =
                    upgrade::with_empty_cluster(postgres, to, try_out).await.map_err(text)?;
                findings.format = format.map_err(text)?;
                if let Some(why) = refusal {
                    findings.missing.push(format!(
                        "pgBackRest cannot back up PostgreSQL {to} ({why}); install a newer pgBackRest"
                    ));
                }
            }
            serde_json::to_vec(&findings)
        }
        Question::Rehearsal { to } => {
            serde_json::to_vec(&upgrade::rehearse(postgres, to).await.map_err(text)?)
        }
        Question::OldData => serde_json::to_vec(&upgrade::find_old(postgres).await.map_err(text)?),
    };
    json.map_err(text)
}
