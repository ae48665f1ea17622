//! `howdah migrate`: moves a database in from another server. The leader does the work, and this program follows it.

use std::io::{IsTerminal as _, Write as _};
use std::time::Duration;

use howdah_core::cluster::migration::{Migration, MigrationStage};
use howdah_core::message::{precise_duration, size};
use howdah_core::text::shell_option;
use howdah_core::{OperationError, millis};
use howdah_migration::{Conninfo, REOPEN_BY_HAND, WAY_BACK, removal_by_hand, way_back_slot};
use howdah_rpc::control::migrate_request::Action;
use howdah_rpc::control::{MigrateRequest, MigrateResponse, Progress};
use nix::sys::termios::{LocalFlags, SetArg, tcgetattr, tcsetattr};
use tokio::time::{Instant, sleep};

use super::act::{Confirm, Printer, confirm};
use crate::args::Global;
use crate::client::{self, Client, Endpoints};
use crate::failure::Failure;
use crate::follow::LOST_CONNECTION;
use crate::output;

const POLL: Duration = Duration::from_millis(200);
/// The progress of a long step is printed this often.
const PRINT_INTERVAL: Duration = Duration::from_secs(5);
const SILENCE_LIMIT: Duration = Duration::from_secs(120);

#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("action").required(true))]
pub struct MigrateArgs {
    /// The database to move, as postgres://USER@HOST:PORT/DATABASE or KEY=VALUE ...; the password is in PGPASSWORD, or is asked for
    #[arg(group = "action")]
    pub source: Option<String>,
    /// Stop the writes at the source, copy the rest, and open the database here
    #[arg(long, value_name = "DATABASE", group = "action")]
    pub finish: Option<String>,
    /// Remove everything from the source; the copy remains
    #[arg(long, value_name = "DATABASE", group = "action")]
    pub cancel: Option<String>,
    /// The name of the database here (default: that at the source)
    #[arg(long, value_name = "DATABASE", conflicts_with_all = ["finish", "cancel"])]
    pub into: Option<String>,
    /// Do not create this extension, such as a provider's own; can be repeated
    #[arg(long, value_name = "NAME", conflicts_with_all = ["finish", "cancel"])]
    pub exclude_extension: Vec<String>,
    /// Leave out this object, as the dry run names it, or as [SCHEMA.]NAME; can be repeated
    #[arg(long, value_name = "OBJECT", conflicts_with_all = ["finish", "cancel"])]
    pub exclude: Vec<String>,
    /// Open the source again if writes would pause for longer, such as 90s or 3min (default: proxy.hold_timeout)
    #[arg(long, value_name = "DURATION", value_parser = super::upgrade::pause, conflicts_with = "cancel")]
    pub max_pause: Option<Duration>,
    /// With --finish: let the source subscribe to the new database
    #[arg(long, conflicts_with_all = ["source", "cancel"])]
    pub way_back: bool,
    /// Check everything, try the schema on a private server, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
}

fn ask_password() -> std::io::Result<String> {
    let stdin = std::io::stdin();
    let usual = tcgetattr(&stdin)?;
    let mut hidden = usual.clone();
    hidden.local_flags.remove(LocalFlags::ECHO);
    hidden.local_flags.insert(LocalFlags::ECHONL);
    write!(std::io::stderr(), "Password at the source: ")?;
    tcsetattr(&stdin, SetArg::TCSANOW, &hidden)?;
    let mut line = String::new();
    let read = stdin.read_line(&mut line);
    tcsetattr(&stdin, SetArg::TCSANOW, &usual)?;
    read.map(|_| line.trim_end_matches(['\r', '\n']).to_owned())
}

