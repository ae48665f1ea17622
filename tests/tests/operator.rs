//! The commands for operators, with their effects, errors and exit codes.

// tier: basic

use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use howdah_tests::process::KillOnDrop;
use howdah_tests::test_env::PATIENCE;
use howdah_tests::{Cluster, Options, ask, wait_for};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

#[tokio::test]
async fn everyday_commands() -> Result<()> {
    let mut cluster = Cluster::healthy("commands", Options::default()).await?;
    ask!(
        cluster,
        read_only_and_rejected_commands_do_not_change_the_leader,
        watching_commands_continue_after_a_failover,
        fenced_member_stays_stopped_and_fenced_leader_is_replaced,
        reload_applies_parameters_and_reports_pending_restarts
    );
    cluster.check_logs()
}

#[tokio::test]
async fn maintenance_and_restarts() -> Result<()> {
    let mut cluster = Cluster::healthy("maintenance", Options::default()).await?;
    ask!(
        cluster,
        maintenance_mode_permits_only_requested_operations,
        rolling_restart_switches_over_and_restarts_all_members,
        rolling_restart_survives_its_client_and_a_failover
    );
    cluster.check_logs()
}

/// Runs the program and returns its exit code, and standard output followed by standard error.
fn howdah(cluster: &Cluster, args: &[&str]) -> Result<(i32, String)> {
    let output = cluster.howdah_command(args).output()?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let code = output.status.code().context("the program was killed by a signal")?;
    Ok((code, text + &String::from_utf8_lossy(&output.stderr)))
}

/// Runs the program, checks its exit code, and returns its output.
fn expect(cluster: &Cluster, code: i32, args: &[&str]) -> Result<String> {
    let (found, text) = howdah(cluster, args)?;
    ensure!(
        found == code,
        "howdah {}: exit code {found} instead of {code}: {text}",
        args.join(" ")
    );
    Ok(text)
}

fn json(cluster: &Cluster, code: i32, args: &[&str]) -> Result<Value> {
    let args: Vec<&str> = args.iter().copied().chain(["-o", "json"]).collect();
    let text = expect(cluster, code, &args)?;
    serde_json::from_str(&text).with_context(|| text)
}

/// The advice with this code, as JSON. It is empty if there is none.
fn advice_of_doctor(cluster: &Cluster, code: &str) -> Result<String> {
    let output = cluster.howdah_command(&["doctor", "-o", "json"]).output()?;
    let view: Value = serde_json::from_slice(&output.stdout)?;
    let findings = view["findings"].as_array().context("no findings")?;
    let advice = findings.iter().filter(|found| found["code"] == code && found["advice"] == true);
    Ok(advice.map(Value::to_string).collect())
}

async fn state_of(cluster: &Cluster, index: usize) -> Result<String> {
    Ok(cluster.status().await?.members[index].state.clone())
}

async fn read_only_and_rejected_commands_do_not_change_the_leader(cluster: &Cluster) -> Result<()> {
    let before = cluster.status().await?.epoch;
    let config = json(cluster, 0, &["show-config"])?;
    ensure!(config["ttl"] == 5 && config["postgresql"]["use_slots"] == true, "{config}");
    ensure!(expect(cluster, 0, &["show-config"])?.contains("ttl: 5"), "the output is not YAML");
    let ttl = json(cluster, 0, &["config", "explain", "ttl"])?;
    ensure!(ttl["value"] == "5" && ttl["layer"] == "cluster", "{ttl}");
    let text = expect(cluster, 64, &["config", "explain", "postgresql.listen"])?;
    ensure!(text.contains("set on each member separately"), "{text}");
    let dsn = json(cluster, 0, &["dsn"])?;
    let dsn = dsn["dsn"].as_str().context("the DSN is not a string")?;
    ensure!(dsn.contains("target_session_attrs=read-write"), "{dsn}");
    for member in &cluster.members {
        ensure!(dsn.contains(&member.pg_port.to_string()), "{dsn}");
    }
    let version = json(cluster, 0, &["version"])?;
    ensure!(version["members"].as_array().is_some_and(|list| list.len() == 3), "{version}");
    let doctor = json(cluster, 0, &["doctor"])?;
    ensure!(doctor["healthy"] == true, "{doctor}");
    ensure!(
        expect(cluster, 0, &["topology"])?.contains("+ n"),
        "the replicas are not below the leader"
    );
    for shell in ["bash", "zsh", "fish"] {
        ensure!(expect(cluster, 0, &["completions", shell])?.contains("switchover"), "{shell}");
    }
    ensure!(expect(cluster, 0, &["man"])?.contains(".TH"), "the output is not a manual page");
    expect(cluster, 0, &["switchover", "--dry-run"])?;
    expect(cluster, 1, &["switchover", "--dry-run", "--candidate", "n9"])?;
    for unknown in [
        &["restart", "n9", "--yes"][..],
        &["reload", "n9"],
        &["dsn", "-m", "n9"],
        // The member must be checked before the program asks for confirmation.
        &["reinit", "n9"],
        &["fence", "n9"],
        &["unfence", "n9"],
    ] {
        let text = expect(cluster, 1, unknown)?;
        ensure!(text.contains("member n9 does not exist"), "{text}");
    }
    for unconfirmed in [&["restart"][..], &["reinit", "n2"], &["failover"], &["fence", "n2"]] {
        let text = expect(cluster, 64, unconfirmed)?;
        ensure!(text.contains("--yes"), "{text}");
    }
    expect(cluster, 1, &["restart", "--pending", "--yes"])?;
    ensure!(cluster.status().await?.epoch == before, "the leader changed");
    Ok(())
}

