//! `howdah report` writes an archive for a bug report, and `howdah logs` prints the ends of a member's logs.

use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use flate2::Compression;
use flate2::write::GzEncoder;
use howdah_config::{Config, public_value};
use howdah_core::ClusterState;
use howdah_core::report::ClusterReport;
use howdah_core::text::plain;
use howdah_operations::logs::{OWN_LOG, public_log, redacted, secrets};
use howdah_rpc::control::{
    EventsRequest, ExplainRequest, GetConfigRequest, HistoryRequest, LogsRequest, StatusRequest,
};
use serde::Serialize;
use serde_json::Value;

use super::{act, doctor};
use crate::args::{Format, Global};
use crate::client::{self, Client, Endpoints, Reached};
use crate::failure::{DONE, Failure};
use crate::output::{self, changes, history, status, summary};

const JOURNAL: &str = "if a member is not running, read `journalctl -u howdah` on its machine";
const JOURNAL_LIMIT: Duration = Duration::from_secs(10);

#[derive(Debug, clap::Args)]
pub struct ReportArgs {
    /// The archive to create (default: howdah-report-TIME.tar.gz)
    pub file: Option<PathBuf>,
}

#[derive(Debug, clap::Args)]
pub struct LogsArgs {
    /// Name of the member (default: the one that answers)
    pub member: Option<String>,
    /// Number of lines of each log
    #[arg(short = 'n', long, default_value_t = 40)]
    pub lines: usize,
}

#[derive(Debug, Default, Serialize)]
struct ReportView {
    file: String,
    files: Vec<String>,
    /// What could not be collected, and why.
    missing: Vec<String>,
}

#[derive(Default)]
struct Collected {
    files: BTreeMap<String, String>,
    missing: Vec<String>,
}

impl Collected {
    fn add(&mut self, name: &str, text: Result<String, impl ToString>) {
        // The names of members and of their logs come from other machines.
        let name = name
            .replace(|c: char| !c.is_ascii_alphanumeric() && !"/_-.".contains(c), "_")
            .replace("..", "_");
        match text {
            Ok(text) => drop(self.files.insert(name, text)),
            Err(why) => self.missing.push(plain(&format!("{name}: {}", why.to_string()))),
        }
    }
}

async fn logs_of(address: &str, endpoints: &Endpoints) -> Result<BTreeMap<String, String>, String> {
    let ask = async |client: &mut Client| client.logs(LogsRequest {}).await;
    client::ask_one(address, endpoints, ask).await.map(|answer| answer.logs.into_iter().collect())
}

/// The address at which this command reaches a member. That of the one that has answered can be a Unix socket.
fn address<'a>(reached: &'a Reached, member: &'a howdah_core::status::MemberReport) -> &'a str {
    if member.name == reached.status.answered_by {
        &reached.address
    } else {
        &member.control_address
    }
}

pub(super) async fn logs(global: &Global, args: &LogsArgs) -> Result<u8, Failure> {
    let endpoints = client::endpoints(global)?;
    let reached = client::reach(&endpoints).await.map_err(|failure| match failure {
        Failure::Error(why) => Failure::Error(format!("{why}; {JOURNAL}")),
        other => other,
    })?;
    let name = args.member.as_ref().unwrap_or(&reached.status.answered_by.0);
    let member = reached.status.any_member(name).ok_or_else(|| act::unknown_member(name))?;
    let logs = logs_of(address(&reached, member), &endpoints).await;
    let logs = logs.map_err(|why| {
        Failure::Error(format!("cannot get the logs of {name}: {why}; {JOURNAL}"))
    })?;
    let last = |text: &str| {
        text.lines()
            .skip(text.lines().count().saturating_sub(args.lines))
            .map(str::to_owned)
            .collect()
    };
    let view: BTreeMap<&String, Vec<String>> =
        logs.iter().map(|(name, text)| (name, last(text))).collect();
    let text = || {
        let lines = view.iter().flat_map(|(log, lines)| {
            std::iter::once(format!("==> {name}: {log} <==")).chain(lines.clone())
        });
        lines.map(|line| plain(&line.replace('\t', "    ")) + "\n").collect()
    };
    output::print(&output::render(global.output, &view, text)?).map(|()| DONE)
}

async fn of_cluster(collected: &mut Collected, client: &mut Client) {
    let why = |status: tonic::Status| Failure::from(status);
    let history = client.history(HistoryRequest {}).await.map_err(why);
    collected.add(
        "history.txt",
        history.map(|history_response| {
            history::text(&history::entries(history_response.get_ref()), true)
        }),
    );
    let explained = client.explain(ExplainRequest { epoch: 0 }).await.map_err(why);
    collected.add(
        "explain.txt",
        explained.map(|explain_response| changes::explain(explain_response.get_ref())),
    );
    let settings = client.get_config(GetConfigRequest::default()).await.map_err(why);
    let settings = settings.and_then(|get_config_response| {
        super::config::document(&get_config_response.get_ref().json)
    });
    collected.add(
        "settings.json",
        settings
            .and_then(|settings| output::render(Format::Json, &public("", settings), String::new)),
    );
    let events = async {
        let mut stream = client.events(EventsRequest { follow: false }).await?.into_inner();
        let mut text = String::new();
        while let Some(event) = stream.message().await? {
            text += &changes::event(&event);
        }
        Ok::<_, Failure>(text)
    };
    collected.add("events.txt", events.await);
}

