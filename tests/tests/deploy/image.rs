//! The image in a single container.

// prepares: image

use anyhow::Result;

use super::docker::Docker;

const RUN: &str = "docker run --network none --name $P-db";
const SECRET: &str = "-e HOWDAH_RAFT_PASSWORD=only-for-tests-and-long-enough";
const PASSWORD: &str = "-e POSTGRES_PASSWORD=for-tests";
const VOLUME: &str = "-v $P-data:/var/lib/postgresql";

/// Runs a script in a container that has the volume at /var/lib/postgresql.
fn in_volume(script: &str) -> String {
    format!("{RUN} --rm {VOLUME} -w /var/lib/postgresql $HOWDAH_IMAGE sh -ec '{script}'")
}

#[test]
fn a_mistake_ends_the_container_and_changes_nothing() -> Result<()> {
    let Some(docker) = Docker::new("image-mistakes")? else { return Ok(()) };
    docker.run(&in_volume("chmod 0755 .; touch file"))?;
    let both = format!("{SECRET} {PASSWORD}");
    for (options, code, message) in [
        (format!("{VOLUME} {SECRET}"), 64, "POSTGRES_PASSWORD: is not set; set it"),
        (
            format!("{VOLUME} {PASSWORD} -h a -e HOWDAH_RAFT_MEMBERS=a,b,c"),
            64,
            "HOWDAH_RAFT_PASSWORD: is not set; set it",
        ),
        (format!("{VOLUME}:ro {both}"), 78, "is read-only; mount"),
        (format!("{VOLUME} {both} --user 54321"), 78, "run `chown -R 54321`"),
        (format!("{VOLUME}/data {both}"), 78, "mount a volume at /var/lib/postgresql,"),
        (
            format!("{VOLUME} {both} --tmpfs /raft -e HOWDAH_RAFT_DATA_DIR=/raft"),
            78,
            "the replicated log would be lost",
        ),
        (
            format!("{VOLUME} {both} -v $P-backups:/b -e HOWDAH_BACKUP_DESTINATION_PATH=/b"),
            78,
            "cannot write to /b",
        ),
    ] {
        let run = format!("timeout 60 {RUN} --rm {options} $HOWDAH_IMAGE 2>&1");
        docker.expect(&format!("code=0; {run} || code=$?; [ $code = {code} ]"), message)?;
    }
    for (arguments, message) in [
        ("postgres -c config_file=/etc/my.conf", "config_file is not supported"),
        ("-p 6000", "HOWDAH_POSTGRESQL_LISTEN"),
        ("postgres -d 2", "-d is not supported"),
        ("-c work_mem", "NAME=VALUE"),
        ("-c wrok_mem=1MB", "wrok_mem"),
    ] {
        let run = format!("timeout 60 {RUN} --rm {VOLUME} {both} $HOWDAH_IMAGE {arguments} 2>&1");
        docker.expect(&format!("code=0; {run} || code=$?; [ $code = 64 ]"), message)?;
    }
    assert_eq!(docker.run(&in_volume("ls -A"))?, "file");
    docker.passed()
}

#[tokio::test]
async fn scripts_fill_the_data_once_in_a_restricted_container() -> Result<()> {
    let Some(docker) = Docker::new("image-scripts")? else { return Ok(()) };
    docker.run(
        r#"umask 022; mkdir init; echo for-tests >password
        echo 'CREATE ROLE replicator; CREATE TABLE t AS SELECT 1 AS n' >init/1.sql
        echo 'INSERT INTO t VALUES (20)' | gzip >init/2.sql.gz
        echo 'docker_process_sql -c "INSERT INTO t VALUES (300)"; echo host all late all reject >>$PGDATA/pg_hba.conf' >init/3.sh
        echo mistake >init/4.sql"#,
    )?;
    docker.run(&format!(
        "{RUN} -d {VOLUME} {SECRET} --user 54321 --read-only --tmpfs /run/postgresql --cap-drop ALL --ulimit memlock=65536 \
         -v $PWD/init:/docker-entrypoint-initdb.d -v $PWD/password:/password -e POSTGRES_PASSWORD_FILE=/password \
         -e POSTGRES_USER=app -e 'POSTGRES_INITDB_ARGS=-E LATIN1 --locale C' $HOWDAH_IMAGE"
    ))?;
    docker.eventually("docker logs $P-db 2>&1", "4.sql failed").await?;
    docker.run("rm init/4.sql")?;
    docker.healthy(1).await?;
    // As Kubernetes does with `fsGroup`.
    docker.run(
        "docker exec $P-db sh -c 'chmod -R g+rw /var/lib/postgresql/*'; docker restart -t 60 $P-db",
    )?;
    docker.run("docker exec $P-db howdah ready --wait 120")?;
    let sql = "SELECT sum(n), getdatabaseencoding(), (SELECT count(*) FROM pg_hba_file_rules WHERE 'late' = ANY (user_name)) FROM t";
    docker.expect(
        &format!("docker exec $P-db psql postgresql://app:for-tests@127.0.0.1 -Atc \"{sql}\""),
        "321|LATIN1|1",
    )?;
    let log = docker.run("docker logs $P-db 2>&1")?;
    assert!(!log.contains("cannot lock") && !log.contains("for-tests"), "{log}");
    docker.passed()
}

