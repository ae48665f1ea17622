//! `howdah agent`, which the guard starts. The command is hidden.

use std::io::IsTerminal;
use std::path::PathBuf;

use howdah_agent::Program;
use howdah_config::{Config, LogConfig};
use howdah_guard::client::{ConnectError, GuardClient};
use howdah_guard::orphans::kill_postgres_of;
use tracing_subscriber::EnvFilter;

use crate::args::{Global, LogFormat};
use crate::failure::Failure;
use crate::log_files::WithFiles;
use crate::log_writer::LogWriter;
use crate::own_files::config_file;

#[derive(Debug, clap::Args)]
pub struct AgentArgs {
    /// Format of the log on stderr
    #[arg(long, value_enum)]
    pub log_format: Option<LogFormat>,
}

#[derive(Debug, clap::Args)]
pub struct StartedAgentArgs {
    #[command(flatten)]
    pub agent: AgentArgs,
    /// The program that the guard can start as the next agent
    #[arg(long)]
    pub installed: Option<PathBuf>,
}

pub(super) fn run(global: &Global, args: &StartedAgentArgs) -> Result<u8, Failure> {
    howdah_guard::heap::share_among_threads();
    let (config, _) =
        Config::load(&config_file(global)).map_err(|error| Failure::Usage(error.to_string()))?;
    let log = log_to_stderr(args.agent.log_format, &config.log)?;
    let (guard, events) = GuardClient::from_env().map_err(|error| match error {
        // A guard that hangs or has ended does not enforce its deadline.
        ConnectError::Call(_) => {
            Failure::Error(match kill_postgres_of(&config.postgresql.data_dir) {
                Ok(_) => format!("{error}; PostgreSQL was killed"),
                Err(why) => format!("{error}; cannot kill PostgreSQL: {why}"),
            })
        }
        _ => Failure::Usage(format!("the agent must be started by `howdah run` ({error})")),
    })?;
    let code = howdah_agent::run(config, Program::new(args.installed.clone()), guard, events) as u8;
    log.finish();
    Ok(code)
}

/// The command line overrides the format in the configuration, and HOWDAH_LOG the level.
pub(super) fn log_to_stderr(
    format: Option<LogFormat>,
    config: &LogConfig,
) -> Result<LogWriter, Failure> {
    let filter = match std::env::var("HOWDAH_LOG") {
        Ok(text) => EnvFilter::try_new(&text).map_err(|error| {
            Failure::Usage(format!(
                "HOWDAH_LOG: invalid filter `{text}`: {error}; write a level, such as info"
            ))
        })?,
        Err(_) => {
            let level = config.level.as_str();
            // At debug and trace, the libraries would log frames and bytes, so their level remains info. HOWDAH_LOG can
            // change this.
            let libraries = if matches!(level, "debug" | "trace") { "info" } else { level };
            // While openraft stops, its tasks can no longer reach each other, and it logs errors about this. howdah
            // logs the reason for a stop.
            EnvFilter::new(format!("{libraries},howdah={level},postgresql=info,openraft=off"))
        }
    };
    let configured = if config.json { LogFormat::Json } else { LogFormat::Text };
    let format = format.unwrap_or(configured);
    let log = LogWriter::start(WithFiles::new(std::io::stderr(), config.files.clone()))
        .map_err(|error| Failure::Error(format!("cannot start the thread for the log: {error}")))?;
    // The names of modules help only to debug, or to tell PostgreSQL's lines from Howdah's.
    let names_modules = format == LogFormat::Json
        || config.with_postgresql
        || filter.max_level_hint() > Some(tracing::Level::INFO.into());
    let builder = tracing_subscriber::fmt()
        .with_target(names_modules)
        .with_env_filter(filter)
        .with_writer(log.clone())
        .log_internal_errors(false);
    match format {
        LogFormat::Text => {
            builder.with_ansi(std::io::stderr().is_terminal() && config.files.is_none()).init()
        }
        LogFormat::Json => builder.json().init(),
    }
    Ok(log)
}