/// `path` is the key of this value.
fn public(path: &str, value: Value) -> Value {
    match value {
        Value::String(text) => public_value(path, &text).into(),
        Value::Array(items) => items.into_iter().map(|item| public(path, item)).collect(),
        Value::Object(keys) => {
            let within = |(key, value): (String, Value)| {
                let value = public(format!("{path}.{key}").trim_start_matches('.'), value);
                (key, value)
            };
            Value::Object(keys.into_iter().map(within).collect())
        }
        other => other,
    }
}

/// Each member has its own view, and its own logs.
async fn of_members(collected: &mut Collected, reached: &Reached, endpoints: &Endpoints) {
    for member in reached.status.all_members() {
        let name = &member.name;
        let address = address(reached, member);
        let ask = async |client: &mut Client| {
            let status =
                client.status(StatusRequest { watch: false }).await?.into_inner().message().await?;
            Ok(tonic::Response::new(ClusterReport::from(status.unwrap_or_default())))
        };
        let view = client::ask_one(address, endpoints, ask).await.map_err(Failure::Error);
        let json = view.and_then(|report| {
            output::render(Format::Json, &status::StatusView::from(&report), String::new)
        });
        collected.add(&format!("{name}/status.json"), json);
        match logs_of(address, endpoints).await {
            Ok(logs) => logs.into_iter().for_each(|(log, text)| {
                collected.add(&format!("{name}/{log}"), Ok::<_, String>(public_log(&log, &text)))
            }),
            Err(why) => collected.add(&format!("{name}/logs"), Err(why)),
        }
    }
}

/// These do not need a running member. The journal also has the lines of the guard, and of earlier agents.
async fn of_this_machine(collected: &mut Collected, config: &Config) {
    let values = config.values.all_shown().into_iter();
    let lines =
        values.map(|(key, value)| plain(&format!("{key}: {}", public_value(key, &value))) + "\n");
    collected.add("local/configuration.txt", Ok::<_, String>(lines.collect()));
    for (log, text) in howdah_operations::logs::of_postgres(config) {
        collected.add(&format!("local/{log}"), Ok::<_, String>(public_log(&log, &text)));
    }
    let mut journal = tokio::process::Command::new("journalctl");
    journal.args([
        "--unit=howdah",
        "--lines=2000",
        "--output=short-iso-precise",
        "--no-pager",
        "--quiet",
    ]);
    let read = tokio::time::timeout(
        JOURNAL_LIMIT,
        journal.stdin(Stdio::null()).kill_on_drop(true).output(),
    )
    .await;
    if let Some(output) = read.ok().and_then(Result::ok).filter(|output| !output.stdout.is_empty())
    {
        collected.add(
            "local/journal.log",
            Ok::<_, String>(public_log(OWN_LOG, &String::from_utf8_lossy(&output.stdout))),
        );
    }
}

fn write_archive(
    path: &Path,
    files: &BTreeMap<String, String>,
    now: jiff::Timestamp,
) -> std::io::Result<()> {
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    let mut archive = tar::Builder::new(GzEncoder::new(file, Compression::default()));
    for (name, text) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(0o600);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(now.as_second().try_into().unwrap_or(0));
        archive.append_data(&mut header, format!("howdah-report/{name}"), text.as_bytes())?;
    }
    archive.into_inner()?.finish()?.sync_all()
}

pub(super) async fn run(global: &Global, args: &ReportArgs) -> Result<u8, Failure> {
    let mut collected = Collected::default();
    let now = jiff::Timestamp::now();
    let (config, _) = doctor::local_problems(global);
    collected.add("doctor.txt", Box::pin(doctor::examine(global)).await.map(|view| view.text()));
    let reached = async {
        let endpoints = client::endpoints(global)?;
        Ok::<_, Failure>((client::reach(&endpoints).await?, endpoints))
    };
    match reached.await {
        Ok((mut reached, endpoints)) => {
            let list = status::list(&reached.status, true)
                + &summary::text(reached.status.summary.as_ref());
            collected.add("list.txt", Ok::<_, String>(list));
            of_cluster(&mut collected, &mut reached.client).await;
            of_members(&mut collected, &reached, &endpoints).await;
        }
        Err(why) => collected.add("list.txt", Err(why)),
    }
    if let Some(config) = &config {
        of_this_machine(&mut collected, config).await;
    }
    let Collected { mut files, missing } = collected;
    let missing_lines: String = missing.iter().map(|what| format!("Missing: {what}\n")).collect();
    let version = env!("CARGO_PKG_VERSION");
    let system = std::env::consts::ARCH;
    files.insert(
        "README.txt".to_owned(),
        format!("Written by howdah {version} ({system}) at {now:.0}.\n{missing_lines}"),
    );
    let secrets =
        config.map(|config| secrets(&config, &ClusterState::default())).unwrap_or_default();
    files.values_mut().for_each(|text| *text = redacted(text, &secrets));
    let path = args.file.clone().unwrap_or_else(|| {
        format!("howdah-report-{}.tar.gz", now.strftime("%Y%m%dT%H%M%SZ")).into()
    });
    let file = path.display().to_string();
    write_archive(&path, &files, now)
        .map_err(|why| Failure::Error(format!("cannot write {file}: {why}; name another file")))?;
    let view = ReportView { file, files: files.into_keys().collect(), missing };
    let text = || {
        let file = plain(&view.file);
        let count = view.files.len();
        format!(
            "{missing_lines}Wrote {file}, with {count} files. It has no passwords or data, but names and addresses; read it before you share it.\n"
        )
    };
    output::print(&output::render(global.output, &view, text)?).map(|()| DONE)
}
