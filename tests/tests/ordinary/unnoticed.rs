//! What would go unnoticed: changes without an effect, members that differ, a damaged page, and a certificate that expires.

// needs: pgbackrest

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::process::Command;

use anyhow::{Result, ensure};
use howdah_pki::certificate_info::{in_file, wall_clock};
use howdah_tests::cluster::printed;
use howdah_tests::process::KillOnDrop;
use howdah_tests::{Cluster, Options, ask, wait_for};

use super::{refusal, superuser_gets};

#[tokio::test]
async fn each_is_reported_or_repaired() -> Result<()> {
    let mut cluster = Cluster::new("unnoticed", Options { members: 2, ..Options::default() })?;
    // The standby must stream nevertheless.
    cluster.options.env.insert("PGPASSWORD".to_owned(), "for-psql".to_owned());
    let key = fs::read_to_string(cluster.test_env.dir.join("pki/ca.key"))?;
    cluster.test_env.write_private(&cluster.members[1].dir.join("tls/ca.key"), &key)?;
    cluster.configure()?;
    cluster.start_all().await?;
    ask!(
        cluster,
        a_new_agent_applies_its_file,
        changes_without_effect_are_named,
        a_proxy_is_renewed_until_it_is_revoked,
        a_damaged_page_is_reported_until_the_repair
    );
    cluster.check_own_logs()
}

fn doctor(cluster: &Cluster) -> Result<String> {
    Ok(String::from_utf8(cluster.howdah_command(&["doctor"]).output()?.stdout)?)
}

/// The cluster-wide settings have never been changed.
async fn a_new_agent_applies_its_file(cluster: &mut Cluster) -> Result<()> {
    cluster
        .members
        .iter_mut()
        .for_each(|member| member.parameters = "    work_mem: 5MB\n".to_owned());
    cluster.configure()?;
    cluster.howdah(&["restart", "--agents", "--yes"])?;
    for member in &mut cluster.members {
        superuser_gets(member, "SHOW work_mem", "5MB").await?;
        member.parameters.clear();
    }
    Ok(())
}

async fn changes_without_effect_are_named(cluster: &mut Cluster) -> Result<()> {
    let secret = cluster.test_env.dir.join("password");
    cluster.test_env.write_private(&secret, "another")?;
    let own = format!(
        "  pg_hba: [host all tester 127.0.0.0/8 scram-sha-256]\n  authentication: {{ superuser: {{ password_file: {} }} }}\n",
        secret.display()
    );
    fs::write(cluster.members[0].data.join("pg_hba.conf"), "host all tester all reject\n")?;
    for (index, differs) in [(0, true), (1, false)] {
        cluster.members[index].parameters.clone_from(&own);
        cluster.configure()?;
        let text = cluster.howdah(&["reload"])?;
        ensure!(
            text.contains("ALTER ROLE") && text.contains("pg_hba.conf in the data directory"),
            "{text}"
        );
        let text = doctor(cluster)?;
        ensure!(text.contains("postgresql.pg_hba") == differs, "{text}");
    }
    let file = cluster.test_env.dir.join("cluster.yml");
    let ttl = cluster.options.ttl;
    fs::write(
        &file,
        format!(
            "settings: {{ ttl: {ttl}, postgresql: {{ pg_hba: [host all tester all reject] }} }}"
        ),
    )?;
    cluster.howdah(&["apply", "--dry-run", &file.to_string_lossy()])?;
    let text = refusal(cluster, &["apply", "--yes", &file.to_string_lossy()])?;
    ensure!(text.contains("no member uses the pg_hba"), "{text}");
    // Neither the cluster's own export nor another change fails because of these lines.
    let export = cluster.howdah(&["apply", "--export"])?;
    for text in [export.clone(), export.replace("\nroles:\n", "\nroles:\n  reports: {}\n")] {
        fs::write(&file, text)?;
        for option in ["--dry-run", "--yes"] {
            let output = cluster.howdah(&["apply", option, &file.to_string_lossy()])?;
            ensure!(output.contains("uses the value in its own configuration"), "{output}");
        }
    }
    let sql = "SELECT to_regrole('reports')";
    ensure!(cluster.members[cluster.leader().await?].psql(sql)? == "reports", "{export}");
    Ok(())
}

async fn a_proxy_is_renewed_until_it_is_revoked(cluster: &mut Cluster) -> Result<()> {
    let (env, keys) = (&cluster.test_env, cluster.test_env.dir.join("pki/app"));
    let mut issue = Command::new("faketime");
    printed(
        issue
            .args(["-f", "-70d"])
            .arg(&env.howdah)
            .args(["pki", "issue", "viewer", "app"])
            .current_dir(&env.dir),
    )?;
    let list = || cluster.howdah_command(&["list"]).env("HOWDAH_KEYS", &keys).output();
    ensure!(String::from_utf8(list()?.stderr)?.contains("expires in 19 days"), "{:?}", list()?);

    // The ports of a third member are free.
    let (last, at, file) = (&cluster.members[1], keys.display(), env.dir.join("proxy.yml"));
    let text = format!(
        "scope: test\nraft: {{ members: ['{}', '{}'] }}\ntls: {{ ca: {at}/ca.crt, cert: {at}/tls.crt, key: {at}/tls.key }}\n\
         proxy: {{ read_write: '127.0.0.1:{}' }}\nrestapi: {{ listen: '127.0.0.1:{}' }}\n",
        cluster.members[0].control(),
        last.control(),
        last.write_port + 1,
        last.rest_port + 1
    );
    fs::write(&file, text)?;
    let _proxy = KillOnDrop(Command::new(&env.howdah).args(["proxy", "-c"]).arg(&file).spawn()?);
    wait_for("the certificate is renewed", || async {
        ensure!(!in_file(&keys.join("tls.crt"))?[0].is_due(wall_clock()));
        Ok(())
    })
    .await?;
    ensure!(list()?.status.success(), "{:?}", list()?);
    cluster.howdah(&["token", "revoke", "--certificate", "app"])?;
    wait_for("the certificate is refused", || async {
        ensure!(String::from_utf8(list()?.stderr)?.contains("was revoked"), "{:?}", list()?);
        Ok(())
    })
    .await
}

async fn a_damaged_page_is_reported_until_the_repair(cluster: &mut Cluster) -> Result<()> {
    let index = cluster.leader().await?;
    let (leader, count) = (&cluster.members[index], "SELECT count(*) FROM numbers");
    let file = leader.psql("CREATE TABLE numbers WITH (autovacuum_enabled = off) AS SELECT generate_series(1, 1000); SELECT pg_relation_filepath('numbers')")?;
    cluster.howdah(&["restart", "--yes", &leader.name])?;
    fs::File::options().write(true).open(leader.data.join(file))?.write_all_at(b"damaged", 8000)?;
    ensure!(leader.psql(count).is_err(), "the page is not damaged");
    cluster.wait_for_problem(index, "has read a damaged page").await?;
    cluster.make_leader(1 - index).await?;
    cluster.settle().await?;
    ensure!(
        doctor(cluster)?.contains("has read a damaged page"),
        "the switchover has ended the problem"
    );
    cluster.howdah(&["reinit", "--yes", &leader.name])?;
    cluster.wait_for_no_problem(index).await?;
    superuser_gets(leader, count, "1000").await
}