impl MigrateArgs {
    fn request(&self) -> Result<MigrateRequest, Failure> {
        let (database, action) = match (&self.source, &self.finish) {
            (Some(source), _) => {
                let mut conninfo =
                    Conninfo::parse(source).map_err(|why| Failure::Usage(why.to_string()))?;
                if !conninfo.get("password").is_empty() {
                    output::warn(
                        "other users can read a password in the command line; use PGPASSWORD instead",
                    );
                } else if let Ok(password) = std::env::var("PGPASSWORD") {
                    conninfo.set_password(password);
                } else if std::io::stdin().is_terminal() {
                    conninfo.set_password(
                        ask_password().map_err(Failure::io("cannot read the password"))?,
                    );
                }
                let database =
                    self.into.clone().unwrap_or_else(|| conninfo.get("dbname").to_owned());
                (database, Action::Source(conninfo.text(true)))
            }
            (None, Some(database)) => (database.clone(), Action::Finish(true)),
            (None, None) => (self.cancel.clone().unwrap_or_default(), Action::Cancel(true)),
        };
        Ok(MigrateRequest {
            database,
            action: Some(action),
            dry_run: true,
            max_pause_ms: self.max_pause.map_or(0, millis),
            way_back: self.way_back,
            excluded_extensions: self.exclude_extension.clone(),
            excluded_objects: self.exclude.clone(),
        })
    }

    /// What an operator must know to confirm the action.
    fn question(&self) -> String {
        if self.source.is_some() {
            return "This creates the publication howdah_migration and a slot at the source. The slot keeps WAL until \
                    --finish or --cancel. Do not change the source's schema until then."
                .to_owned();
        }
        match self.finish {
            Some(_) => format!(
                "The source will accept no more writes, and its sessions end. If this cluster is lost during the pause, reopen the \
                 source with: {REOPEN_BY_HAND}"
            ),
            None => {
                "The copy will no longer follow the source, and cannot be continued.".to_owned()
            }
        }
    }
}

async fn leader(endpoints: &mut Endpoints) -> Result<Client, Failure> {
    let reached = client::reach(endpoints).await?;
    let leader = reached.status.members.iter().find(|member| member.leads());
    let leader = leader.ok_or_else(|| Failure::Refused(OperationError::NoLeader.to_string()))?;
    // The member that has answered can fail during the hours of a copy.
    for member in &reached.status.members {
        if !endpoints.addresses.contains(&member.control_address) {
            endpoints.addresses.push(member.control_address.clone());
        }
    }
    if leader.name == reached.status.answered_by {
        return Ok(reached.client);
    }
    endpoints.client(&leader.control_address).map_err(Failure::Error)
}

fn line(text: impl Into<String>) -> Progress {
    Progress { text: text.into(), ..Progress::default() }
}

fn record(response: &MigrateResponse) -> Option<Migration> {
    serde_json::from_str(&response.record_json).ok()
}

pub(super) async fn run(global: &Global, args: &MigrateArgs) -> Result<u8, Failure> {
    let request = args.request()?;
    let mut endpoints = client::endpoints(global)?;
    let checked = leader(&mut endpoints).await?.migrate(request.clone()).await?.into_inner();
    let is_met = checked.checks.iter().all(|check| check.met);
    let mut printer = Printer::new(global.output, args.dry_run);
    printer.add(&Progress { checks: checked.checks, ..Progress::default() })?;
    checked.notes.iter().try_for_each(|note| printer.add(&line(format!("note: {note}"))))?;
    let mut ending = (is_met, String::new());
    if is_met {
        printer.add(&line(args.question()))?;
    }
    if is_met && !args.dry_run {
        confirm("Continue?", &Confirm::Yes, args.yes)?;
        let (database, request) =
            (request.database.clone(), MigrateRequest { dry_run: false, ..request });
        let begun = leader(&mut endpoints).await?.migrate(request).await?.into_inner();
        ending = follow(&endpoints, (args, &database), begun, &mut printer).await?;
    }
    ending.1.lines().try_for_each(|text| printer.add(&line(text)))?;
    printer.add(&Progress { finished: true, done: ending.0, ..Progress::default() })?;
    printer.end()
}

