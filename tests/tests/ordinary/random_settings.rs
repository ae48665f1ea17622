//! Random but valid settings from the server's own catalog. `make long RUN=settings` tries more of them.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use howdah_core::cluster::settings::STANDBY_LIMITS;
use howdah_tests::cluster::printed;
use howdah_tests::seeded_rng::{SeededRng, number};
use howdah_tests::{Cluster, Member, Options, wait_for};
use nix::sys::signal::Signal;

use super::{all_admit_clients, superuser_gets};

const BATCH: usize = 10;
/// For each parameter: its name, whether a role or a database can set it, and some values. Numbers stay near their
/// defaults, because many extreme values are valid, but need more memory than a machine has, or end every session.
const CATALOG: &str = "
SELECT name, context IN ('user', 'superuser'), array_to_string(CASE vartype
    WHEN 'bool' THEN ARRAY['on', 'off']
    WHEN 'enum' THEN enumvals
    ELSE ARRAY(SELECT least(greatest(value, min_val::numeric), max_val::numeric)::text
               FROM unnest(CASE WHEN boot_val::numeric > 0
                                THEN ARRAY[ceil(boot_val::numeric / 2), boot_val::numeric * 2]
                                WHEN unit IN ('ms', 'kB') THEN ARRAY[2000, 60000] ELSE ARRAY[1, 2] END) value) END, '|')
FROM pg_settings
WHERE context <> 'internal' AND vartype <> 'string' AND category <> 'Developer Options'
  -- These depend on the machine, or are valid only together with another parameter.
  AND name !~ '^(huge_page|ssl_m.._protocol_version|io_method)'
ORDER BY name";
const TEXTS: [&str; 6] = [
    "search_path|t|nothing|public",
    "datestyle|t|German|SQL, DMY",
    "timezone|t|Asia/Kathmandu|UTC",
    "log_line_prefix|f|%m FATAL:  |%p",
    "log_destination|f|csvlog|syslog|stderr,csvlog",
    "default_tablespace|t|pg_default",
];

/// The test's own values in the members' files override the cluster's.
const IN_EVERY_FILE: [&str; 2] = ["shared_buffers", "max_connections"];
/// Howdah warns that it ignores or raises these.
const CONTROLLED: [&str; 8] = [
    "db_user_namespace",
    "hot_standby",
    "max_replication_slots",
    "max_wal_senders",
    "port",
    "synchronous_commit",
    "wal_log_hints",
    "wal_retrieve_retry_interval",
];

struct Administrator {
    rng: SeededRng,
    catalog: Vec<String>,
    /// Lines for Howdah's configuration.
    parameters: Vec<(String, String)>,
    hba: Vec<String>,
    /// The cluster-wide parameters and slots.
    common: BTreeMap<String, String>,
    slots: std::collections::BTreeSet<&'static str>,
    /// The member that is stopped.
    absent: Option<usize>,
}