#[tokio::test]
async fn a_volume_of_the_official_image_is_adopted() -> Result<()> {
    let Some(docker) = Docker::new("image-adoption")? else { return Ok(()) };
    docker.run(&in_volume(
        "initdb --no-sync -D $PWD; echo CREATE TABLE t AS SELECT 4711 | postgres --single -D $PWD",
    ))?;
    let elsewhere = "-e HOWDAH_POSTGRESQL_ADOPT_FROM=/elsewhere";
    docker.expect(
        &format!(
            "! timeout 60 {RUN} --rm {VOLUME} {SECRET} {PASSWORD} {elsewhere} $HOWDAH_IMAGE 2>&1"
        ),
        "above postgresql.data_dir",
    )?;
    // The second container has another host name.
    for _ in 0..2 {
        docker.run(&format!(
            "{RUN} -d {VOLUME} $HOWDAH_IMAGE; docker exec $P-db howdah ready --wait 120"
        ))?;
        docker.expect("docker exec $P-db psql -Atc 'TABLE t'", "4711")?;
        docker.run("docker stop -t 60 $P-db; docker rm $P-db")?;
    }
    docker.passed()
}

#[test]
fn a_command_line_for_the_official_image_works() -> Result<()> {
    let Some(docker) = Docker::new("image-conventions")? else { return Ok(()) };
    docker.run(
        r#"umask 022; mkdir init bound; (umask 077; echo for-tests >password)
        echo 'first=a; "${psql[@]}" -c "CREATE TABLE t AS SELECT 1 AS n"' >init/a.sh
        echo '"${psql[@]}" -c "ALTER TABLE t RENAME n TO $first"' >init/B.sh
        printf '#!/bin/bash\n. /usr/local/bin/docker-entrypoint.sh\ndocker_process_sql -c "UPDATE t SET a = 2"' >init/c.sh
        chmod +x init/c.sh; echo "temp_buffers = 9MB" >sample"#,
    )?;
    docker.run(&format!(
        "{RUN} -d --user root -v $PWD/bound:/var/lib/postgresql -v $PWD/init:/docker-entrypoint-initdb.d:ro \
         -v $PWD/password:/run/secrets/password:ro -e POSTGRES_PASSWORD_FILE=/run/secrets/password \
         -v $PWD/sample:/usr/share/postgresql/postgresql.conf.sample:ro $HOWDAH_IMAGE \
         postgres -c 'listen_addresses=*' -N 150 --work-mem=7MB -cwal_level=logical \
         -c shared_preload_libraries=pg_stat_statements -c pg_stat_statements.track=all
         docker exec $P-db howdah ready --wait 120"
    ))?;
    let names =
        "max_connections work_mem wal_level pg_stat_statements.track temp_buffers".split(' ');
    let sql: String = names.map(|name| format!(", current_setting('{name}')")).collect();
    docker.expect(
        &format!("docker exec $P-db psql postgresql://postgres:for-tests@127.0.0.1 -Atc \"SELECT a{sql} FROM t\""),
        "2|150|7MB|logical|all|9MB",
    )?;
    docker.expect("stat -c %u bound/data bound/raft", "999\n999")?;
    docker.expect("docker exec -u postgres $P-db pg_ctl status", "server is running")?;
    docker.run("docker exec $P-db pg_isready; docker stop -t 60 $P-db")?;
    docker.passed()
}
