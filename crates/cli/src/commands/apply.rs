//! `howdah apply`: makes members, cluster-wide settings, roles and databases equal to a file.
//!
//! This program finds and shows the difference, and the cluster carries out the steps. If one fails, a repetition continues with
//! what still differs.

mod by_client;
mod export;

use std::path::{Path, PathBuf};
use std::time::Duration;

use howdah_config::cluster::Change;
use howdah_config::desired::Desired;
use howdah_core::provision::Objects;
use howdah_core::report::ClusterReport;
use howdah_core::status::MemberReport;
use howdah_core::text::plain;
use howdah_core::{OperationError, millis};
use howdah_rpc::control::{
    ApplyRequest, EditConfigRequest, EditConfigResponse, ProvisionRequest, ProvisionResponse,
    SettingChange,
};
use serde::Serialize;

use super::act::{Confirm, say, say_lines};
use super::config::{overridden, overrides};
use super::edit_config;
use crate::args::{Format, Global, duration};
use crate::client::{self, Endpoints, Reached};
use crate::failure::{DONE, Failure};
use crate::follow::{LOST_CONNECTION, result};
use crate::output::{self, settings};
use crate::wait::{Seen, until};

const HBA: &str = "postgresql.pg_hba";
/// How long the client waits for a member with a majority, after it has lost its connection.
const SILENCE_LIMIT: Duration = Duration::from_secs(120);
/// A server needs a moment to report that no restart is pending any longer.
const SETTLING_LIMIT: Duration = Duration::from_secs(15);

#[derive(Debug, clap::Args)]
pub struct ApplyArgs {
    /// A file with the keys `members`, `settings`, `roles` and `databases`, or - for the standard input
    #[arg(required_unless_present = "export")]
    pub file: Option<PathBuf>,
    /// Describe the present cluster instead, without passwords, in this new file or on the standard output
    #[arg(long, conflicts_with_all = ["dry_run", "wait", "no_restart", "yes"])]
    pub export: bool,
    /// Show the difference, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Maximum time for new members to become ready, in seconds
    #[arg(long, value_name = "SECONDS", value_parser = duration, default_value = "600")]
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
    /// The version of the settings with which the file was compared.
    #[serde(skip)]
    version: u64,
    #[serde(skip)]
    setting_changes: Vec<SettingChange>,
    /// The keys of the file for which a member has another value of its own, each with that member.
    #[serde(skip)]
    overridden: Vec<(String, String)>,
}

struct Apply<'a> {
    global: &'a Global,
    args: &'a ApplyArgs,
    endpoints: Endpoints,
    desired: Desired,
}

pub(super) async fn run(global: &Global, args: &ApplyArgs) -> Result<u8, Failure> {
    let Some(file) = args.file.as_deref().filter(|_| !args.export) else {
        return export::run(global, args.file.as_deref()).await;
    };
    let desired = Desired::read(&edit_config::read(file)?, file.parent().unwrap_or(Path::new("")));
    to(desired.map_err(|why| Failure::Usage(format!("{}: {why}", file.display())))?, global, args)
        .await
}

pub(super) async fn to(desired: Desired, global: &Global, args: &ApplyArgs) -> Result<u8, Failure> {
    let mut apply = Apply { global, args, endpoints: client::endpoints(global)?, desired };
    let status = apply.reach().await?.status;
    // The member that has answered may be one that is removed.
    let others: Vec<_> =
        status.all_members().map(|member| member.control_address.clone()).collect();
    for address in others {
        if !apply.endpoints.addresses.contains(&address) {
            apply.endpoints.addresses.push(address);
        }
    }
    let mut view = apply.difference(&status).await?;
    view.overridden = apply.overridden(&status).await;
    view.warnings.extend(view.overridden.iter().map(|(key, member)| overridden(key, member)));
    let is_concerned =
        |member: &MemberReport| view.restart || view.removed_members.contains(&member.name.0);
    let concerned = Vec::from_iter(
        status.members.iter().filter(|member| is_concerned(member)).map(|member| &member.name),
    );
    if args.dry_run {
        view.warnings
            .extend(super::long_work::of(&status, |member| concerned.contains(&&member.name)));
    }
    if global.output == Format::Table {
        output::print(&for_people(&view))?;
    }

    // The chart's Job has no file. It only validates its values, which the leader applies when the activities permit this.
    if view.changed && args.file.is_some() || !view.removed_members.is_empty() {
        apply.check(&view).await?;
    }
    if view.changed && !args.dry_run {
        let asked = ("Apply these changes?", &Confirm::Yes, args.yes);
        super::long_work::confirm(global, asked, |member| concerned.contains(&&member.name))
            .await?;
        if !apply.carry_out(&view, &status).await? {
            let code = apply.carry_out_here(&view).await?;
            if code != DONE {
                return Ok(code);
            }
        }
        let status = apply.compare_again().await?;
        say(
            global.output,
            &format!("The cluster is now as the file describes it{}.", exceptions(&view)),
        )?;
        say_lines(global.output, &status.outlook(None, &view.removed_members))?;
    }
    output::print(&output::render_one_of_several(global.output, &view, String::new)?)?;
    if changes_unused_hba(&view, status.members.len()) {
        let result = if args.dry_run { "would be stored" } else { "are stored" };
        let text = format!(
            "no member uses the pg_hba of this file: the new lines {result}, but have no effect; remove {HBA} from each \
             member's own configuration, and run `howdah reload`"
        );
        // Scripts rely on the exit code 0 of this dry run.
        if !args.dry_run {
            return Err(Failure::Refused(text));
        }
        output::warn(&format!("{text}; without --dry-run, the command ends with exit code 1"));
    }
    Ok(DONE)
}

