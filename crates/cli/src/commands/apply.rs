//! `howdah apply`: makes members, cluster-wide settings, roles and databases equal to a file.
//!
//! Each step is one that another command can take, too. If one fails, a repetition continues with what still differs.

use std::path::{Path, PathBuf};
use std::time::Duration;

use howdah_config::desired::Desired;
use howdah_core::report::ClusterReport;
use howdah_rpc::control::{EditConfigRequest, EditConfigResponse, ProvisionRequest};
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::act::{Confirm, confirm, say};
use super::restart::{self, RestartArgs};
use super::{edit_config, member};
use crate::args::{Format, Global, seconds};
use crate::client::{self, Endpoints, Reached};
use crate::failure::{DONE, Failure};
use crate::output::{self, settings};

const PAUSE: Duration = Duration::from_millis(500);

#[derive(Debug, clap::Args)]
pub struct ApplyArgs {
    /// A file with the keys `members`, `settings`, `roles` and `databases`, or - for the standard input
    pub file: PathBuf,
    /// Show the difference, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Maximum time for new members to become ready, in seconds
    #[arg(long, value_name = "SECONDS", value_parser = seconds, default_value = "600")]
    pub wait: Duration,
    /// Leave restarts that parameters need to `howdah restart --pending --rolling`
    #[arg(long)]
    pub no_restart: bool,
    /// Do not ask for confirmation
    #[arg(short, long, visible_alias = "force")]
    pub yes: bool,
}

/// The difference, and the output for programs. Fields may be added, but not renamed.
#[derive(Default, Serialize)]
pub struct ApplyView {
    dry_run: bool,
    /// Whether anything differs from the file.
    changed: bool,
    added_members: Vec<String>,
    removed_members: Vec<String>,
    settings: Vec<settings::ChangeView>,
    /// The changes of roles and databases.
    objects: Vec<String>,
    /// Whether PostgreSQL is restarted.
    restart: bool,
    warnings: Vec<String>,
}

struct Apply<'a> {
    global: &'a Global,
    args: &'a ApplyArgs,
    endpoints: Endpoints,
    desired: Desired,
}

pub(super) async fn run(global: &Global, args: &ApplyArgs) -> Result<u8, Failure> {
    to(read(&args.file)?, global, args).await
}

pub(super) fn read(file: &Path) -> Result<Desired, Failure> {
    let desired = Desired::read(&edit_config::read(file)?, file.parent().unwrap_or(Path::new("")));
    desired.map_err(|why| Failure::Usage(format!("{}: {why}", file.display())))
}

pub(super) async fn to(desired: Desired, global: &Global, args: &ApplyArgs) -> Result<u8, Failure> {
    let apply = Apply { global, args, endpoints: client::endpoints(global)?, desired };
    let (view, settings) = apply.difference().await?;
    if global.output == Format::Table {
        output::print(&for_people(&view, &settings))?;
    }
    if view.changed && !args.dry_run {
        confirm("Apply these changes?", &Confirm::Yes, args.yes)?;
        let code = apply.carry_out(&view, settings.version).await?;
        if code != DONE {
            return Ok(code);
        }
        say(global.output, "The cluster is now as the file describes it.")?;
        if let Ok(reached) = apply.reach().await {
            say(global.output, &reached.status.prospect(&[], &view.removed_members).to_string())?;
        }
    }
    output::print(&output::render_one_of_several(global.output, &view, String::new)?)?;
    Ok(DONE)
}

fn has_pending_restart(status: &ClusterReport) -> bool {
    status.members.iter().any(|member| !member.pending_restart.is_empty())
}

