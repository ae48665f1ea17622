//! Generates docs/cli.md from the definition of the command line and from the views that the commands print.
//! A test compares the result with the file.

use std::fmt::Write as _;

use clap::{Arg, Command, CommandFactory};
use howdah_core::Epoch;
use howdah_core::cluster::history::journal::Severity;
use howdah_core::cluster::operation::Success;
use howdah_core::forecast::{CheckDetail, Precondition};
use howdah_core::progress::ProgressStep;
use howdah_core::report::{ClusterReport, Summary};
use howdah_core::status::{CopyProgress, MemberReport, MemberState};
use howdah_rpc::control::{
    Backup, BackupTask, BackupsResponse, Check, Event, Progress, RestorePlan,
};
use serde::Serialize;

use crate::args::Format;
use crate::commands::config::Verdict;
use crate::commands::config::explain::View;
use crate::commands::doctor::DoctorView;
use crate::commands::dsn::DsnView;
use crate::commands::edit_config::EditView;
use crate::commands::help::{FOR_PROGRAMS, GROUPS};
use crate::commands::init::InitView;
use crate::commands::reload::ReloadView;
use crate::commands::version::{MemberVersion, VersionView};
use crate::commands::{Cli, apply, member, recover};
use crate::output::backups::{BackupsView, PlanView};
use crate::output::changes::{EventView, ExplainView};
use crate::output::doctor::ProblemView;
use crate::output::progress::OperationView;
use crate::output::status::StatusView;
use crate::output::{history, render, settings};

const HEAD: &str = "# Command line

