//! What a restore of tables refuses, and what it names.

// tier: gate

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use anyhow::{Context as _, Result, ensure};
use howdah_tests::backups::{self, Hold};
use howdah_tests::{Cluster, ask, wait_for};

use super::{nothing_remains, refusal, run_in};
use crate::backups::cluster_with;

async fn shop(cluster: &Cluster, sql: &str) -> Result<String> {
    run_in(cluster, "shop", sql).await
}

fn with<'a>(args: &[&'a str]) -> Vec<&'a str> {
    [&["restore", "--database", "shop"], args].concat()
}

fn is_refused(cluster: &Cluster, args: &[&str], expected: &str) -> Result<()> {
    let text = refusal(cluster, &with(args))?;
    ensure!(text.contains(expected), "{args:?}: {text}");
    Ok(())
}

/// The rest of the line that has this text.
fn after<'a>(output: &'a str, text: &str) -> Result<&'a str> {
    output
        .lines()
        .find_map(|line| Some(line.split_once(text)?.1))
        .with_context(|| format!("no `{text}` in: {output}"))
}

async fn deleted_rows_are_restored_beside_the_table(cluster: &mut Cluster) -> Result<()> {
    shop(cluster, "CREATE TABLE a (id int PRIMARY KEY, note text); INSERT INTO a SELECT n, n FROM generate_series(1, 100) n").await?;
    shop(cluster, "DELETE FROM a WHERE id > 10").await?;
    shop(cluster, "BEGIN; DELETE FROM a; ROLLBACK; INSERT INTO a VALUES (101)").await?;
    shop(cluster, "VACUUM FULL a").await?;
    is_refused(cluster, &["--table", "a"], "exists and has rows")?;
    let listed = cluster.howdah(&with(&["--table", "a", "--dry-run"]))?;
    ensure!(
        listed.matches("A commit deleted").count() == 1 && listed.contains("no DROP or TRUNCATE"),
        "{listed}"
    );
    let at = after(&listed, "90 rows of a. The state before it: --at ")?.trim_matches('\'');
    let restored = cluster.howdah(&with(&["--table", "a", "--at", at, "--into", "a_old"]))?;
    shop(cluster, after(&restored, "To add the rows that are missing: ")?).await?;
    ensure!(shop(cluster, "SELECT count(*), count(note) FROM a").await? == "101|100");
    is_refused(cluster, &["--table", "a", "--at", at, "--into", "a_old"], "public.a_old exists")
}

async fn an_earlier_truncation_is_not_taken_for_a_later_deletion(
    cluster: &mut Cluster,
) -> Result<()> {
    for sql in
        ["CREATE TABLE b AS SELECT 1 id", "TRUNCATE b", "INSERT INTO b VALUES (2)", "DELETE FROM b"]
    {
        shop(cluster, sql).await?;
    }
    is_refused(cluster, &["--table", "b"], "the moment is unclear")
}

async fn a_table_that_was_created_again_gets_its_rows_and_a_violated_key_is_named(
    cluster: &mut Cluster,
) -> Result<()> {
    let table = "CREATE TABLE c (id serial PRIMARY KEY)";
    let rest = "INSERT INTO c VALUES (DEFAULT); CREATE TABLE d (c int REFERENCES c, next int DEFAULT nextval('c_id_seq'), whole c)";
    shop(cluster, &format!("{table}; {rest}")).await?;
    shop(cluster, &format!("DROP TABLE c CASCADE; {table}")).await?;
    shop(cluster, "INSERT INTO d VALUES (7)").await?;
    let output = cluster.howdah(&with(&["--table", "c"]))?;
    ensure!(
        output.contains("violate the foreign key d_c_fkey")
            && output.contains("still missing: column whole"),
        "{output}"
    );
    ensure!(
        shop(cluster, "SELECT convalidated FROM pg_constraint WHERE conname = 'd_c_fkey'").await?
            == "f"
    );
    let next = shop(cluster, "INSERT INTO d VALUES (1) RETURNING next > 1").await?;
    ensure!(next == "t", "the default or the sequence is wrong: {next}");
    Ok(())
}

async fn tables_of_different_commits_need_a_command_each(cluster: &mut Cluster) -> Result<()> {
    let tables = "CREATE SCHEMA s; CREATE TABLE s.e AS SELECT 1 id; CREATE TABLE s.f AS SELECT 2 id; CREATE TABLE g AS SELECT 3 id";
    for sql in [tables, "DROP TABLE s.e", "DROP SCHEMA s CASCADE", "ALTER TABLE g RENAME TO h"] {
        shop(cluster, sql).await?;
    }
    is_refused(
        cluster,
        &["--table", "s.e", "--table", "s.f"],
        "restore with --table s.f, and then with --table s.e",
    )?;
    cluster.howdah(&with(&["--table", "s.f"]))?;
    cluster.howdah(&with(&["--table", "s.e"]))?;
    ensure!(shop(cluster, "SELECT * FROM s.e, s.f").await? == "1|2");
    is_refused(cluster, &["--table", "g"], "has no table g")
}

