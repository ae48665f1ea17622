//! Random but valid settings from the server's own catalog. `make long RUN=settings` tries more of them.

use anyhow::{Result, ensure};
use howdah_tests::seeded_rng::{SeededRng, number};
use howdah_tests::{Cluster, Options};

use super::{LIMIT, all_admit_clients, switch_over};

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

struct Administrator {
    rng: SeededRng,
    catalog: Vec<String>,
    /// Lines for Howdah's configuration.
    parameters: Vec<(String, String)>,
    hba: Vec<String>,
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
        let place = self
            .pick(&["SYSTEM", "SYSTEM", "file", "file", "pg_hba", "session", "session", "session"]);
        let place = match place {
            "session" if fields[1] == "t" => self.pick(&of_sessions),
            "session" => "SYSTEM",
            other => other,
        };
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
            "SYSTEM" => cluster
                .members
                .iter()
                .try_for_each(|member| member.psql(&sql).map(drop))
                .map(|()| sql),
            _ => cluster.members[leader].psql(&sql).map(|_| sql),
        }
    }

    fn configure(&self, cluster: &mut Cluster) -> Result<()> {
        let parameters =
            self.parameters.iter().map(|(name, value)| format!("    {name}: '{value}'\n"));
        let hba = self.hba.iter().map(|line| format!("    - '{line}'\n"));
        let own = "  pg_hba:\n    - host all tester 127.0.0.1/32 scram-sha-256\n".to_owned();
        let text: String = parameters.chain([own]).chain(hba).collect();
        cluster.members.iter_mut().for_each(|member| member.parameters.clone_from(&text));
        cluster.configure()?;
        cluster.howdah(&["reload"]).map(drop)
    }
}

#[tokio::test]
async fn random_settings_prevent_no_switchover_and_no_failover() -> Result<()> {
    let (seed, count) = (number("SEED").unwrap_or(1), number("COUNT").unwrap_or(20));
    eprintln!("SEED={seed}");
    let mut cluster = Cluster::healthy("settings", Options::synchronous("quorum", false)).await?;
    let (mut leader, copies) = (cluster.leader().await?, cluster.copies());
    let catalog = cluster.members[leader].psql(CATALOG)?;
    let catalog = catalog.lines().chain(TEXTS).map(str::to_owned).collect();
    let mut administrator =
        Administrator { rng: SeededRng(seed), catalog, parameters: Vec::new(), hba: Vec::new() };
    for _ in (0..count).step_by(BATCH) {
        let changes =
            (0..BATCH * 5).filter_map(|_| administrator.change(&mut cluster, leader).ok());
        let changes: Vec<String> = changes.take(BATCH).collect();
        eprintln!("{changes:#?}");
        ensure!(changes.len() == BATCH, "too many changes were refused");
        administrator.configure(&mut cluster)?;
        switch_over(&cluster, (leader + 1) % 3).await?;
        cluster.settle(LIMIT).await?;
        all_admit_clients(&cluster).await?;
        cluster.fail_leader(LIMIT).await?;
        leader = cluster.settle(LIMIT).await?;
        all_admit_clients(&cluster).await?;
        ensure!(cluster.copies() == copies, "data was copied");
    }
    cluster.check_logs()
}
