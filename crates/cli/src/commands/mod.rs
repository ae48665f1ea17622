//! The commands. Related ones share a file. [`dispatch`] runs a command, prints its error, and returns the exit code.

mod access_control;
mod act;
mod agent;
mod backup;
pub mod config;
pub(crate) mod doctor;
pub(crate) mod dsn;
pub(crate) mod edit_config;
mod events;
mod explain;
mod external_proxies;
mod failover;
mod fence;
mod history;
mod import;
pub(crate) mod init;
mod list;
mod pause;
pub(crate) mod pki;
mod reinit;
pub(crate) mod reload;
mod restart;
mod restore;
mod run;
mod schedule;
mod shell;
mod show_config;
mod switchover;
pub(crate) mod version;

use std::future::Future;
use std::io::Write;
use std::process::ExitCode;

use crate::args::{Cli, Command, HaproxyCommand, PgbouncerCommand, PkiCommand, TokenCommand};
use crate::demo;
use crate::failure::Failure;

/// Runs a command.
pub fn dispatch(cli: Cli) -> ExitCode {
    let global = cli.global;
    let result = match cli.command {
        Command::Run(args) => run::run(&global, &args),
        Command::Agent(args) => agent::run(&global, &args),
        Command::Init(args) => init::run(&global, &args),
        Command::Demo(args) => block_on(demo::run(&args, global.output)),
        Command::List(args) => block_on(list::run(&global, &args, false)),
        Command::Topology(args) => block_on(list::run(&global, &args, true)),
        Command::History(args) => block_on(history::run(&global, &args)),
        Command::Explain(args) => block_on(explain::run(&global, &args)),
        Command::Events(args) => block_on(events::run(&global, &args)),
        Command::Switchover(args) => block_on(switchover::run(&global, &args)),
        Command::Failover(args) => block_on(failover::run(&global, &args)),
        Command::Reinit(args) => block_on(reinit::run(&global, &args)),
        Command::Config(command) => block_on(config::run(&global, command)),
        Command::EditConfig(args) => block_on(edit_config::run(&global, &args)),
        Command::Import(args) => import::run(&args),
        Command::Restart(args) => block_on(restart::run(&global, &args)),
        Command::Flush(args) => block_on(schedule::flush(&global, &args)),
        Command::Reload(args) => block_on(reload::run(&global, &args)),
        Command::Pause(_) => block_on(pause::run(&global, true)),
        Command::Resume(_) => block_on(pause::run(&global, false)),
        Command::Fence(args) => block_on(fence::run(&global, &args, true)),
        Command::Unfence(args) => block_on(fence::run(&global, &args, false)),
        Command::Backup(command) => block_on(backup::run(&global, command)),
        Command::Restore(args) => block_on(restore::run(&global, &args)),
        Command::ShowConfig => block_on(show_config::run(&global)),
        Command::Dsn(args) => block_on(dsn::run(&global, &args)),
        Command::Psql(args) => block_on(dsn::psql(&global, &args)),
        Command::Haproxy(HaproxyCommand::Config(args)) => {
            block_on(external_proxies::haproxy(&global, &args))
        }
        Command::Pgbouncer(PgbouncerCommand::Config(args)) => {
            external_proxies::pgbouncer(&global, &args)
        }
        Command::Pki(PkiCommand::Init(args)) => pki::init(&global, &args),
        Command::Pki(PkiCommand::Issue(args)) => pki::issue(&global, &args),
        Command::Pki(PkiCommand::Renew(args)) => pki::renew(&global, &args),
        Command::Pki(PkiCommand::Status(args)) => pki::status(&global, &args),
        Command::Token(TokenCommand::Create(args)) => {
            block_on(access_control::create(&global, &args))
        }
        Command::Token(TokenCommand::List) => block_on(access_control::list(&global)),
        Command::Token(TokenCommand::Revoke(args)) => {
            block_on(access_control::revoke(&global, &args.name))
        }
        Command::Audit => block_on(access_control::audit(&global)),
        Command::RotatePasswords => block_on(access_control::rotate(&global)),
        Command::Doctor => block_on(doctor::run(&global)),
        Command::Completions(args) => shell::completions(&args),
        Command::Man(args) => shell::man(&args),
        Command::Version => block_on(version::run(&global)),
    };
    match result {
        Ok(code) => ExitCode::from(code),
        Err(failure) => {
            if !matches!(failure, Failure::BrokenPipe) {
                // If stderr is closed, the exit code still reports the failure.
                let _ = writeln!(std::io::stderr(), "howdah: {failure}");
            }
            ExitCode::from(failure.exit_code())
        }
    }
}

/// Runs a future on this thread. A client needs no other thread. The demo must start its members on the main thread,
/// because the kernel tells them to stop when the thread that started them ends.
fn block_on(future: impl Future<Output = Result<u8, Failure>>) -> Result<u8, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(Failure::io("cannot start the runtime"))?;
    runtime.block_on(future)
}
