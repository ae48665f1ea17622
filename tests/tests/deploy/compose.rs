//! Each file in deploy/compose: the commands of its users, a stop of the leader's container, and `down` and `up`.

// prepares: image

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use howdah_tests::clients::proxy_clients::{check_rows, longest_gaps, session};
use howdah_tests::{ProxyClients, check_speed};
use tokio_postgres::Config;

use super::docker::Docker;

/// Changes only what must be unique on the host. Names of stopped containers are not looked up outside.
const ISOLATE: &str = r#"sed -i -e "s/127.0.0.1:/$HOST:/; s/172.20.0.0.16/10.79.0.0\/24/; /container_name:/d" \
    -e "s/^    hostname: \(.*\)/&\n    container_name: $P-\1/; s/^  restart:/  dns: 127.0.0.1\n&/" compose.yaml"#;
/// A stop may interrupt writes for this much longer than a switchover.
const MARGIN: Duration = Duration::from_secs(1);

const SUPERUSER: &str = "user=postgres";

struct Deployment {
    docker: Docker,
    /// For the published port 5000.
    client: Config,
}

impl Deployment {
    async fn up(dir: &str, login: &str) -> Result<Option<Self>> {
        let Some(docker) = Docker::new("compose")? else { return Ok(None) };
        Self::start(docker, dir, login).await.map(Some)
    }

    async fn start(docker: Docker, dir: &str, login: &str) -> Result<Self> {
        docker.run(&format!(
            "cp -r \"$CHECKOUT/deploy/compose/{dir}/.\" . && chmod -R a+rX . && {ISOLATE}"
        ))?;
        docker.run("compose up -d")?;
        docker.healthy(4).await?;
        let password = docker.run("compose exec -T proxy cat /howdah-secrets/postgres")?;
        let client: Config =
            format!("host={} port=5000 {login} password={password}", docker.variables["HOST"])
                .parse()?;
        session(&client).await?.batch_execute("CREATE TABLE t (id bigint)").await?;
        Ok(Self { docker, client })
    }

    fn leader(&self, asked: &str) -> Result<String> {
        self.docker.run(&format!("docker exec $P-{asked} howdah list -o json | jq -re .leader"))
    }

    fn clients(&self) -> ProxyClients {
        ProxyClients::with_configs([self.client.clone()], Duration::from_millis(30))
    }

    /// Runs the command, and returns the longest time without a write.
    async fn interruption(&self, clients: &ProxyClients, line: &str) -> Result<Duration> {
        clients.wait_for_writes(5).await?;
        let began = Instant::now();
        self.docker.run(line)?;
        clients.wait_for_writes(5).await?;
        longest_gaps(&clients.attempts(), &[began]).pop().context("no write")
    }

    async fn until_all_stream(&self, asked: &str) -> Result<()> {
        let line = format!(
            "docker exec $P-{asked} howdah list -o json | jq '[.members[] | select(.state == \"streaming\")] | length'"
        );
        self.docker.eventually(&line, "2").await?;
        self.docker.healthy(4).await
    }

    async fn failover_test(&self, member: &str) -> Result<()> {
        let clients = self.clients();

        let switchover = self
            .interruption(&clients, &format!("docker exec $P-{member} howdah switchover --yes"))
            .await?;
        self.until_all_stream(member).await?;
        let leader = self.leader(member)?;
        let stop = self.interruption(&clients, &format!("docker stop $P-{leader}")).await?;
        check_speed("without writes during `docker stop`", stop, switchover + MARGIN)?;
        self.docker
            .run(&format!("[ $(docker wait $P-{leader}) = 0 ]; docker start $P-{leader}"))?;
        self.until_all_stream(member).await?;
        self.docker.expect(&format!("docker exec $P-{member} howdah history -o json | jq -r '.[-1] | .kind + \" \" + .from'"), &format!("switchover {leader}"))?;

        let attempts = clients.finish().await;
        self.docker.run("compose down; compose up -d")?;
        self.docker.healthy(4).await?;
        check_rows(&self.client, &attempts).await
    }

    async fn member_without_an_extension(&self) -> Result<()> {
        let (docker, standby) =
            (&self.docker, if self.leader("n1")? == "n3" { "n2" } else { "n3" });
        let library = "/usr/lib/postgresql/17/lib/pg_trgm.so";
        docker.run(&format!("docker exec -u 0 $P-{standby} mv {library} /tmp"))?;
        session(&self.client).await?.batch_execute("CREATE EXTENSION pg_trgm").await?;
        docker
            .eventually(
                "compose exec -T proxy howdah doctor || true",
                "not installed on this machine: pg_trgm",
            )
            .await?;
        let switchover =
            format!("compose exec -T proxy howdah switchover --candidate {standby} --dry-run 2>&1");
        docker.eventually(&format!("! {switchover}"), "lacks an extension").await?;
        docker.run(&format!("docker exec -u 0 $P-{standby} mv /tmp/pg_trgm.so {library}"))?;
        docker.eventually(&switchover, standby).await
    }