async fn a_truncation_within_a_rewrite_is_not_skipped(cluster: &mut Cluster) -> Result<()> {
    let last = "TRUNCATE j; ALTER TABLE j ALTER id TYPE bigint";
    for sql in ["CREATE TABLE j AS SELECT 1 id", "TRUNCATE j", "INSERT INTO j VALUES (2)", last] {
        shop(cluster, sql).await?;
    }
    is_refused(cluster, &["--table", "j"], "the moment is unclear")?;
    shop(cluster, "ALTER TABLE j RENAME id TO old; ALTER TABLE j ADD id int").await?;
    let listed = cluster.howdah(&with(&["--table", "j", "--dry-run"]))?;
    let at = after(&listed, "rewrote j. The state before it: --at ")?.trim_matches('\'');
    cluster.howdah(&with(&["--table", "j", "--at", at]))?;
    ensure!(shop(cluster, "SELECT old, id FROM j").await? == "2|");
    Ok(())
}

async fn a_successor_of_a_table_takes_neither_its_protection_nor_its_sequence(
    cluster: &mut Cluster,
) -> Result<()> {
    let table = "CREATE TABLE k (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY)";
    let protection = "ALTER TABLE k ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY; GRANT SELECT ON k TO pg_monitor";
    shop(cluster, &format!("{table}; {protection}; INSERT INTO k VALUES (DEFAULT)")).await?;
    shop(cluster, &format!("DROP TABLE k; {table}")).await?;
    cluster.howdah(&with(&["--table", "k"]))?;
    let flags = "SELECT relrowsecurity, relforcerowsecurity, has_table_privilege('pg_monitor', oid, 'SELECT') FROM pg_class WHERE relname = 'k'";
    ensure!(shop(cluster, flags).await? == "t|t|t");

    shop(cluster, "ALTER TABLE k RENAME TO k_old").await?;
    shop(cluster, &format!("DROP TABLE k_old; {table}")).await?;
    let output = cluster.howdah(&with(&["--table", "k_old"]))?;
    ensure!(output.contains("k_id_seq_restored") && output.contains("k_pkey_restored"), "{output}");
    let ids = "INSERT INTO k VALUES (DEFAULT) RETURNING id";
    ensure!(
        shop(cluster, ids).await? == "1"
            && shop(cluster, &ids.replace(" k ", " k_old ")).await? != "1"
    );
    Ok(())
}

async fn later_changes_give_no_object_another_meaning(cluster: &mut Cluster) -> Result<()> {
    let table = "CREATE TABLE n (id serial PRIMARY KEY)";
    let others = "CREATE TABLE m AS SELECT 'a' name, 'b' secret; CREATE VIEW names AS SELECT m.name FROM m, n";
    shop(cluster, &format!("{table}; {others}; INSERT INTO n VALUES (DEFAULT)")).await?;
    shop(cluster, "DROP TABLE n CASCADE; ALTER TABLE m RENAME name TO old; ALTER TABLE m RENAME secret TO name").await?;
    shop(cluster, &format!("{table}; GRANT SELECT ON n TO PUBLIC; ALTER TABLE m RENAME TO m_old"))
        .await?;
    is_refused(
        cluster,
        &["--table", "n"],
        "need the table public.m, which is called public.m_old now",
    )?;
    shop(cluster, "ALTER TABLE m_old RENAME TO m; ALTER SEQUENCE n_id_seq RENAME TO other").await?;
    let text = refusal(cluster, &with(&["--table", "n"]))?;
    ensure!(
        text.contains("SELECT for PUBLIC") && text.contains("the sequence public.other"),
        "{text}"
    );
    cluster.howdah(&with(&["--table", "n", "--into", "n_old"]))?;
    ensure!(shop(cluster, "SELECT nextval('other') > 1").await? == "t");
    shop(cluster, "DROP TABLE n").await?;
    let lsn = after(&text, "--to-lsn ")?.split(',').next().unwrap_or_default();
    cluster.howdah(&with(&["--table", "n", "--to-lsn", lsn]))?;
    ensure!(shop(cluster, "TABLE names").await? == "a");
    Ok(())
}