/// Returns whether the command has succeeded, and its last lines.
async fn follow(
    endpoints: &Endpoints,
    (args, database): (&MigrateArgs, &str),
    mut state: MigrateResponse,
    printer: &mut Printer,
) -> Result<(bool, String), Failure> {
    let request = MigrateRequest { database: database.to_owned(), ..MigrateRequest::default() };
    let (mut step, mut stage, mut shown, mut shown_at) = (0, "", String::new(), Instant::now());
    let (mut client, mut heard_at, mut has_warned) = (None, Instant::now(), false);
    loop {
        // Another member can be behind the one that has answered before.
        if let Some(migration) = record(&state).filter(|migration| migration.step >= step) {
            step = migration.step;
            if let Some(ending) = ending(args, database, &migration, &state) {
                return Ok(ending);
            }
            let is_due = !state.progress.is_empty()
                && state.progress != shown
                && shown_at.elapsed() >= PRINT_INTERVAL;
            if std::mem::replace(&mut stage, migration.stage_text()) != stage {
                printer.add(&line(stage))?;
            } else if is_due {
                (shown, shown_at) = (state.progress.clone(), Instant::now());
                printer.add(&line(&shown))?;
            }
            if state.retained_bytes > 0 && !std::mem::replace(&mut has_warned, true) {
                output::warn(&format!(
                    "the source keeps {} of WAL for the migration; watch its free space",
                    size(state.retained_bytes)
                ));
            }
        }
        sleep(POLL).await;
        if client.is_none() {
            let reached = client::reach(endpoints).await.ok();
            client = reached
                .filter(|reached| reached.status.voters.has_quorum)
                .map(|reached| reached.client);
        }
        let answer = match &mut client {
            Some(client) => {
                tokio::time::timeout(PRINT_INTERVAL, client.migrate(request.clone())).await.ok()
            }
            None => None,
        };
        match answer {
            Some(Ok(answer)) => (state, heard_at) = (answer.into_inner(), Instant::now()),
            _ if heard_at.elapsed() > SILENCE_LIMIT => {
                return Err(Failure::Error(LOST_CONNECTION.to_owned()));
            }
            _ => client = None,
        }
    }
}

/// `None` while the command must wait.
fn ending(
    args: &MigrateArgs,
    database: &str,
    migration: &Migration,
    state: &MigrateResponse,
) -> Option<(bool, String)> {
    let failure = migration.failure.as_ref().map(|failure| &failure.0);
    let left_behind = failure.map(|why| {
        let statements = removal_by_hand(migration.id, migration.stage == MigrationStage::Cancelled);
        format!("\nThe source could not be cleaned up ({why}), and its slot may keep WAL. Run there: {statements}")
    });
    let left_behind = left_behind.unwrap_or_default();
    Some(match migration.stage {
        MigrationStage::Done => {
            let mut text = format!(
                "{database} accepts writes here, after a pause of {}",
                precise_duration(migration.pause_ms)
            );
            if migration.has_way_back {
                text += &format!(
                    "\nFor the way back, run at the source: BEGIN READ WRITE; CREATE SUBSCRIPTION {WAY_BACK} CONNECTION \
                     '...' PUBLICATION {WAY_BACK}, {WAY_BACK}_inserts WITH (create_slot = false, copy_data = false, slot_name = '{}'); COMMIT;\n\
                     Until then, the slot keeps WAL here; see \"The way back\" in docs/migrate.md.",
                    way_back_slot(migration.id)
                );
            }
            (true, text + &left_behind)
        }
        MigrationStage::Cancelled => {
            let text = format!(
                "the migration is cancelled; drop the incomplete database {database} before you begin again"
            );
            (args.cancel.is_some() && failure.is_none(), text + &left_behind)
        }
        // These stages end even if the source is gone.
        MigrationStage::Cancelling | MigrationStage::Opened => return None,
        MigrationStage::Replicating if args.finish.is_some() => (
            false,
            format!(
                "the source accepts writes, and nothing is lost: {}",
                failure.map_or("", String::as_str)
            ),
        ),
        _ if !state.failure.is_empty() => {
            let mut next =
                "The leader keeps trying, and `howdah list` shows how far it is.".to_owned();
            if migration.stage != MigrationStage::Decided {
                next +=
                    &format!(" `howdah migrate {}` gives up.", shell_option("--cancel", database));
            }
            (false, format!("{} has failed: {}\n{next}", migration.stage_text(), state.failure))
        }
        MigrationStage::Replicating if migration.is_compared && !state.progress.is_empty() => (
            true,
            format!(
                "{}\nTo move the application, run `howdah migrate {}`.",
                state.progress,
                shell_option("--finish", database)
            ),
        ),
        _ => return None,
    })
}
