//! Secrets are not readable by other users, and are replaced while the cluster runs.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use howdah_tests::checks::LeadershipSnapshot;
use howdah_tests::clients::pgbench::Pgbench;
use howdah_tests::clients::rest::{self, Request};
use howdah_tests::keys::paths;
use howdah_tests::process::all_processes;
use howdah_tests::{Cluster, Options, ask, wait_for};
use nix::sys::signal::Signal;

/// The passwords that a member currently uses, with their roles.
fn passwords(cluster: &Cluster, index: usize) -> Result<Vec<(String, String)>> {
    let mut file = cluster.members[index].data.clone().into_os_string();
    file.push(".pgpass");
    let text = fs::read_to_string(&file).context("cannot read the password file")?;
    let line = |line: &str| {
        let mut parts = line.splitn(5, ':').skip(3).map(str::to_owned);
        Some((parts.next()?, parts.next()?))
    };
    let found: Vec<_> = text.lines().filter_map(line).collect();
    ensure!(found.len() == 2, "the password file has {} lines instead of 2", found.len());
    Ok(found)
}

/// Returns a line from the middle of a PEM file, so that copies of the key can be found.
fn middle(path: &Path) -> Result<String> {
    let text = fs::read_to_string(path)?;
    let lines: Vec<&str> = text.lines().filter(|line| !line.contains("-----")).collect();
    Ok((*lines.get(lines.len() / 2).context("the PEM file is empty")?).to_owned())
}

/// Collects the command lines and environments of all processes of this host.
struct ProcessWatch {
    stop: Arc<AtomicBool>,
    seen: Arc<Mutex<BTreeSet<Vec<u8>>>>,
    rounds: Arc<AtomicU64>,
    thread: std::thread::JoinHandle<()>,
}

impl ProcessWatch {
    fn start() -> Self {
        let (stop, seen) = (Arc::new(AtomicBool::new(false)), Arc::<Mutex<BTreeSet<_>>>::default());
        let rounds = Arc::<AtomicU64>::default();
        let (stopped, into, counted) = (stop.clone(), seen.clone(), rounds.clone());
        let thread = std::thread::spawn(move || {
            while !stopped.load(Ordering::Relaxed) {
                for process in all_processes() {
                    for what in ["cmdline", "environ"] {
                        if let Ok(text) = fs::read(format!("/proc/{}/{what}", process.pid)) {
                            into.lock().unwrap_or_else(PoisonError::into_inner).insert(text);
                        }
                    }
                }
                counted.fetch_add(1, Ordering::Relaxed);
                std::thread::sleep(Duration::from_millis(10));
            }
        });
        Self { stop, seen, rounds, thread }
    }

    fn end(self) -> Result<BTreeSet<Vec<u8>>> {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().map_err(|_| anyhow::anyhow!("the process watch panicked"))?;
        Ok(std::mem::take(&mut *self.seen.lock().unwrap_or_else(PoisonError::into_inner)))
    }
}

fn contains(text: &[u8], word: &str) -> bool {
    text.windows(word.len()).any(|part| part == word.as_bytes())
}

/// Finds files below `dir` that contain one of these words. `open` states whether all users can enter `dir`. `selects`
/// chooses the files; its last argument is whether all users can enter the directory of the file.
fn found_in(
    dir: &Path,
    words: &[String],
    open: bool,
    selects: &dyn Fn(&Path, &fs::Metadata, bool) -> bool,
) -> Result<Vec<String>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir)?.flatten() {
        let (path, Ok(meta)) = (entry.path(), entry.metadata()) else { continue };
        if meta.is_dir() {
            found.extend(found_in(&path, words, open && meta.mode() & 0o001 != 0, selects)?);
        } else if meta.is_file() && selects(&path, &meta, open) {
            let Ok(text) = fs::read(&path) else { continue };
            let found_words = words.iter().filter(|word| contains(&text, word));
            found.extend(found_words.map(|word| format!("{}: {}...", path.display(), &word[..6])));
        }
    }
    Ok(found)
}

fn is_log(path: &Path) -> bool {
    let in_log = path.parent().is_some_and(|dir| dir.ends_with("log"));
    in_log || path.extension().is_some_and(|end| end == "log")
}

