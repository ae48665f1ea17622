//! `howdah-jepsen` runs the chaos test and prints what the checkers found.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::{Parser, Subcommand};
use howdah_jepsen::check::Verdict;
use howdah_jepsen::run::{Plan, WITHOUT, default_dir, run};
use howdah_jepsen::{campaign, clients::Histories, plain, report, shrink};
use tokio::signal::unix::{SignalKind, signal};

/// Injects faults into a cluster of the built program, and checks the histories of its clients.
///
/// Exit code: 0 if no anomaly was found, 1 if at least one was found, 2 if the run was aborted, 3
/// if a check has no result, for example after too few operations.
#[derive(Parser)]
#[command(name = "howdah-jepsen", version)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Start a cluster, inject faults, and check the histories of the clients
    Run {
        /// How long to inject faults, in minutes
        #[arg(long, default_value_t = 10.0, env = "MINUTES")]
        minutes: f64,
        /// Seed of the random faults; the same seed gives the same faults in the same order
        #[arg(long, env = "SEED")]
        seed: Option<u64>,
        /// synchronous_mode of the cluster
        #[arg(long, default_value = "quorum", env = "MODE", value_parser = ["off", "on", "quorum"])]
        mode: String,
        /// Number of members with PostgreSQL; 2 needs --witness
        #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(2..=7), requires_if("2", "witness"))]
        members: u16,
        /// Add a witness to the cluster
        #[arg(long)]
        witness: bool,
        /// Add two members at a second site, with a round trip of 100 ms
        #[arg(long, conflicts_with_all = ["witness", "members"])]
        second_site: bool,
        /// Use 2,000 tables, a slow fsync, and a client that also creates and drops databases
        #[arg(long)]
        heavy: bool,
        /// Inject only gray faults, such as a stopped process or a full volume; each stays until clients write again
        #[arg(long, conflicts_with_all = ["witness", "second_site", "heavy"])]
        gray: bool,
        /// System under test: a Howdah cluster or, as a control in which no anomaly may be found, one PostgreSQL server
        #[arg(long, default_value = "howdah", env = "AGAINST", value_parser = ["howdah", "postgres"])]
        against: String,
        /// How clients connect: in several ways, or all of them through Howdah's proxy
        #[arg(long, default_value = "direct", env = "THROUGH", value_parser = ["direct", "proxy"])]
        through: String,
        /// Negative control, in which an anomaly must be found: run the members without this
        /// protection. Can be repeated. Except for `guard`, this needs a program with fault
        /// injection; see tools/jepsen-fault-injection
        #[arg(long, value_parser = WITHOUT.map(|(what, _, _)| what))]
        without: Vec<String>,
        /// Inject exactly the faults of this file, which is the schedule.json of an earlier run
        #[arg(long, conflicts_with_all = ["rounds", "resume"])]
        schedule: Option<PathBuf>,
        /// Directory for the histories and the report [default: /var/tmp/howdah-jepsen-SEED]
        #[arg(long)]
        dir: Option<PathBuf>,
        /// Number of runs, with consecutive seeds, each in its own directory
        #[arg(long, default_value_t = 1, env = "ROUNDS", value_parser = clap::value_parser!(u64).range(1..=1000))]
        rounds: u64,
        /// Skip the runs that an earlier call completed in this directory
        #[arg(long, requires = "dir")]
        resume: bool,
    },
    /// Print a summary of many runs as Markdown
    Sum {
        /// Directory that contains the runs
        dir: PathBuf,
    },
    /// Remove faults from the schedule of a failed run, as long as it still fails
    Shrink {
        /// Directory of the run
        dir: PathBuf,
        /// Maximum number of runs
        #[arg(long, default_value_t = 20)]
        tries: usize,
    },
    /// Check the histories of a run again
    Check {
        /// Directory of the run
        dir: PathBuf,
    },
}

fn main() -> ExitCode {
    let checked = match Arguments::parse().command {
        Command::Run {
            minutes,
            seed,
            mode,
            members,
            witness,
            second_site,
            heavy,
            gray,
            against,
            through,
            without,
            schedule,
            dir,
            rounds,
            resume,
        } => {
            let seed = seed.unwrap_or_else(|| u64::from(std::process::id()));
            let length = Duration::from_secs_f64(minutes.clamp(0.0, 1e6) * 60.0);
            let plan = Plan {
                count: None,
                seed,
                length,
                mode,
                members,
                witness,
                second_site,
                heavy,
                gray,
                against,
                through,
                without,
                schedule: None,
            };
            let dir = dir.unwrap_or_else(|| default_dir(seed));
            if rounds > 1 || resume {
                campaign::run_all(&plan, rounds, &dir, resume).and_then(|()| summarize(&dir))
            } else {
                with_schedule(plan, schedule.as_deref()).and_then(|plan| run_once(plan, &dir))
            }
        }
        Command::Sum { dir } => summarize(&dir),
        Command::Shrink { dir, tries } => shrink::run_in(&dir, tries).map(|_| Vec::new()),
        Command::Check { dir } => Histories::read(&dir)
            .and_then(|histories| {
                let plan = std::fs::read_to_string(dir.join("plan.json"))?;
                let plan: Plan = serde_json::from_str(&plan)?;
                Ok(howdah_jepsen::verdicts::of_histories(&histories, 0, &plan.mode))
            })
            .inspect(|verdicts| print!("{}", report::verdicts(verdicts))),
    };
    match checked {
        Ok(verdicts) if verdicts.iter().any(|(_, one)| matches!(one, Verdict::Bad(_))) => 1.into(),
        Ok(verdicts) if verdicts.iter().all(|(_, one)| one.is_good()) => 0.into(),
        Ok(_) => 3.into(),
        Err(why) => {
            eprintln!("howdah-jepsen: {why:#}");
            2.into()
        }
    }
}

/// The plan with the faults of `file`, if one was given.
fn with_schedule(plan: Plan, file: Option<&Path>) -> Result<Plan> {
    let Some(file) = file else { return Ok(plan) };
    let text = std::fs::read_to_string(file).with_context(|| format!("read {}", file.display()))?;
    let schedule = serde_json::from_str(&text).with_context(|| file.display().to_string())?;
    Ok(Plan { schedule: Some(schedule), ..plan })
}

fn summarize(dir: &Path) -> Result<Vec<(String, Verdict)>> {
    let (text, verdicts) = campaign::summarize(dir)?;
    print!("{text}");
    Ok(verdicts)
}

fn run_once(plan: Plan, dir: &Path) -> Result<Vec<(String, Verdict)>> {
    println!("seed {}, mode {}, directory {}", plan.seed, plan.mode, dir.display());
    // A runtime with one thread, because only the thread that calls `setns` is in the network
    // namespace of the clients. The clients themselves run in threads of their own.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let outcome = runtime.block_on(async {
        let mut terminate = signal(SignalKind::terminate())?;
        let running = async {
            match plan.against.as_str() {
                "postgres" => plain::run(plan, dir).await,
                _ => run(plan, dir).await,
            }
        };
        tokio::select! {
            outcome = running => outcome,
            // Dropping `running` stops all servers. The clients end with this process.
            _ = tokio::signal::ctrl_c() => Err(anyhow::anyhow!("interrupted")),
            _ = terminate.recv() => Err(anyhow::anyhow!("terminated by SIGTERM")),
        }
    })?;
    report::write(&outcome, dir)?;
    print!("{}", report::summary(&outcome));
    println!("Report: {}", dir.join("report.html").display());
    Ok(outcome.verdicts)
}
