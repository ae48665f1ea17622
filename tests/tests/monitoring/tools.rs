//! Drills, notifications, `howdah top` and `howdah report`.

// tier: deploy

use std::process::Command;
use std::sync::{Arc, Mutex};

use anyhow::{Context, Result, ensure};
use howdah_tests::clients::rest;
use howdah_tests::cluster::printed;
use howdah_tests::{Cluster, Options};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

use super::{json, until_shown};

const HOOK: &str = "/hooks/secret-of-the-webhook";

/// Accepts a request only when it arrives for the second time. The very first one gets no answer at all.
async fn receive(listener: TcpListener, accepted: Arc<Mutex<String>>) -> Result<()> {
    let (_unanswered, mut seen) = (listener.accept().await?, Vec::new());
    loop {
        let (mut stream, mut request) = (listener.accept().await?.0, Vec::new());
        while !request.ends_with(b"}") && stream.read_buf(&mut request).await? > 0 {}
        let request = String::from_utf8(request)?;
        let is_repeated = seen.contains(&request);
        stream
            .write_all(
                format!("HTTP/1.1 {} x\r\n\r\n", if is_repeated { 204 } else { 503 }).as_bytes(),
            )
            .await?;
        if is_repeated {
            accepted.lock().expect("no holder panics").push_str(&request);
        }
        seen.push(request);
    }
}

/// A terminal in its own tmux server.
struct Terminal(std::path::PathBuf);

impl Drop for Terminal {
    fn drop(&mut self) {
        let _ = self.tmux(&["kill-server"]);
    }
}

impl Terminal {
    fn tmux(&self, args: &[&str]) -> Result<String> {
        printed(Command::new("tmux").args(["-u", "-f", "/dev/null", "-S"]).arg(&self.0).args(args))
    }

    async fn press(&self, keys: &[&str], expected: &str) -> Result<String> {
        self.tmux(&[&["send-keys"], keys].concat())?;
        until_shown(expected, || self.tmux(&["capture-pane", "-p"])).await
    }
}

async fn use_top(cluster: &mut Cluster) -> Result<()> {
    let (terminal, top) =
        (Terminal(cluster.test_env.dir.join("tmux")), cluster.howdah_command(&["top"]));
    let variables = top
        .get_envs()
        .filter_map(|(name, value)| Some(format!("{}='{}'", name.display(), value?.display())));
    let words = [top.get_program()]
        .into_iter()
        .chain(top.get_args())
        .map(|word| format!("'{}'", word.display()));
    let line = variables.chain(words).collect::<Vec<_>>().join(" ");
    terminal.tmux(&[
        "new-session",
        "-d",
        "-x",
        "120",
        "-y",
        "50",
        &format!("{line}; echo code $?; stty -a; cat"),
    ])?;
    terminal.press(&[], "no acknowledged write is lost").await?;
    terminal.press(&["?"], "incremental backup").await?;
    let candidate = (cluster.leader().await? + 1) % 3;
    let name = format!("n{}", candidate + 1);
    terminal.press(&[&["?"], &["j"; 2][..candidate], &["s"]].concat(), "[y/N]").await?;
    terminal.press(&["y", "Enter"], "Press Enter").await?;
    let screen = terminal.press(&["Enter"], &format!("{name} has been the leader")).await?;
    let answering = screen.split("as seen by ").nth(1).and_then(|rest| rest.split(' ').next());
    let answering = cluster.index(answering.context("no member has answered")?)?;
    cluster.members[answering].kill_processes();
    terminal.press(&[], "unreachable").await?;
    let screen = terminal.press(&["q"], "icanon").await?;
    ensure!(screen.contains("code 0") && !screen.contains("-icanon"), "{screen}");
    Ok(())
}