    async fn has_backup(&self, member: &str) -> Result<()> {
        self.docker
            .eventually(
                &format!(
                    "docker exec $P-{member} howdah backup list -o json | jq '.backups[].type'"
                ),
                "full",
            )
            .await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_short_file_survives_a_killed_leader_and_a_failure_of_dns() -> Result<()> {
    let Some(it) = Deployment::up(".", SUPERUSER).await? else {
        return Ok(());
    };
    let docker = &it.docker;
    for service in ["n2", "proxy"] {
        docker.expect(
            &format!(
                "compose exec -T {service} howdah psql -- -wAtc 'SELECT pg_is_in_recovery()::text'"
            ),
            "false",
        )?;
    }
    docker.expect("curl -fsL http://$HOST:7000/", "Accepting writes")?;
    docker.run(
        "(umask 077; compose exec -T n1 cat /howdah-secrets/raft >secret); howdah pki ca --scope main --password-file secret >ca.crt
         password=$(compose exec -T n1 cat /howdah-secrets/postgres)
         psql \"postgresql://postgres:$password@localhost:5000?hostaddr=$HOST&sslmode=verify-full&sslrootcert=ca.crt\" -c ''",
    )?;
    it.has_backup("n1").await?;
    it.member_without_an_extension().await?;
    docker.eventually("docker exec $P-n1 howdah list | grep -c 'Quorum Standby'", "2").await?;
    docker.run("docker exec -u 0 $(compose ps -q proxy) sh -c 'echo nameserver 127.0.0.1 >/etc/resolv.conf; ! getent hosts n2'")?;
    let clients = it.clients();
    let outage = it.interruption(&clients, &format!("docker kill $P-{}", it.leader("n1")?)).await?;
    println!("without writes: docker kill {:.2} s", outage.as_secs_f64());
    check_rows(&it.client, &clients.finish().await).await?;
    docker.passed()
}

#[tokio::test(flavor = "multi_thread")]
async fn further_files_add_a_second_store_and_pgbouncer() -> Result<()> {
    let Some(docker) = Docker::new("compose")? else { return Ok(()) };
    docker.run(&format!(
        r#"cp -r "$CHECKOUT/deploy/compose/." . && {ISOLATE}
        sed -i 's/^    restart:/    dns: 127.0.0.1\n&/' pgbouncer.yaml
        echo 'volumes: {{ far: {{}} }}' >>second-store.yaml; echo '"postgres" "secret"' >userlist.txt; chmod -R a+rX .
        printf '%s\n' COMPOSE_FILE=compose.yaml:second-store.yaml:pgbouncer.yaml HOWDAH_SECOND_STORE=far POSTGRES_PASSWORD=secret >.env
        compose up -d"#
    ))?;
    docker.healthy(5).await?;
    docker
        .eventually(
            "docker exec $P-n1 howdah backup list -o json | jq '.second.backups[].type'",
            "full",
        )
        .await?;
    docker.run(
        "echo 'SELECT txid_current()' |
            compose exec -T pgbouncer pgbench -n -f - -c 4 -R 50 -T 15 postgresql://postgres:secret@127.0.0.1:6432/postgres &
        timeout 60 docker exec $P-n1 sh -c 'until howdah switchover --yes; do sleep 0.5; done'; wait $!",
    )?;
    docker.expect("compose logs proxy", "paused PgBouncer")?;
    docker.passed()
}

#[tokio::test(flavor = "multi_thread")]
async fn patroni_with_two_ports() -> Result<()> {
    let login = "user=postgres dbname=eda_backend";
    let Some(it) = Deployment::up("patroni-two-ports", login).await? else { return Ok(()) };
    session(&it.client).await?.batch_execute("ALTER ROLE admin PASSWORD 'admin'").await?;
    for (line, part) in [
        ("curl -fs http://$HOST:8008/cluster | jq '.members[].name'", "patroni-replica2"),
        (
            "curl -fs http://$HOST:{8008/master,8009/replica,8010/health,8010/ready}",
            "\"ready\":true",
        ),
        (
            "docker exec $P-patroni-master psql -U postgres -c 'SELECT state FROM pg_stat_replication'",
            "streaming",
        ),
        (
            "psql postgresql://admin:admin@$HOST:5001/eda_backend -c 'SELECT pg_is_in_recovery()::text'",
            "true",
        ),
        (
            "docker exec $P-patroni-replica1 pg_basebackup -U postgres -D /backup/base -Ft -z -P -c fast 2>&1",
            "100%",
        ),
        ("curl -fsL http://$HOST:7000/stats", "Accepting writes"),
        ("docker logs $P-patroni-master 2>&1", "database system is ready to accept connections"),
    ] {
        it.docker.expect(line, part)?;
    }
    it.has_backup("patroni-master").await?;
    it.failover_test("patroni-master").await?;
    it.docker.passed()
}

#[tokio::test(flavor = "multi_thread")]
async fn patroni_with_one_port() -> Result<()> {
    let login = "user=admin dbname=postgres";
    let Some(it) = Deployment::up("patroni-one-port", login).await? else { return Ok(()) };
    let psql = |member, sql| {
        format!("docker exec $P-patroni-{member} psql -U admin -d postgres -c '{sql}'")
    };
    it.docker
        .run(&psql("master", "CREATE TABLE test_table AS SELECT datcollate FROM pg_database"))?;
    for member in ["replica-1", "replica-2"] {
        it.docker.eventually(&psql(member, "SELECT * FROM test_table"), "en_US.UTF-8").await?;
    }
    it.failover_test("patroni-master").await?;
    it.docker.passed()
}

#[tokio::test(flavor = "multi_thread")]
async fn primary_with_a_standby_and_a_read_only_server() -> Result<()> {
    let login = "user=admin dbname=proyecto_db";
    let Some(it) = Deployment::up("primary-standby", login).await? else { return Ok(()) };
    let sql = "SELECT count(*), pg_is_in_recovery(), current_setting('wal_keep_size') FROM proyecto.usuarios";
    for (port, row) in [(5432, "5|f|512MB"), (5433, "5|t|512MB"), (5434, "5|t|512MB")] {
        let psql = format!("psql -w -h $HOST -p {port} '{login}' -Atc \"{sql}\"");
        it.docker.expect(&format!("{psql} 2>&1 || true"), "no password supplied")?;
        let password = "PGPASSWORD=$(compose exec -T proxy cat /howdah-secrets/postgres)";
        it.docker.expect(&format!("{password} {psql}"), row)?;
    }
    it.has_backup("postgresql-primary").await?;
    it.failover_test("postgresql-primary").await?;
    ensure!(
        it.leader("postgresql-primary")? != "postgresql-readonly",
        "the read-only server leads"
    );
    it.docker.passed()
}

/// Follows docs/major-upgrade.md, under pgbench and with an extension.
// prepares: upgrade
#[tokio::test(flavor = "multi_thread")]
async fn major_upgrade() -> Result<()> {
    let Some(mut docker) = Docker::new("compose-major")? else { return Ok(()) };
    docker.system("upgrade \"$PROGRAM\"")?;
    docker.use_image("howdah-test:15");
    let mut it = Deployment::start(docker, ".", SUPERUSER).await?;
    let words = "CREATE EXTENSION pg_trgm; CREATE TABLE words AS SELECT md5(g::text) FROM generate_series(1, 9999) g;
        CREATE INDEX ON words USING gin (md5 gin_trgm_ops)";
    session(&it.client).await?.batch_execute(words).await?;
    it.docker.use_image("howdah-test:15-17");
    for name in ["n3", "n2", "n1", "proxy"] {
        // The first version of Compose lacks --wait.
        it.docker.run(&format!("compose up -d --no-deps {name}"))?;
        it.docker.healthy(4).await?;
    }
    let pgbench = "compose exec -T proxy sh -c 'PGPASSWORD=$(cat /howdah-secrets/postgres) pgbench -h localhost -p 5000 -U postgres \"$@\"' -";
    it.docker.run(&format!("{pgbench} -iq 2>&1"))?;
    it.docker
        .eventually(
            "compose exec -T proxy howdah upgrade --to 17 --max-pause 2min --dry-run",
            "keeps the old data",
        )
        .await?;

    let clients = it.clients();
    let line = format!(
        "(while [ ! -e upgraded ]; do {pgbench} -nC -T 5 -R 20 >>pgbench.log 2>&1 || :; done) &
        compose exec -T proxy howdah upgrade --to 17 --max-pause 2min --yes >upgrade.log || cat upgrade.log; touch upgraded; wait"
    );
    let pause = it.interruption(&clients, &line).await?;
    println!("{}\n{pause:.1?} without writes", it.docker.run("cat upgrade.log")?);
    it.until_all_stream("n1").await?;
    let attempts = clients.finish().await;
    check_rows(&it.client, &attempts).await?;
    let refused = howdah_tests::clients::proxy_clients::unjustified_errors(&attempts, pause);
    ensure!(refused.is_empty(), "connections were refused: {refused:?}");
    let sql = "SELECT current_setting('server_version_num')::int / 10000 = 17
        AND (SELECT count(*) = 1 FROM words WHERE md5 LIKE '%c4ca4238a0b%')
        AND (SELECT sum(abalance) FROM pgbench_accounts) = (SELECT sum(delta) FROM pgbench_history)";
    ensure!(
        session(&it.client).await?.query_one(sql, &[]).await?.get::<_, bool>(0),
        "the data differs"
    );
    it.has_backup("n1").await?;
    it.docker.run("compose exec -T proxy howdah upgrade --finish --yes")?;
    it.docker.passed()
}