/// A command that runs until it is stopped, and the lines that it prints.
struct RunningCommand {
    _child: KillOnDrop,
    lines: mpsc::Receiver<String>,
}

impl RunningCommand {
    fn start(cluster: &Cluster, args: &[&str]) -> Result<Self> {
        let mut child = cluster.howdah_command(args).stdout(Stdio::piped()).spawn()?;
        let out = BufReader::new(child.stdout.take().context("the output is not redirected")?);
        let (sender, lines) = mpsc::channel();
        std::thread::spawn(move || {
            for line in out.lines().map_while(std::io::Result::ok) {
                if sender.send(line).is_err() {
                    return;
                }
            }
        });
        Ok(Self { _child: KillOnDrop(child), lines })
    }

    /// Reads lines until `accepts` returns true for the JSON of a line.
    fn until(&self, what: &str, accepts: impl Fn(&Value) -> bool) -> Result<Value> {
        let deadline = Instant::now() + PATIENCE;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            let line =
                self.lines.recv_timeout(left).with_context(|| format!("no line with {what}"))?;
            let value: Value = serde_json::from_str(&line).with_context(|| line.clone())?;
            if accepts(&value) {
                return Ok(value);
            }
        }
    }
}

async fn watching_commands_continue_after_a_failover(cluster: &mut Cluster) -> Result<()> {
    let leader = cluster.leader().await?;
    let list = RunningCommand::start(cluster, &["list", "-W", "-o", "json"])?;
    let events = RunningCommand::start(cluster, &["events", "--follow", "-o", "json"])?;
    let every = RunningCommand::start(cluster, &["list", "-w", "0.2", "-o", "json"])?;
    let leads = |name: &str| {
        let name = name.to_owned();
        move |value: &Value| value["leader"] == name.as_str()
    };
    let old = cluster.members[leader].name.clone();
    list.until("the first leader", leads(&old))?;
    every.until("the first leader", leads(&old))?;
    let first = events.until("an event", |event| event["index"].is_u64())?;
    // The commands are connected to the first endpoint that responded, which may be the old leader.
    cluster.members[leader].kill_processes();
    let new = cluster.other_leader(leader).await?;
    let name = cluster.members[new].name.clone();
    list.until("the second leader", leads(&name))?;
    every.until("the second leader", leads(&name))?;
    let epoch = cluster.status().await?.epoch;
    let change = events.until("the change", |event| event["epoch"] == epoch)?;
    ensure!(
        change["index"].as_u64() > first["index"].as_u64(),
        "the event was printed twice: {change}"
    );
    cluster.start(leader)?;
    cluster.settle().await?;
    Ok(())
}