impl Administrator {
    fn pick<'a>(&mut self, choices: &[&'a str]) -> &'a str {
        choices[self.rng.below(choices.len())]
    }

    /// Makes one change. Fails if PostgreSQL or Howdah does not accept it.
    fn change(&mut self, cluster: &mut Cluster, leader: usize) -> Result<String> {
        let row = self.catalog[self.rng.below(self.catalog.len())].clone();
        let fields: Vec<&str> = row.split('|').collect();
        let (name, value) = (fields[0], self.pick(&fields[2..]));
        let of_sessions = ["ROLE ALL", "ROLE postgres", "ROLE replicator", "DATABASE postgres"];
        let place = self.pick(&[
            "SYSTEM", "SYSTEM", "file", "file", "pg_hba", "session", "session", "cluster",
            "cluster", "cluster", "slot",
        ]);
        let place = match place {
            "session" if fields[1] == "t" => self.pick(&of_sessions),
            "session" => "SYSTEM",
            other => other,
        };
        ensure!(name != "default_transaction_read_only", "the cluster would refuse writes");
        ensure!(name != "max_slot_wal_keep_size", "the stopped member would need a copy");
        let sql = format!("ALTER {place} SET {name} = '{value}'");
        match place {
            "pg_hba" => {
                let line = [
                    self.pick(&["host", "hostssl", "hostnossl", "hostnogssenc"]),
                    self.pick(&["all", "replication", "sameuser", "postgres,template1"]),
                    self.pick(&["all", "replicator", "+pg_monitor", "postgres"]),
                    self.pick(&["all", "samenet", "::1/128", "127.0.0.0 255.0.0.0"]),
                    self.pick(&["reject", "md5", "scram-sha-256", "ident"]),
                ];
                self.hba.push(line.join(" "));
                self.configure(cluster).map(|()| line.join(" "))
            }
            "file" => {
                self.parameters.retain(|(known, _)| known != name);
                self.parameters.push((name.to_owned(), value.to_owned()));
                let configured = self.configure(cluster);
                if configured.is_err() {
                    self.parameters.pop();
                    self.configure(cluster)?;
                }
                configured.map(|()| format!("{name}: {value}"))
            }
            "cluster" => {
                cluster.howdah(&["edit-config", "--yes", "-p", &format!("{name}={value}")])?;
                self.common.insert(name.to_owned(), value.to_owned());
                Ok(format!("edit-config {name}={value}"))
            }
            "slot" => self.change_slot(cluster),
            "SYSTEM" => {
                self.present(cluster).try_for_each(|it| it.psql(&sql).map(drop)).map(|()| sql)
            }
            _ => cluster.members[leader].psql(&sql).map(|_| sql),
        }
    }

    fn present<'c>(&self, cluster: &'c Cluster) -> impl Iterator<Item = &'c Member> {
        (0..3).filter(|it| Some(*it) != self.absent).map(|it| &cluster.members[it])
    }

    fn change_slot(&mut self, cluster: &Cluster) -> Result<String> {
        let name = self.pick(&["one", "two"]);
        let change = format!(
            "slots.{name}={}",
            if self.slots.contains(name) { "null" } else { "{type: physical}" }
        );
        cluster.howdah(&["edit-config", "--yes", "--set", &change])?;
        if !self.slots.remove(name) {
            self.slots.insert(name);
        }
        Ok(change)
    }

    /// Each parameter that Howdah has accepted is in force, unless Howdah has said otherwise.
    async fn check_in_force(&self, cluster: &Cluster, index: usize) -> Result<()> {
        let (member, mut wanted) = (&cluster.members[index], self.common.clone());
        wanted.retain(|name, _| !IN_EVERY_FILE.contains(&name.as_str()));
        wanted.extend(self.parameters.clone());
        let leader = cluster.leader().await?;
        wanted.retain(|name, _| !CONTROLLED.contains(&name.as_str()));
        for (name, value) in wanted {
            let mut postgres = cluster.test_env.postgres_command("postgres");
            let expected = printed(
                postgres
                    .args(["-C", &name, "-c", &format!("{name}={value}"), "-D"])
                    .arg(&member.data),
            )?;
            // A value of the role, the database or psql hides the server's, so the file that it has read must suffice.
            let sql = format!(
                "SELECT CASE WHEN f.sourcefile LIKE '%auto.conf' AND lower(f.setting) <> lower('{value}') THEN 'altered' \
                 WHEN source NOT IN ('configuration file', 'command line', 'default') AND f.setting = '{value}' THEN '{expected}' \
                 ELSE reset_val END FROM pg_settings s LEFT JOIN pg_file_settings f ON lower(f.name) = lower(s.name) \
                 WHERE lower(s.name) = lower('{name}') ORDER BY seqno DESC LIMIT 1"
            );
            match member.psql(&sql)? {
                found if found == "altered" => {
                    drop(cluster.wait_for_problem(index, "ALTER SYSTEM overrides").await?)
                }
                // A standby needs the primary's limit, which ALTER SYSTEM may have raised while this member was stopped.
                found
                    if index != leader
                        && STANDBY_LIMITS.contains(&name.as_str())
                        && found == cluster.members[leader].psql(&format!("SHOW {name}"))? => {}
                found => ensure!(
                    [&expected, &value].contains(&&found),
                    "{}: {name} is {found}, not {value}",
                    member.name
                ),
            }
        }
        let slots = "SELECT string_agg(slot_name, ' ' ORDER BY slot_name) FROM pg_replication_slots WHERE slot_name !~ 'howdah'";
        superuser_gets(member, slots, &Vec::from_iter(self.slots.clone()).join(" ")).await
    }

    fn configure(&self, cluster: &mut Cluster) -> Result<()> {
        let parameters =
            self.parameters.iter().map(|(name, value)| format!("    {name}: '{value}'\n"));
        let hba = self.hba.iter().map(|line| format!("    - '{line}'\n"));
        let own = "  pg_hba:\n    - host all tester 127.0.0.1/32 scram-sha-256\n".to_owned();
        let text: String = parameters.chain([own]).chain(hba).collect();
        cluster.members.iter_mut().for_each(|member| member.parameters.clone_from(&text));
        cluster.configure()?;
        let names = self.present(cluster).map(|it| it.name.as_str());
        cluster.howdah(&["reload"].into_iter().chain(names).collect::<Vec<_>>()).map(drop)
    }
}