/// Whether the file changes the rules for logins, although each of the servers has its own. The operator would believe that
/// clients are admitted or locked out. If the lines stay as they are, the warning is enough.
fn changes_unused_hba(view: &ApplyView, servers: usize) -> bool {
    let is_changed = view.setting_changes.iter().any(|change| change.key == HBA);
    let with_own_lines = view.overridden.iter().filter(|(key, _)| key == HBA).count();
    is_changed && with_own_lines > 0 && with_own_lines == servers
}

fn exceptions(view: &ApplyView) -> &'static str {
    if view.overridden.is_empty() { "" } else { ", except for the values that members override" }
}

fn has_pending_restart(status: &ClusterReport) -> bool {
    status.members.iter().any(|member| !member.pending_restart.is_empty())
}

fn objects_json(objects: &Objects) -> Result<String, Failure> {
    serde_json::to_string(objects).map_err(|why| Failure::Error(why.to_string()))
}

impl Apply<'_> {
    async fn reach(&self) -> Result<Reached, Failure> {
        client::reach(&self.endpoints).await
    }

    /// A restart can be pending for another reason, and planned for the night.
    fn may_restart(&self) -> bool {
        self.desired.settings.is_some() && !self.args.no_restart
    }

    async fn difference(&self, status: &ClusterReport) -> Result<ApplyView, Failure> {
        if !status.voters.has_quorum {
            return Err(Failure::Refused(OperationError::NoMajority.to_string()));
        }
        client::require_supported(status)?;
        let mut view = ApplyView { dry_run: self.args.dry_run, ..ApplyView::default() };
        if let Some(wanted) = &self.desired.members {
            let stays = |name: &&String| {
                status.any_member(name).is_some_and(|member| !member.has_tag("leaving"))
            };
            let present = status.all_members().map(|member| &member.name.0);
            view.added_members = wanted.iter().filter(|name| !stays(name)).cloned().collect();
            view.removed_members =
                present.filter(|name| !wanted.contains(*name)).cloned().collect();
        }
        let settings = self.edit_settings(None).await?;
        let objects = self.provision(&self.desired.objects, true).await?;
        let risk = |change: &SettingChange| {
            let SettingChange { key, old, new, needs_restart } = change.clone();
            Change { key, old, new, needs_restart }.risk()
        };
        let removals =
            view.removed_members.iter().map(|name| format!("{name} is removed from the cluster"));
        let risks = settings.changes.iter().filter_map(risk).chain(removals);
        view.warnings = risks.chain(objects.warnings).chain(settings.warnings).collect();
        view.settings = settings.changes.iter().map(Into::into).collect();
        view.restart = self.may_restart()
            && (has_pending_restart(status)
                || settings.changes.iter().any(|change| change.needs_restart));
        (view.version, view.setting_changes, view.objects) =
            (settings.version, settings.changes, objects.changes);
        let lists = [&view.added_members, &view.removed_members, &view.objects];
        view.changed =
            view.restart || !view.settings.is_empty() || lists.iter().any(|list| !list.is_empty());
        Ok(view)
    }

    async fn overridden(&self, status: &ClusterReport) -> Vec<(String, String)> {
        let Some(wanted) = self.desired.settings.as_ref().map(howdah_config::cluster::values)
        else {
            return Vec::new();
        };
        let mut found = Vec::new();
        for (member, own) in overrides(status, &self.endpoints).await {
            let differing = wanted.iter().filter(|(key, value)| {
                own.get(&key.to_lowercase()).is_some_and(|own| own != *value)
            });
            found.extend(differing.map(|(key, _)| (key.clone(), member.clone())));
        }
        found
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

    async fn provision(
        &self,
        objects: &Objects,
        dry_run: bool,
    ) -> Result<ProvisionResponse, Failure> {
        if objects.is_empty() {
            return Ok(ProvisionResponse::default());
        }
        let request = ProvisionRequest { json: objects_json(objects)?, dry_run };
        Ok(self.reach().await?.client.provision(request).await?.into_inner())
    }

    fn request(&self, view: &ApplyView) -> Result<ApplyRequest, Failure> {
        let settings = self.desired.settings.as_ref().filter(|_| !view.settings.is_empty());
        Ok(ApplyRequest {
            added_members: view.added_members.clone(),
            wait_ms: millis(self.args.wait),
            settings_json: settings.map(ToString::to_string).unwrap_or_default(),
            expected_version: view.version,
            objects_json: if view.objects.is_empty() {
                String::new()
            } else {
                objects_json(&self.desired.objects)?
            },
            removed_members: view.removed_members.clone(),
            restart: self.may_restart(),
            dry_run: false,
        })
    }

    /// Checks the steps together, because the removals depend on the others.
    async fn check(&self, view: &ApplyView) -> Result<(), Failure> {
        let request = ApplyRequest { dry_run: true, ..self.request(view)? };
        let end = result(self.reach().await?.client.apply(request).await?.into_inner()).await?;
        if end.done {
            Ok(())
        } else {
            Err(Failure::Refused(format!("nothing was changed: {}", end.text)))
        }
    }

    /// Returns false if the changes are too large for the procedure.
    async fn carry_out(&self, view: &ApplyView, status: &ClusterReport) -> Result<bool, Failure> {
        let leaving = view.removed_members.first().map_or("", String::as_str);
        let mut client = client::reach_other(&self.endpoints, status, leaving).await?.client;
        let mut stream = client.apply(self.request(view)?).await?.into_inner();
        while let Ok(Some(step)) = stream.message().await {
            match step.finished {
                false => say(self.global.output, &step.text)?,
                true if step.done || step.error == OperationError::TooLarge.code() => {
                    return Ok(step.done);
                }
                true => return Err(Failure::Refused(step.text)),
            }
        }
        say(self.global.output, "lost the connection to the member; the others continue")?;
        until(SILENCE_LIMIT, async || {
            Ok(match self.reach().await.map(|reached| reached.status) {
                Ok(status) if status.voters.has_quorum && status.is_applying => Seen::Working,
                Ok(status) if status.voters.has_quorum => Seen::Done(true),
                _ => Seen::Stuck(Failure::Error(LOST_CONNECTION.to_owned())),
            })
        })
        .await
    }

    /// Fails if something still differs, for example after a failover, or after a change by another operator.
    async fn compare_again(&self) -> Result<ClusterReport, Failure> {
        until(SETTLING_LIMIT, async || {
            let status = self.reach().await?.status;
            let rest = self.difference(&status).await;
            let why = match rest {
                Ok(rest) if !rest.changed => return Ok(Seen::Done(status)),
                Ok(rest) => format!("still differs from the file:\n{}", for_people(&rest)),
                Err(why) => format!("cannot be compared with the file again: {why}\n"),
            };
            let text = format!("the cluster {why}See `howdah doctor`, and run this command again");
            Ok(Seen::Stuck(Failure::Refused(text)))
        })
        .await
    }
}

fn for_people(view: &ApplyView) -> String {
    if !view.changed {
        let warnings = if view.overridden.is_empty() {
            String::new()
        } else {
            settings::review(&[], &view.warnings)
        };
        return format!(
            "{warnings}The cluster is as the file describes it{}; nothing was changed.\n",
            exceptions(view)
        );
    }
    let mut text =
        settings::review(&[], &view.warnings) + &settings::review(&view.setting_changes, &[]);
    let added = view.added_members.iter().map(|name| format!("add member {name}"));
    let removed = view.removed_members.iter().map(|name| format!("remove member {name}"));
    let restart = view
        .restart
        .then(|| "restart PostgreSQL where parameters need it, one member at a time".to_owned());
    for line in added.chain(view.objects.iter().cloned()).chain(removed).chain(restart) {
        output::push_line(&mut text, format_args!("{}", plain(&line)));
    }
    text
}