async fn maintenance_mode_permits_only_requested_operations(cluster: &mut Cluster) -> Result<()> {
    let leader = cluster.leader().await?;
    let (other, third) = ((leader + 1) % 3, (leader + 2) % 3);
    let names: Vec<String> = cluster.members.iter().map(|member| member.name.clone()).collect();
    expect(cluster, 0, &["pause"])?;
    expect(cluster, 1, &["pause"])?;
    ensure!(
        expect(cluster, 0, &["list"])?.contains("Maintenance mode: on"),
        "`list` does not show maintenance mode"
    );
    ensure!(expect(cluster, 1, &["doctor"])?.contains("maintenance"), "`doctor` reports nothing");

    // Kill the PostgreSQL servers of a standby and of the leader. They must stay stopped, also for longer than
    // a lease.
    for index in [other, leader] {
        let member = &cluster.members[index];
        member.signal(member.postmaster()?, Signal::SIGKILL)?;
        wait_for("the end of PostgreSQL", || async {
            member.postmaster().err().context("it runs")
        })
        .await?;
    }
    let (epoch, until) = (cluster.status().await?.epoch, Instant::now() + Duration::from_secs(8));
    while Instant::now() < until {
        let status = cluster.status().await?;
        ensure!(
            status.epoch == epoch && status.open_election == 0,
            "an election has started: {status:?}"
        );
        ensure!(status.members[third].state != "stopped", "{} was stopped", names[third]);
        for index in [other, leader] {
            ensure!(cluster.members[index].postmaster().is_err(), "{} was started", names[index]);
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    // Requested operations are performed, and maintenance mode is on again afterwards.
    expect(cluster, 0, &["restart", &names[leader], "--yes"])?;
    // The restart of the leader ends maintenance mode for a moment, in which the other member may already have
    // begun to start its server.
    wait_for("a restart of the other server", || async {
        expect(cluster, 0, &["restart", &names[other], "--yes"]).map(|_| ())
    })
    .await?;
    ensure!(cluster.settle().await? == leader, "the leader changed");
    // Maintenance mode is on again only after the leader's next renewal.
    wait_for("maintenance mode is on again", || async {
        ensure!(cluster.status().await?.paused, "the restart ended maintenance mode");
        Ok(())
    })
    .await?;
    expect(cluster, 0, &["switchover", "--candidate", &names[third], "--yes"])?;
    ensure!(cluster.settle().await? == third, "{} does not lead", names[third]);
    wait_for("maintenance mode is on again", || async {
        ensure!(cluster.status().await?.paused, "the switchover ended maintenance mode");
        Ok(())
    })
    .await?;
    // In maintenance mode the guard has no deadline, so a suspended agent has no effect.
    let postmaster = cluster.members[third].postmaster()?;
    let agent = cluster.members[third].agent()?;
    cluster.members[third].signal(agent, Signal::SIGSTOP)?;
    tokio::time::sleep(Duration::from_secs(7)).await;
    ensure!(
        cluster.members[third].postmaster()? == postmaster,
        "the guard killed PostgreSQL in maintenance mode"
    );
    cluster.members[third].signal(agent, Signal::SIGCONT)?;
    expect(cluster, 0, &["resume"])?;
    expect(cluster, 1, &["resume"])?;
    // Automatic failover works again.
    cluster.members[third].kill_processes();
    let new = cluster.other_leader(third).await?;
    cluster.start(third)?;
    ensure!(cluster.settle().await? == new, "the leader changed again");
    Ok(())
}

async fn reload_applies_parameters_and_reports_pending_restarts(
    cluster: &mut Cluster,
) -> Result<()> {
    let leader = cluster.leader().await?;
    let name = cluster.members[leader].name.clone();
    let text = expect(cluster, 0, &["reload"])?;
    ensure!(text.contains("no setting has changed"), "{text}");
    cluster.members[leader].parameters =
        "    work_mem: 7MB\n    max_prepared_transactions: 3\n".to_owned();
    cluster.configure()?;
    let advice = advice_of_doctor(cluster, "reload_needed")?;
    ensure!(advice.contains(&format!("reload {name}")) && advice.contains("work_mem"), "{advice}");
    let view = json(cluster, 0, &["reload", &name])?;
    let has = |key: &str, value: &str| view[0][key].to_string().contains(value);
    ensure!(has("applied", "work_mem") && has("needs_restart", "max_prepared"), "{view}");
    ensure!(cluster.members[leader].psql("SHOW work_mem")? == "7MB", "the new value is not used");
    wait_for("`list` shows the pending restart", || async {
        let text = expect(cluster, 0, &["list", "-e"])?;
        ensure!(text.contains("max_prepared_transactions: 0->3"), "{text}");
        Ok(())
    })
    .await?;
    let epoch = cluster.status().await?.epoch;
    expect(cluster, 0, &["restart", "--pending", "--yes"])?;
    ensure!(cluster.settle().await? == leader, "the leader changed");
    ensure!(cluster.status().await?.epoch == epoch, "the restart changed the epoch");
    ensure!(
        cluster.members[leader].psql("SHOW max_prepared_transactions")? == "3",
        "the restart did not apply the parameter"
    );
    let advice = advice_of_doctor(cluster, "reload_needed")?;
    ensure!(advice.is_empty(), "{advice}");
    // The cluster keeps the settings with which it was created.
    cluster.options.synchronous_mode = Some("on".to_owned());
    cluster.configure()?;
    let text = expect(cluster, 0, &["reload"])?;
    let ignored = |line: &&str| line.contains("ignored") && line.contains("dcs.synchronous_mode,");
    ensure!(text.lines().filter(ignored).count() == 3, "{text}");
    let file = cluster.members[leader].dir.join("howdah.yml").display().to_string();
    let text = expect(cluster, 0, &["config", "check", "--running", &file])?;
    ensure!(text.contains("bootstrap.dcs.synchronous_mode: has no effect"), "{text}");
    let text = expect(cluster, 1, &["doctor", "--config", &file])?;
    ensure!(text.contains("bootstrap.dcs.synchronous_mode: has no effect"), "{text}");
    // A file with an error changes nothing, and the message names the error.
    cluster.members[leader].parameters = "    work_mem: 9MB\n    wrok_mem: [1]\n".to_owned();
    cluster.configure()?;
    let text = expect(cluster, 1, &["reload", &name])?;
    ensure!(text.contains("wrok_mem"), "{text}");
    let advice = advice_of_doctor(cluster, "configuration_not_loadable")?;
    ensure!(advice.contains("wrok_mem"), "{advice}");
    ensure!(
        cluster.members[leader].psql("SHOW work_mem")? == "7MB",
        "a part of the invalid file was applied"
    );
    Ok(())
}

async fn rolling_restart_switches_over_and_restarts_all_members(
    cluster: &mut Cluster,
) -> Result<()> {
    let leader = cluster.leader().await?;
    let before: Vec<i32> = cluster.members.iter().map(|m| m.postmaster()).collect::<Result<_>>()?;
    expect(cluster, 0, &["restart", "--rolling", "--yes"])?;
    ensure!(cluster.settle().await? != leader, "the old leader still leads");
    for (member, old) in cluster.members.iter().zip(before) {
        ensure!(member.postmaster()? != old, "{} was not restarted", member.name);
    }

    let leader = cluster.leader().await?;
    for (prepared, senders, option) in [(70, 12, "--switch-back"), (60, 14, "--pending")] {
        for member in &mut cluster.members {
            member.parameters = format!(
                "    max_prepared_transactions: {prepared}\n    max_wal_senders: {senders}\n"
            );
        }
        cluster.configure()?;
        let text = expect(cluster, 0, &["reload"])?;
        ensure!(text.ends_with("Next, run `howdah restart --pending --rolling`.\n"), "{text}");
        wait_for("all members need a restart", || async {
            let members = cluster.status().await?.members;
            ensure!(members.iter().all(|it| it.pending_restart.len() == 2), "{members:?}");
            Ok(())
        })
        .await?;
        expect(cluster, 0, &["restart", "--rolling", option, "--yes"])?;
        ensure!(cluster.settle().await? == leader, "{option}: the leader has changed");
        for member in &cluster.members {
            let sql = "SELECT current_setting('max_prepared_transactions'), current_setting('max_wal_senders')";
            let found = member.psql(sql)?;
            ensure!(found == format!("{prepared}|{senders}"), "{}: {found}", member.name);
        }
    }
    Ok(())
}

/// Begins a rolling restart, and kills its client. The first standby's PostgreSQL cannot stop until the test lets it
/// continue, so the restart stays in that step. Returns that standby, and its suspended checkpointer.
async fn begin_a_rolling_restart_that_waits(cluster: &Cluster) -> Result<(usize, i32)> {
    let first = usize::from(cluster.settle().await? == 0);
    let (name, postmaster) = (&cluster.members[first].name, cluster.members[first].postmaster()?);
    let sql = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'";
    let checkpointer: i32 = cluster.members[first].psql(sql)?.parse()?;
    kill(Pid::from_raw(checkpointer), Signal::SIGSTOP)?;
    let mut client = cluster.howdah_command(&["restart", "--rolling", "--yes"]);
    let _client = KillOnDrop(client.stdout(Stdio::null()).spawn()?);
    let step = format!("In progress: rolling restart, step 2 of 9: {name} restarts its PostgreSQL");
    wait_for("`list` shows the step", || async {
        let list = howdah(cluster, &["list"])?.1;
        ensure!(
            list.contains(&step) && cluster.members[first].postmaster()? == postmaster,
            "{list}"
        );
        Ok(())
    })
    .await?;
    Ok((first, checkpointer))
}

async fn rolling_restart_survives_its_client_and_a_failover(cluster: &mut Cluster) -> Result<()> {
    let postmasters = |cluster: &Cluster| -> Result<Vec<i32>> {
        cluster.members.iter().map(|member| member.postmaster()).collect()
    };
    let (leader, before) = (cluster.settle().await?, postmasters(cluster)?);
    let (first, checkpointer) = begin_a_rolling_restart_that_waits(cluster).await?;
    let refusal = expect(cluster, 1, &["restart", "--rolling", "--yes"])?;
    ensure!(refusal.contains("a rolling restart is in progress"), "{refusal}");
    expect(cluster, 0, &["restart", "--cancel"])?;
    expect(cluster, 1, &["restart", "--cancel"])?;
    kill(Pid::from_raw(checkpointer), Signal::SIGCONT)?;
    cluster.settle().await?;
    let after = postmasters(cluster)?;
    ensure!((0..3).all(|index| index == first || after[index] == before[index]), "{after:?}");

    let (_, checkpointer) = begin_a_rolling_restart_that_waits(cluster).await?;
    cluster.members[leader].kill_processes();
    kill(Pid::from_raw(checkpointer), Signal::SIGCONT)?;
    cluster.other_leader(leader).await?;
    cluster.start(leader)?;
    wait_for("the rolling restart has ended", || async {
        let steps = cluster.status().await?.steps_in_progress;
        ensure!(steps.is_empty(), "{steps:?}");
        Ok(())
    })
    .await?;
    let results = cluster.status().await?.procedure_json;
    ensure!(results.matches(r#""result":{"Ok""#).count() == 9, "{results}");
    cluster.settle().await?;
    let is_new = |(old, new): (&i32, i32)| *old != new;
    ensure!(after.iter().zip(postmasters(cluster)?).all(is_new), "a server was not restarted");
    Ok(())
}

async fn fenced_member_stays_stopped_and_fenced_leader_is_replaced(
    cluster: &Cluster,
) -> Result<()> {
    let leader = cluster.leader().await?;
    let (name, other) = (cluster.members[leader].name.clone(), (leader + 1) % 3);
    let replica = cluster.members[other].name.clone();
    expect(cluster, 0, &["fence", &replica, "--yes"])?;
    expect(cluster, 1, &["fence", &replica, "--yes"])?;
    ensure!(state_of(cluster, other).await? == "stopped", "the fenced server runs");
    expect(cluster, 1, &["restart", &replica, "--yes"])?;
    expect(cluster, 1, &["switchover", "--candidate", &replica, "--yes"])?;
    ensure!(expect(cluster, 1, &["doctor"])?.contains("fenced"), "`doctor` reports nothing");
    expect(cluster, 0, &["unfence", &replica])?;
    ensure!(cluster.settle().await? == leader, "the leader changed");
    expect(cluster, 0, &["fence", &name, "--yes"])?;
    let new = cluster.other_leader(leader).await?;
    ensure!(state_of(cluster, leader).await? == "stopped", "the fenced server runs");
    expect(cluster, 0, &["unfence", &name])?;
    ensure!(cluster.settle().await? == new, "the leader changed again");
    Ok(())
}