async fn a_view_that_fails_does_not_keep_its_database_away(cluster: &mut Cluster) -> Result<()> {
    run_in(cluster, "postgres", "CREATE DATABASE views").await?;
    let views = "CREATE TABLE t AS SELECT 1 id; CREATE MATERIALIZED VIEW good AS TABLE t; CREATE MATERIALIZED VIEW bad AS SELECT 1 / id FROM t";
    run_in(cluster, "views", &format!("{views}; UPDATE t SET id = 0")).await?;
    run_in(cluster, "postgres", "DROP DATABASE views").await?;
    let output = cluster.howdah(&["restore", "--database", "views"])?;
    ensure!(
        output.contains("public.bad has no rows")
            && run_in(cluster, "views", "TABLE good").await? == "0",
        "{output}"
    );
    Ok(())
}

async fn the_record_after_the_target_can_end_in_the_next_segment(
    cluster: &mut Cluster,
) -> Result<()> {
    shop(cluster, "CREATE TABLE o AS SELECT 1 id").await?;
    shop(cluster, "SELECT pg_switch_wal()").await?;
    let large = "SELECT pg_logical_emit_message(false, 'a', 'b'); SELECT pg_current_wal_insert_lsn() - 1; \
        SELECT pg_logical_emit_message(false, 'a', repeat('b', 1 << 20))";
    let lsn = shop(cluster, large).await?;
    for into in ["o_1", "o_2", "o_3"] {
        cluster.howdah(&with(&[
            "--table",
            "o",
            "--to-lsn",
            lsn.lines().nth(1).context("no position")?,
            "--into",
            into,
        ]))?;
    }
    ensure!(shop(cluster, "TABLE o_3").await? == "1");
    Ok(())
}

async fn equal_rows_are_merged(cluster: &mut Cluster) -> Result<()> {
    shop(cluster, "CREATE TABLE l AS SELECT '{}'::json FROM generate_series(1, 3)").await?;
    shop(cluster, "TRUNCATE l; INSERT INTO l VALUES ('{}')").await?;
    let output = cluster.howdah(&with(&["--table", "l", "--into", "l_old"]))?;
    shop(cluster, after(&output, "To add the rows that are missing: ")?).await?;
    ensure!(shop(cluster, "SELECT count(*) FROM l").await? == "3");
    Ok(())
}

async fn failures_leave_nothing_behind(cluster: &mut Cluster) -> Result<()> {
    shop(cluster, "CREATE TABLE i AS SELECT 1 id").await?;
    shop(cluster, "DROP TABLE i").await?;
    is_refused(cluster, &["--table", "i", "--at", "2020-01-01 00:00:00+00"], "no suitable backup")?;
    is_refused(cluster, &["--table", "a b"], "is not the name of a table")?;
    is_refused(cluster, &[], "the database shop exists")?;

    let hold = Hold::new(cluster, "restore")?;
    let mut child =
        cluster.howdah_command(&with(&["--table", "i"])).stdout(Stdio::piped()).spawn()?;
    let mut lines = BufReader::new(child.stdout.take().context("no output")?).lines();
    ensure!(lines.any(|line| line.is_ok_and(|line| line.contains("reads the backup"))));
    child.kill()?;
    child.wait()?;
    nothing_remains(cluster).await?;
    drop(hold);
    wait_for("the audit", || async {
        after(&cluster.howdah(&["audit", "-o", "json"])?, "has interrupted the restore").map(drop)
    })
    .await?;

    let _silence = backups::silence_first_store(cluster)?;
    is_refused(cluster, &["--table", "i"], "the store has not received the last commits")?;
    ensure!(shop(cluster, "SELECT to_regclass('i')").await?.is_empty());
    nothing_remains(cluster).await
}

#[tokio::test]
async fn a_restore_of_tables_overwrites_nothing() -> Result<()> {
    let mut cluster = cluster_with("objects-mistakes", 1, &[]).await?;
    run_in(&cluster, "postgres", "CREATE DATABASE shop").await?;
    cluster.howdah(&["backup", "run"])?;
    ask!(
        cluster,
        the_record_after_the_target_can_end_in_the_next_segment,
        deleted_rows_are_restored_beside_the_table,
        an_earlier_truncation_is_not_taken_for_a_later_deletion,
        a_table_that_was_created_again_gets_its_rows_and_a_violated_key_is_named,
        tables_of_different_commits_need_a_command_each,
        a_truncation_within_a_rewrite_is_not_skipped,
        a_successor_of_a_table_takes_neither_its_protection_nor_its_sequence,
        later_changes_give_no_object_another_meaning,
        a_view_that_fails_does_not_keep_its_database_away,
        equal_rows_are_merged,
        failures_leave_nothing_behind
    );
    cluster.check_logs()
}