async fn stop(member: &mut Member) -> Result<()> {
    member.signal(member.guard()?, Signal::SIGTERM)?;
    member.ended().await.map(drop)
}

#[tokio::test]
async fn random_settings_prevent_no_switchover_and_no_failover() -> Result<()> {
    let (seed, count) = (number("SEED").unwrap_or(1), number("COUNT").unwrap_or(20));
    eprintln!("SEED={seed}");
    let mut cluster = Cluster::healthy("settings", Options::synchronous("quorum", false)).await?;
    let (mut leader, copies) = (cluster.leader().await?, cluster.copies());
    let catalog = cluster.members[leader].psql(CATALOG)?;
    let catalog = catalog.lines().chain(TEXTS).map(str::to_owned).collect();
    let mut administrator = Administrator {
        rng: SeededRng(seed),
        catalog,
        parameters: Vec::new(),
        hba: Vec::new(),
        common: BTreeMap::new(),
        slots: [].into(),
        absent: None,
    };
    for _ in (0..count).step_by(BATCH) {
        let absent = (leader + 1 + administrator.rng.below(2)) % 3;
        stop(&mut cluster.members[absent]).await?;
        administrator.absent = Some(absent);
        let changes =
            (0..BATCH * 5).filter_map(|_| administrator.change(&mut cluster, leader).ok());
        let changes: Vec<String> = changes.take(BATCH).collect();
        eprintln!("{changes:#?}");
        ensure!(changes.len() == BATCH, "too many changes were refused");
        administrator.configure(&mut cluster)?;
        cluster.start(absent)?;
        cluster.settle().await?;
        cluster.make_leader((leader + 1) % 3).await?;
        cluster.settle().await?;
        all_admit_clients(&cluster).await?;
        cluster.fail_leader().await?;
        leader = cluster.settle().await?;
        all_admit_clients(&cluster).await?;
        ensure!(cluster.copies() == copies, "data was copied");
    }
    // The leader is first, because a standby cannot lower a limit before its primary.
    for index in [0, 1, 2].map(|nth| (leader + nth) % 3) {
        let restart = ["restart", "--yes", &cluster.members[index].name];
        wait_for("a restart", || async { cluster.howdah(&restart) }).await?;
        cluster.settle().await?;
    }
    for index in 0..3 {
        administrator.check_in_force(&cluster, index).await?;
    }
    cluster.check_logs()
}