`howdah --help` lists the commands, except `run`, `chart` and `man`, which programs call.
`howdah COMMAND --help` describes one. The [JSON documents](#json-documents) follow the commands.

<!-- Generated from the program. To update: UPDATE_DOCS=1 cargo nextest run -p howdah-cli docs -->

## Common options

| option | variable | meaning |
|---|---|---|
| `-c`, `--config FILE` | `HOWDAH_CONFIG` | a member's configuration; by default `/etc/howdah/howdah.yml`, if it exists |
| `--endpoint HOST:PORT,...` | `HOWDAH_ENDPOINT` | members to connect to; by default those in the configuration, or `127.0.0.1:7432` |
| `--keys DIR` | `HOWDAH_KEYS` | directory of your certificate; by default, the certificate in the configuration is used |
| `--token-file FILE`, `--ca FILE` | `HOWDAH_TOKEN_FILE`, `HOWDAH_CA` | a [token](security.md#tokens), and the CA of the cluster, in place of a certificate |
| `-o`, `--output FORMAT` | | format of the output: `table`, `json` or `yaml` |

- A command can connect to any member, which forwards requests for other members.
- Without a terminal, commands that ask for confirmation require `--yes` (or `--force`).
- Later versions can add fields to the JSON documents, but do not remove any.

| exit code | meaning |
|---|---|
| 0 | done |
| 1 | the command was refused, or a check has found a problem |
| 2 | error |
| 64 | invalid command line or configuration |
| 70 | only `howdah run`: internal error, or writing to disk failed |
| 78 | only `howdah run`: a directory is damaged or belongs to another cluster, this member was removed from the cluster, or its name is in use |
";

pub fn markdown() -> String {
    let mut root = Cli::command();
    root.build();
    let mut text = HEAD.to_owned();
    let mut documents = "\n## JSON documents\n\nThe values only show the types.\n".to_owned();
    let listed = GROUPS.iter().flat_map(|(_, names)| names.split(' '));
    for name in listed.filter(|name| *name != "help").chain(FOR_PROGRAMS) {
        if let Some(command) = root.find_subcommand(name) {
            describe(&mut text, &mut documents, command, "howdah");
        }
    }
    text + &documents
}

fn describe(text: &mut String, documents: &mut String, command: &Command, parent: &str) {
    let name = format!("{parent} {}", command.get_name());
    let subcommands: Vec<&Command> =
        command.get_subcommands().filter(|c| !c.is_hide_set() && c.get_name() != "help").collect();
    if !subcommands.is_empty() {
        for command in subcommands {
            describe(text, documents, command, &name);
        }
        return;
    }
    let about = command.get_about().map(ToString::to_string).unwrap_or_default();
    let _ = writeln!(text, "\n## {name}\n\n{about}.\n");
    let usage = command.clone().render_usage().to_string();
    let usage = usage.trim_start_matches("Usage: ").to_owned();
    let _ = writeln!(text, "```\n{usage}\n```\n");
    for arg in command.get_arguments().filter(|arg| !arg.is_hide_set() && !is_global(arg)) {
        let _ = writeln!(text, "- {}: {}", names(arg), description(arg));
    }
    if let Some(examples) = command.get_after_long_help() {
        let _ = writeln!(text, "\n```\n{examples}\n```");
    }
    let samples =
        sample(&name).into_iter().chain(dry_run_sample(&name)).chain(backup_sample(&name));
    for (nth, (sentence, document)) in samples.enumerate() {
        if nth == 0 {
            let _ = writeln!(documents, "\n### Output of {name}");
        }
        let _ = writeln!(documents, "\n{sentence}\n\n```json\n{}\n```", document.trim_end());
    }
}

fn is_global(arg: &Arg) -> bool {
    arg.is_global_set() || matches!(arg.get_id().as_str(), "help" | "version")
}

fn names(arg: &Arg) -> String {
    let mut words: Vec<String> = Vec::new();
    if let Some(short) = arg.get_short() {
        words.push(format!("`-{short}`"));
    }
    if let Some(long) = arg.get_long() {
        let value = arg
            .get_value_names()
            .and_then(<[_]>::first)
            .filter(|_| arg.get_action().takes_values());
        words.push(value.map_or(format!("`--{long}`"), |value| format!("`--{long} {value}`")));
    }
    words.extend(arg.get_visible_aliases().unwrap_or_default().iter().map(|a| format!("`--{a}`")));
    if words.is_empty() {
        let value_name = arg.get_value_names().and_then(|names| names.first());
        let name = value_name.map_or(arg.get_id().as_str(), |name| name.as_str());
        return format!("`{}`", name.to_uppercase());
    }
    words.join(", ")
}

fn description(arg: &Arg) -> String {
    let mut text = arg.get_help().map(ToString::to_string).unwrap_or_default();
    let values: Vec<String> = arg
        .get_possible_values()
        .iter()
        .filter(|value| !value.is_hide_set())
        .map(|value| value.get_name().to_owned())
        .collect();
    if !values.is_empty() && arg.get_action().takes_values() {
        let _ = write!(text, ". Values: {}", values.join(", "));
    }
    let default = arg.get_default_values().first().filter(|value| !value.is_empty());
    if let Some(default) = default.filter(|_| arg.get_action().takes_values()) {
        let _ = write!(text, ". Default: `{}`", default.to_string_lossy());
    }
    text
}

fn json<T: Serialize>(value: &T) -> String {
    render(Format::Json, value, String::new).unwrap_or_default()
}

fn backup_sample(name: &str) -> Option<(&'static str, String)> {
    let list = BackupsResponse {
        backups: vec![Backup::default()],
        tasks: vec![BackupTask::default()],
        ..Default::default()
    };
    Some(match name {
        "howdah backup list" => (
            "With `-o json`, the command prints one document. The commands that run a task print an element of `tasks`:",
            json(&BackupsView::from(list)),
        ),
        "howdah restore" => (
            "With `-o json` and `--database`, the command prints `member`, `backup`, `lost_at`, `tables` (each with `name` and `rows`), `objects`, \
             `not_valid` and `messages`. For the whole cluster, `--dry-run` prints the plan:",
            json(&PlanView::from(RestorePlan::default())),
        ),
        _ => return None,
    })
}

/// Returns an example of the command's output with `-o json`, and the sentence before it.
fn sample(name: &str) -> Option<(&'static str, String)> {
    let one = "With `-o json`, the command prints one document:";
    let watched =
        "With `-o json`, the command prints one document, and with `-W` or `-w` one per line:";
    let per_member = "With `-o json`, the command prints one document for each member, and with \
                      `--rolling` also one for the switchover:";
    let change = howdah_rpc::control::Change::default();
    Some(match name {
        "howdah init" => (one, json(&InitView::example())),
        "howdah list" | "howdah topology" => {
            let status = ClusterReport {
                members: vec![MemberReport::default()],
                summary: Some(Summary::default()),
                ..Default::default()
            };
            (watched, json(&StatusView::from(&status)))
        }
        "howdah explain" => {
            let answer = howdah_rpc::control::ExplainResponse {
                change: Some(change),
                lines: vec!["n2 became the leader of epoch 2 ...".into()],
            };
            (one, json(&ExplainView::from(&answer)))
        }
        "howdah events" => {
            let event = EventView::from(&Event::default());
            ("With `-o json`, the command prints one document per line:", json(&event))
        }
        "howdah switchover" | "howdah failover" | "howdah reinit" | "howdah pause"
        | "howdah resume" | "howdah fence" | "howdah unfence" => (one, json(&action_sample(name)?)),
        "howdah restart" => (per_member, json(&action_sample(name)?)),
        "howdah reload" => {
            let view = ReloadView { member: "n1".into(), done: true, ..Default::default() };
            (one, json(&[view]))
        }
        "howdah member add" | "howdah member replace" => (one, json(&member::FilesView::default())),
        "howdah member list" => (one, json(&[member::list::MemberView::default()])),
        "howdah recover" => (one, json(&recover::RecoverView::default())),
        "howdah apply" => (one, json(&apply::ApplyView::default())),
        "howdah dsn" => (one, json(&DsnView { dsn: "host=10.0.0.1,...".into(), warning: None })),
        "howdah doctor" => {
            let problem = ProblemView {
                code: "fenced".into(),
                severity: Severity::Warning,
                advice: false,
                member: "n3".into(),
                local: false,
                what: "fenced: PostgreSQL is kept stopped".into(),
                remedy: "run `howdah unfence n3` to start it".into(),
            };
            (
                one,
                json(&DoctorView {
                    left_behind: Vec::new(),
                    healthy: false,
                    findings: vec![problem],
                    summary: Some(Summary::default()),
                }),
            )
        }
        "howdah version" => {
            let member = MemberVersion { name: "n1".into(), postgresql: Some("15.18".into()) };
            let view = VersionView {
                howdah: env!("CARGO_PKG_VERSION"),
                protocols: ["howdah.control.v1", "howdah.peer.v1", "howdah.raft.v1"],
                members: Some(vec![member]),
            };
            (one, json(&view))
        }
        _ => return monitoring_sample(name, one).or_else(|| configuration_sample(name, one)),
    })
}

fn monitoring_sample(name: &str, one: &'static str) -> Option<(&'static str, String)> {
    let outages = vec![howdah_rpc::control::Outage::default()];
    let answer = howdah_rpc::control::HistoryResponse { outages, ..Default::default() };
    Some(match name {
        "howdah history" => {
            (one, json(&[history::EntryView::from(history::entries(&answer).first()?)]))
        }
        "howdah drill" => {
            (one, json(&history::DrillView::from(&howdah_rpc::control::DrillResult::default())))
        }
        _ => return None,
    })
}

/// Like [`sample`], for the commands that concern the configuration.
fn configuration_sample(name: &str, one: &'static str) -> Option<(&'static str, String)> {
    Some(match name {
        "howdah edit-config" | "howdah config rollback" => {
            let changes = vec![settings::ChangeView::default()];
            (one, json(&EditView { version: 2, changes, ..EditView::default() }))
        }
        "howdah config history" => {
            let version = howdah_rpc::control::ConfigVersion { version: 1, ..Default::default() };
            (one, json(&[settings::VersionView::from(&version)]))
        }
        "howdah config check" => (one, json(&Verdict::example())),
        "howdah config explain" => (
            "With `-o json`, the command prints one document. `seed` is the local value of a cluster-wide key, which only a new cluster uses, and `unasked` says why the cluster's value is unknown:",
            json(&View::example()?),
        ),
        "howdah show-config" => (
            "With `-o json`, the command prints the same document as `/config` in the REST API. [Configuration](configuration.md#bootstrapdcs) describes the keys:",
            "{\n  \"ttl\": 5,\n  \"maximum_lag_on_failover\": 1048576,\n  \"postgresql\": {}\n}"
                .to_owned(),
        ),
        _ => return None,
    })
}

/// Returns an example of the steps of a command, with the texts that the members send.
fn action_sample(name: &str) -> Option<OperationView> {
    let changed = Success::LeaderChanged { leader: "n2".into(), epoch: Epoch(2) };
    let (leader, steps, end) = match name {
        "howdah switchover" => (
            "n2",
            vec![ProgressStep::HandoverRequested { from: "n1".into(), to: "n2".into() }],
            changed,
        ),
        "howdah failover" => {
            ("n2", vec![ProgressStep::EpochEndRequested { epoch: Epoch(1) }], changed)
        }
        "howdah promote" => (
            "n1",
            Vec::new(),
            Success::Promoted { leader: "n1".into(), timeline: howdah_core::Timeline(18) },
        ),
        "howdah reinit" => {
            let copying = ProgressStep::MemberProgress {
                remaining_s: Some(12),
                member: "n3".into(),
                state: MemberState::Copying,
                progress: Some(CopyProgress { percent: 40, bytes: 16 << 20 }),
            };
            let steps = vec![ProgressStep::RebuildStarted { member: "n3".into() }, copying];
            ("n1", steps, Success::Rebuilt { member: "n3".into() })
        }
        "howdah restart" => {
            let steps = vec![ProgressStep::RestartStarted { member: "n3".into() }];
            ("n1", steps, Success::Restarted { member: "n3".into() })
        }
        "howdah pause" => ("n1", vec![ProgressStep::PauseRequested], Success::Paused),
        "howdah resume" => ("n1", vec![ProgressStep::PauseRequested], Success::Resumed),
        "howdah fence" => {
            let steps = vec![ProgressStep::FenceRequested { member: "n3".into(), fenced: true }];
            ("n1", steps, Success::Fenced { member: "n3".into() })
        }
        "howdah unfence" => {
            let steps = vec![ProgressStep::FenceRequested { member: "n3".into(), fenced: false }];
            ("n1", steps, Success::Unfenced { member: "n3".into() })
        }
        _ => return None,
    };
    let mut view = OperationView::new(false);
    for step in steps {
        view.add(&Progress { text: step.to_string(), ..Default::default() });
    }
    let text = end.to_string();
    let leader = leader.to_owned();
    view.add(&Progress { text, finished: true, done: true, leader, ..Default::default() });
    Some(view)
}

/// As [`sample`], with `-o json --dry-run`, for the commands that have this option.
fn dry_run_sample(name: &str) -> Option<(&'static str, String)> {
    let (precondition, members) = match name {
        "howdah switchover" => (Precondition::HasLeader, vec!["n1".into()]),
        "howdah failover" => (Precondition::HasCandidate, vec!["n2".into(), "n3".into()]),
        _ => return None,
    };
    let check = Check {
        name: precondition.to_string(),
        met: true,
        detail: CheckDetail::Members(members).to_string(),
        code: String::new(),
    };
    let mut view = OperationView::new(true);
    view.add(&Progress {
        text: "all preconditions are met".into(),
        finished: true,
        done: true,
        checks: vec![check],
        ..Default::default()
    });
    Some(("With `--dry-run`, the document contains the preconditions:", json(&view)))
}
