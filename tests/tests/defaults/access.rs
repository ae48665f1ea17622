//! The rules of access stay as their owner has written them.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use anyhow::{Result, ensure};
use howdah_tests::cluster::{PASSWORD, printed};
use howdah_tests::{Cluster, Member, Options, wait_for};

use crate::ordinary::superuser_gets;

fn edit_file(member: &Member, from: &str, to: &str) -> Result<()> {
    let file = member.dir.join("howdah.yml");
    let text = fs::read_to_string(&file)?;
    ensure!(text.contains(from), "{text}");
    Ok(fs::write(file, text.replace(from, to))?)
}

/// The first answer that a client at this address gets through the member's proxy.
fn first_answer(member: &Member, client: &str) -> Result<String> {
    let mut stream = TcpStream::connect((member.host.as_str(), member.write_port))?;
    let header = format!("PROXY TCP4 {client} 10.0.0.1 40000 5000\r\n");
    stream.write_all(&[header.as_bytes(), b"\0\0\0\x15\0\x03\0\0user\0tester\0\0"].concat())?;
    let mut answer = [0; 512];
    let length = stream.read(&mut answer)?;
    Ok(String::from_utf8_lossy(&answer[..length]).into_owned())
}

async fn until_answer(member: &Member, client: &str, part: &str) -> Result<()> {
    wait_for(&format!("{client} gets `{part}` from {}", member.name), || async {
        let answer = first_answer(member, client)?;
        ensure!(answer.contains(part), "{answer:?}");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn each_proxy_judges_a_client_by_the_lines_of_its_server() -> Result<()> {
    const ADMITTED: &str = "SCRAM-SHA-256";
    const REJECTED: &str = "not in proxy.allowlist";
    let mut cluster = Cluster::new("judged", Options::default())?;
    for member in &cluster.members {
        edit_file(member, "allowlist: [127.0.0.1/32]", "accept_proxy_protocol: true")?;
    }
    cluster.start_all().await?;
    let index = cluster.settle().await?;
    let [leader, other] = [0, 1].map(|nth| &cluster.members[(index + nth) % 3]);
    let lines =
        "host all tester 127.0.0.1/32 scram-sha-256, host all tester 10.1.0.0/16 scram-sha-256";
    until_answer(other, "10.1.0.1", REJECTED).await?;
    cluster.set(&format!("postgresql.pg_hba=[{lines}]"))?;
    until_answer(other, "10.1.0.1", ADMITTED).await?;
    until_answer(other, "10.2.0.1", REJECTED).await?;

    let own =
        format!("postgresql:\n  pg_hba: [host all all 10.1.0.1/32 reject, {lines}]\n  listen");
    edit_file(leader, "postgresql:\n  listen", &own)?;
    cluster.howdah(&["reload", &leader.name])?;
    for member in [leader, other] {
        until_answer(member, "10.1.0.1", REJECTED).await?;
        until_answer(member, "10.1.0.2", ADMITTED).await?;
    }
    edit_file(other, "accept_proxy_protocol", "allowlist: [0.0.0.0/0], accept_proxy_protocol")?;
    cluster.howdah(&["reload", &other.name])?;
    until_answer(other, "10.2.0.1", ADMITTED).await?;
    cluster.check_logs()
}

// tier: deploy
#[tokio::test]
async fn the_lines_of_existing_data_become_the_first_settings() -> Result<()> {
    const RULES: &str = "SELECT string_agg(user_name[1] || ' ' || auth_method, ', ' ORDER BY line_number) \
                         FROM pg_hba_file_rules WHERE type = 'host'";
    let mut cluster = Cluster::new("adopted-lines", Options::default())?;
    let data = cluster.members[0].data.clone();
    printed(
        cluster
            .test_env
            .postgres_command("initdb")
            .args(["-k", "-N", "-U", "postgres", "-D"])
            .arg(&data),
    )?;
    cluster.test_env.write_private(&data.join("banned"), "intern\n")?;
    let lines = "host all @banned all reject\nhost all tester 127.0.0.1/32 md5\n";
    fs::write(data.join("pg_hba.conf"), lines)?;
    cluster.start_all().await?;
    let leader = &cluster.members[cluster.settle().await?];
    let shown = |part: &'static str| {
        let cluster = &cluster;
        wait_for("the settings show the lines", move || async move {
            let settings = cluster.howdah(&["show-config"])?;
            ensure!(settings.contains(part) && !settings.contains("scram"), "{settings}");
            Ok(())
        })
    };
    shown("host all intern all reject").await?;
    for member in &cluster.members {
        superuser_gets(member, RULES, "intern reject, tester md5").await?;
    }
    // The file stays in force until an operator changes the setting.
    fs::write(leader.data.join("pg_hba.conf"), lines.replace("@banned", "guest"))?;
    cluster.howdah(&["reload"])?;
    shown("host all guest all reject").await?;
    cluster.set("postgresql.pg_hba=[host all tester 127.0.0.1/32 password]")?;
    for member in &cluster.members {
        superuser_gets(member, RULES, "tester password").await?;
    }
    cluster.howdah(&["config", "rollback", "1", "--yes"])?;
    superuser_gets(leader, RULES, "intern reject, tester md5").await?;
    cluster.check_logs()
}

/// PgBouncer relies on this report.
// tier: deploy
#[tokio::test]
async fn the_server_reports_its_search_path() -> Result<()> {
    let cluster = Cluster::healthy("search-path", Options::default()).await?;
    let leader = &cluster.members[cluster.leader().await?];
    let text = format!(
        "host={} port={} user=tester password={PASSWORD} dbname=postgres options=-csearch_path=staging",
        leader.host, leader.pg_port
    );
    let (_client, connection) = tokio_postgres::connect(&text, tokio_postgres::NoTls).await?;
    ensure!(connection.parameter("search_path") == Some("staging"));
    cluster.check_logs()
}