impl Apply<'_> {
    async fn reach(&self) -> Result<Reached, Failure> {
        client::reach(&self.endpoints).await
    }

    async fn difference(&self) -> Result<(ApplyView, EditConfigResponse), Failure> {
        let status = self.reach().await?.status;
        if !status.voters.has_quorum {
            return Err(Failure::Refused(howdah_core::OperationError::NoMajority.to_string()));
        }
        let mut view = ApplyView { dry_run: self.args.dry_run, ..ApplyView::default() };
        if let Some(wanted) = &self.desired.members {
            let stays =
                |name: &&String| status.any_member(name).is_some_and(|it| !it.has_tag("leaving"));
            let present = status.all_members().map(|member| &member.name.0);
            view.added_members = wanted.iter().filter(|name| !stays(name)).cloned().collect();
            view.removed_members =
                present.filter(|name| !wanted.contains(*name)).cloned().collect();
        }
        let settings = self.edit_settings(None).await?;
        view.settings = settings.changes.iter().map(Into::into).collect();
        view.warnings.clone_from(&settings.warnings);
        view.objects = self.provision(true).await?;
        view.restart = !self.args.no_restart
            && (has_pending_restart(&status) || settings.changes.iter().any(|it| it.needs_restart));
        let lists = [&view.added_members, &view.removed_members, &view.objects];
        view.changed =
            view.restart || !view.settings.is_empty() || lists.iter().any(|it| !it.is_empty());
        Ok((view, settings))
    }

    /// Without the version that the operator has seen, this is a dry run.
    async fn edit_settings(&self, seen: Option<u64>) -> Result<EditConfigResponse, Failure> {
        let Some(settings) = &self.desired.settings else {
            return Ok(EditConfigResponse::default());
        };
        let request = EditConfigRequest {
            json: settings.to_string(),
            replace: true,
            dry_run: seen.is_none(),
            expected_version: seen.unwrap_or(0),
            ..EditConfigRequest::default()
        };
        Ok(self.reach().await?.client.edit_config(request).await?.into_inner())
    }

    async fn provision(&self, dry_run: bool) -> Result<Vec<String>, Failure> {
        if self.desired.objects.is_empty() {
            return Ok(Vec::new());
        }
        let json = serde_json::to_string(&self.desired.objects)
            .map_err(|why| Failure::Error(why.to_string()))?;
        let answer =
            self.reach().await?.client.provision(ProvisionRequest { json, dry_run }).await?;
        Ok(answer.into_inner().changes)
    }

    /// New members come before the settings and the removals, both of which can need them.
    async fn carry_out(&self, view: &ApplyView, version: u64) -> Result<u8, Failure> {
        for name in &view.added_members {
            member::admit(&mut self.reach().await?, name).await?;
        }
        self.wait_for(&view.added_members).await?;
        if !view.settings.is_empty() {
            self.edit_settings(Some(version)).await?;
        }
        if !view.objects.is_empty() {
            self.provision(false).await?;
        }
        let (status, removed) = (self.reach().await?.status, &view.removed_members);
        let code =
            member::remove_all(self.global, &self.endpoints, &status, removed, false).await?;
        if code != DONE || self.args.no_restart || !has_pending_restart(&self.reach().await?.status)
        {
            return Ok(code);
        }
        let rolling =
            RestartArgs { pending: true, rolling: true, yes: true, ..RestartArgs::default() };
        restart::run(self.global, &rolling).await
    }

    async fn wait_for(&self, names: &[String]) -> Result<(), Failure> {
        let deadline = Instant::now().checked_add(self.args.wait);
        for name in names {
            say(
                self.global.output,
                &format!("waiting for {name}; start Howdah there if it is not running"),
            )?;
            while !self.reach().await?.status.any_member(name).is_some_and(|it| it.is_ready) {
                if deadline.is_some_and(|deadline| Instant::now() >= deadline) {
                    return Err(Failure::Refused(format!(
                        "{name} is not ready after {} s, so nothing else was changed; see `howdah list`, and run this \
                         command again",
                        self.args.wait.as_secs()
                    )));
                }
                sleep(PAUSE).await;
            }
        }
        Ok(())
    }
}

fn for_people(view: &ApplyView, answer: &EditConfigResponse) -> String {
    if !view.changed {
        return "The cluster is as the file describes it; nothing was changed.\n".to_owned();
    }
    let mut text = String::new();
    if !answer.changes.is_empty() {
        text = settings::review(&answer.changes, &view.warnings);
    }
    let added = view.added_members.iter().map(|name| format!("add member {name}"));
    let removed = view.removed_members.iter().map(|name| format!("remove member {name}"));
    let restart = view
        .restart
        .then(|| "restart PostgreSQL where parameters need it, one member at a time".to_owned());
    for line in added.chain(view.objects.iter().cloned()).chain(removed).chain(restart) {
        output::push_line(&mut text, format_args!("{line}"));
    }
    text
}