/// Performs operations that use passwords, and collects the output of Howdah.
async fn use_secrets(cluster: &Cluster, printed: &mut Vec<String>) -> Result<()> {
    let leader = cluster.leader().await?;
    printed.push(cluster.howdah(&["rotate-passwords"])?);
    let to = cluster.members[(leader + 1) % 3].name.clone();
    cluster.switchover(&to).await?;
    let leader = cluster.settle().await?;
    // Let PostgreSQL log all statements.
    for sql in ["ALTER SYSTEM SET log_statement = 'all'", "SELECT pg_reload_conf()"] {
        cluster.members[leader].psql(sql)?;
    }
    printed.push(cluster.howdah(&["rotate-passwords"])?);
    cluster.reinit(&cluster.members[(leader + 1) % 3].name.clone()).await?;
    cluster.settle().await?;
    for args in [
        &["list", "-e", "-o", "json"][..],
        &["history", "-o", "json"],
        &["events", "-o", "json"],
        &["audit", "-o", "json"],
        &["explain"],
        &["show-config", "-o", "json"],
        &["token", "list", "-o", "json"],
        &["doctor"],
    ] {
        printed.push(all_output(cluster, args)?);
    }
    let file = cluster.members[0].dir.join("howdah.yml").display().to_string();
    for key in ["restapi.authentication.password", "postgresql.authentication.replication.password"]
    {
        printed.push(all_output(cluster, &["config", "explain", key, "-c", &file])?);
    }
    printed.push(all_output(cluster, &["config", "check", "-c", &file])?);
    printed.push(all_output(cluster, &["config", "check", "--running", "-c", &file])?);
    for path in ["/patroni", "/cluster", "/config", "/history", "/events", "/metrics", "/primary"] {
        let request = Request { method: "GET", path, body: "", authorization: Some(rest::BASIC) };
        printed.push(rest::send(&cluster.members[0], None, request).await?.1);
    }
    Ok(())
}