fn check_report(cluster: &Cluster) -> Result<()> {
    let (dir, config) = (&cluster.test_env.dir, cluster.members[0].dir.join("howdah.yml"));
    let file = dir.join("report.tar.gz").display().to_string();
    let args = ["report", &file, "-c", config.to_str().context("invalid path")?];
    cluster.howdah(&args)?;
    ensure!(cluster.howdah(&args).is_err(), "the file was overwritten");
    let names = printed(Command::new("tar").args(["-tzf", &file]))?;
    for name in [
        "history.txt",
        "events.txt",
        "settings.json",
        "n2/status.json",
        "n3/howdah.log",
        "local/configuration.txt",
    ] {
        ensure!(names.contains(name), "{name}: {names}");
    }
    let contents = printed(Command::new("tar").args(["-xzOf", &file]))?;
    ensure!(
        contents.contains("ERROR:  [removed]") && contents.contains("failover drill"),
        "the logs are missing"
    );
    for secret in ["hunter2", HOOK, rest::PASSWORD] {
        ensure!(!contents.contains(secret), "the report contains {secret}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn drills_are_measured_notified_and_reported() -> Result<()> {
    let (listener, accepted) =
        (TcpListener::bind("127.0.0.1:0").await?, Arc::<Mutex<String>>::default());
    let extra = format!("notifications: {{ url: 'http://{}{HOOK}' }}\n", listener.local_addr()?);
    tokio::spawn(receive(listener, accepted.clone()));
    let mut cluster = Cluster::new("drills", Options { extra, ..Options::asynchronous() })?;
    cluster.members[1].parameters =
        "    archive_command: 'upload -p hunter2'\n  callbacks: { on_start: /bin/false }\n"
            .to_owned();
    cluster.configure()?;
    cluster.start_all().await?;
    let refusal = cluster
        .howdah(&["drill", "failover", "--yes"])
        .err()
        .context("the drill could have lost commits")?;
    ensure!(refusal.to_string().contains("--allow-data-loss"), "{refusal}");
    cluster.howdah(&[
        "edit-config",
        "-s",
        "synchronous_mode=quorum",
        "-s",
        "failover_after=4",
        "-p",
        "restore_command=false -p hunter2",
        "-p",
        "anon.salt=hunter2",
        "--yes",
    ])?;
    for (kind, least_ms) in [("switchover", 10), ("failover", 3000)] {
        until_shown("all preconditions are met", || {
            cluster.howdah(&["drill", "failover", "--dry-run"])
        })
        .await?;
        let drill = json(&cluster, &["drill", kind, "--yes"])?;
        println!("{drill}");
        ensure!(
            drill["passed"] == true && drill["lost"] == 0 && drill["from"] != drill["to"],
            "{drill}"
        );
        ensure!(
            drill["outage_ms"].as_u64() > Some(least_ms) && drill["commits"].as_u64() > Some(1),
            "{drill}"
        );
    }
    let leader = &cluster.members[cluster.settle().await?];
    ensure!(cluster.howdah(&["history"])?.contains("the failover drill from"));
    ensure!(cluster.howdah(&["events"])?.contains("n2 ran the script on_start: /bin/false failed"));
    ensure!(leader.psql("ALTER ROLE missing\nPASSWORD 'hunter2'").is_err());
    until_shown("does not exist", || cluster.howdah(&["logs", &leader.name])).await?;
    check_report(&cluster)?;
    // The failed script would take the place of the summary's other lines.
    cluster.members[1].parameters.clear();
    cluster.configure()?;
    cluster.howdah(&["reload"])?;
    use_top(&mut cluster).await?;
    for part in [
        &format!("POST {HOOK} "),
        "\"leader_changed\"",
        "\"outage_ended\"",
        "\"drill_passed\"",
        ": unreachable",
    ] {
        until_shown(part, || Ok(accepted.lock().unwrap().clone())).await?;
    }
    cluster.check_logs()
}

#[tokio::test]
async fn leader_runs_a_scheduled_drill() -> Result<()> {
    let extra = "drills: { switchover: '*/20 * * * * *' }\n".to_owned();
    let mut cluster =
        Cluster::new("scheduled-drill", Options { members: 2, extra, ..Options::default() })?;
    (0..2).try_for_each(|index| cluster.start(index))?;
    until_shown(" passed: ", || cluster.howdah(&["history"])).await?;
    ensure!(cluster.howdah(&["audit"])?.contains("(schedule)"));
    cluster.check_logs()
}