/// What a command prints on both streams, whatever its exit code.
fn all_output(cluster: &Cluster, args: &[&str]) -> Result<String> {
    let output = cluster.howdah_command(args).output()?;
    ensure!(!output.stdout.is_empty(), "howdah {args:?} has no result to search: {output:?}");
    Ok(String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

async fn secrets_are_not_readable_by_other_users(cluster: &Cluster) -> Result<()> {
    let mut words: Vec<String> = passwords(cluster, 0)?.into_iter().map(|(_, word)| word).collect();
    let token = cluster.howdah(&["token", "create", "x", "--role", "viewer"])?.trim().to_owned();
    let (watch, mut printed) = (ProcessWatch::start(), Vec::new());
    use_secrets(cluster, &mut printed).await?;
    // On a busy machine, the watch reads the processes less often.
    while watch.rounds.load(Ordering::Relaxed) <= 100 && !watch.thread.is_finished() {
        use_secrets(cluster, &mut printed).await?;
    }
    let seen = watch.end()?;
    words.extend(passwords(cluster, 0)?.into_iter().map(|(_, word)| word));
    ensure!(words.iter().collect::<BTreeSet<_>>().len() == 4, "the passwords were not replaced");
    words.extend([token, rest::PASSWORD.to_owned()]);
    words.push(middle(&paths(&cluster.members[0].dir.join("tls")).key)?);
    words.push(middle(&cluster.test_env.dir.join("pki/ca.key"))?);
    for member in &cluster.members {
        let limits = fs::read_to_string(format!("/proc/{}/limits", member.agent()?))?;
        let core = limits.lines().find(|line| line.starts_with("Max core file size"));
        let core = core
            .context("the limits have no core file size")?
            .split_whitespace()
            .nth(4)
            .unwrap_or_default();
        ensure!(core == "0", "an agent can write a core file of {core} bytes");
    }
    // Check that the search works: it must find the current passwords in the small files of the test.
    let small = |path: &Path, meta: &fs::Metadata, _| !is_log(path) && meta.len() < 8192;
    let all = found_in(&cluster.test_env.dir, &words, true, &small)?;
    for word in &words[2..4] {
        ensure!(
            all.iter().any(|place| place.contains(&word[..6])),
            "the search does not find {} in the files: {all:?}",
            &word[..6]
        );
    }
    for (nth, text) in printed.iter().enumerate() {
        let secret = words.iter().find(|word| text.contains(*word));
        ensure!(secret.is_none(), "output {nth} contains a secret");
    }
    let mut places: Vec<String> = Vec::new();
    for text in &seen {
        let found_words = words.iter().filter(|word| contains(text, word));
        let shown = String::from_utf8_lossy(&text[..text.len().min(60)]).into_owned();
        places.extend(found_words.map(|word| format!("process {shown}: {}...", &word[..6])));
    }
    ensure!(places.is_empty(), "found in processes: {places:#?}");
    let logged = found_in(&cluster.test_env.dir, &words, true, &|path, _, _| is_log(path))?;
    ensure!(logged.is_empty(), "found in logs: {logged:#?}");
    let readable = |_: &Path, meta: &fs::Metadata, open: bool| open && meta.mode() & 0o004 != 0;
    let open = found_in(&cluster.test_env.dir, &words, true, &readable)?;
    ensure!(open.is_empty(), "readable by all users: {open:#?}");
    eprintln!("{} secrets; {} command lines and environments", words.len(), seen.len());
    Ok(())
}

#[tokio::test]
async fn secrets_stay_secret_and_can_be_replaced() -> Result<()> {
    let mut cluster = Cluster::new("secrets", Options::default())?;
    for member in &mut cluster.members {
        let file = member.dir.join("tls/rest.password");
        member.parameters = format!(
            "  authentication:\n    monitoring: {{ username: watcher, password_file: {} }}\n",
            file.display()
        );
    }
    cluster.configure()?;
    cluster.start_all().await?;
    ask!(
        cluster,
        monitoring_role_has_only_the_privileges_of_pg_monitor,
        secrets_are_not_readable_by_other_users,
        passwords_and_tokens_are_replaced_without_interrupting_clients
    );
    cluster.check_logs()
}

async fn monitoring_role_has_only_the_privileges_of_pg_monitor(cluster: &Cluster) -> Result<()> {
    let member = &cluster.members[cluster.leader().await?];
    let sql = "SELECT rolcanlogin AND NOT (rolsuper OR rolreplication OR rolcreaterole OR rolcreatedb OR rolbypassrls), \
               (SELECT string_agg(roleid::regrole::text, ' ') FROM pg_auth_members WHERE member = r.oid) \
               FROM pg_roles r WHERE rolname = 'watcher'";
    wait_for("the monitoring role", || async {
        let found = member.psql(sql)?;
        ensure!(found == "t|pg_monitor", "{found}");
        Ok(())
    })
    .await?;
    let verifier = member.psql(
        "SELECT rolpassword LIKE 'SCRAM-SHA-256$%' FROM pg_authid WHERE rolname = 'watcher'",
    )?;
    ensure!(verifier == "t", "the password of the monitoring role is not a SCRAM verifier");
    Ok(())
}

/// The process ids of the WAL receivers of both standbys.
fn walreceivers(cluster: &Cluster, leader: usize) -> Result<Vec<i32>> {
    (0..3)
        .filter(|index| *index != leader)
        .map(|index| cluster.members[index].walreceiver())
        .collect()
}

/// Checks that the leader accepts a replication connection with this role and password or, unless `valid`, rejects it.
fn check_password(
    cluster: &Cluster,
    leader: usize,
    (name, password): (&str, &str),
    valid: bool,
) -> Result<()> {
    let pg = &cluster.members[leader];
    // The connection also needs the certificate of a member.
    let tls = paths(&pg.dir.join("tls"));
    let dsn = format!(
        "host=127.0.0.1 port={} user={name} dbname=postgres replication=true sslmode=prefer sslcert={} sslkey={}",
        pg.pg_port,
        tls.cert.display(),
        tls.key.display()
    );
    let mut command = std::process::Command::new(cluster.test_env.bin_dir.join("psql"));
    command.args(["-XAtqc", "IDENTIFY_SYSTEM", &dsn]).env("PGPASSWORD", password);
    let output = command.current_dir("/").output()?;
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    ensure!(
        output.status.success() == valid,
        "the leader {}: {text}",
        if valid { "rejected the new password" } else { "accepted the old password" }
    );
    Ok(())
}

async fn passwords_and_tokens_are_replaced_without_interrupting_clients(
    cluster: &Cluster,
) -> Result<()> {
    let leader = cluster.settle().await?;
    let leadership = LeadershipSnapshot::take(cluster).await?;
    let receivers = walreceivers(cluster, leader)?;
    let pgbench =
        Pgbench::start(cluster, cluster.members[leader].pg_port, &["-C", "-c", "4"]).await?;
    let mut known = vec![passwords(cluster, 0)?];
    for round in 0..3 {
        let name = format!("robot{round}");
        cluster.howdah(&["token", "create", &name, "--role", "operator"])?;
        if round > 0 {
            cluster.howdah(&["token", "revoke", &format!("robot{}", round - 1)])?;
        }
        let output = cluster.howdah(&["rotate-passwords"])?;
        ensure!(output.contains("were replaced"), "{output}");
        wait_for("all members have the same new passwords", || async {
            let now = passwords(cluster, 0)?;
            ensure!(!known.contains(&now), "n1 has the old passwords");
            for index in 1..3 {
                ensure!(
                    passwords(cluster, index)? == now,
                    "n{} has other passwords than n1",
                    index + 1
                );
            }
            Ok(())
        })
        .await?;
        known.push(passwords(cluster, 0)?);
        ensure!(
            walreceivers(cluster, leader)? == receivers,
            "replication to a standby was interrupted"
        );
    }
    pgbench.finish().await?;
    leadership.check_unchanged(cluster, &cluster.status().await?)?;
    // New connections use the new password, and the old one is no longer valid.
    let standby = &cluster.members[(leader + 1) % 3];
    let receiver = standby.walreceiver()?;
    standby.signal(receiver, Signal::SIGTERM)?;
    wait_for("the standby streams again", || async {
        ensure!(standby.walreceiver()? != receiver, "the old walreceiver still runs");
        Ok(())
    })
    .await?;
    cluster.settle().await?;
    cluster.reinit(&standby.name).await?;
    cluster.settle().await?;
    let (name, old) = &known[0][0];
    check_password(cluster, leader, (name, old), false)?;
    check_password(cluster, leader, (name, &known[3][0].1), true)?;
    Ok(())
}
