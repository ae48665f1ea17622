//! The example for production, with an S3 server on the control plane.

use anyhow::{Result, ensure};
use howdah_tests::backups::{RCLONE, SECRET};
use howdah_tests::process::KillOnDrop;

use super::Release;
use crate::deploy::Shell;

/// What an example needs here, where there is no Prometheus Operator either.
pub(super) const LOCAL: &str = "--set backup.endpointURL=https://10.78.0.254:9000,backup.endpointCA.name=s3-ca,\
    backup.endpointCA.key=s3.crt,monitoring.podMonitor.enabled=false,monitoring.rules.enabled=false";

pub(super) fn start_s3(shell: &Shell, bucket: &str, secret: &str) -> Result<KillOnDrop> {
    shell.run(&format!(
        "mkdir -p s3/{bucket}
         kubectl create secret generic {secret} --from-literal ACCESS_KEY_ID=key --from-literal SECRET_ACCESS_KEY={SECRET}
         openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=s3 -addext subjectAltName=IP:10.78.0.254 -keyout s3.key -out s3.crt
         kubectl create secret generic s3-ca --from-file s3.crt"
    ))?;
    let options = format!(
        "--config= --addr 10.78.0.254:9000 --auth-key key,{SECRET} --cert s3.crt --key s3.key"
    );
    Ok(KillOnDrop(shell.command(&format!("exec {RCLONE} serve s3 {options} s3 2>s3.log")).spawn()?))
}

/// Returns a time after the commit.
fn insert(it: &Release, id: u32) -> Result<String> {
    it.run(&format!("sql pooler-rw 'INSERT INTO t VALUES ({id})'; sql rw 'SELECT now()'"))
}

async fn has_rows(it: &Release, expected: &str) -> Result<()> {
    for service in ["rw", "pooler-ro", "1", "2", "3"] {
        it.eventually(
            &format!("sql {service} 'SELECT array_agg(id ORDER BY id) FROM t'"),
            expected,
        )
        .await?;
    }
    Ok(())
}

/// Returns the label of the backup that the command causes.
async fn back_up(it: &Release, line: &str) -> Result<String> {
    let last = "howdah backup list -o json | jq -r '[.backups[].label] | max'";
    let before = it.run(last)?;
    it.run(line)?;
    it.eventually(&format!("{last} | grep -vx {before}"), "").await?;
    it.run(last)
}

pub(super) async fn backups(shell: &Shell) -> Result<()> {
    let _s3 = start_s3(shell, "link-app-backups-production", "backup-credentials")?;
    let options = format!("-f \"$CHART/examples/production.yaml\" {LOCAL}");
    let it = Release::install(shell, "postgres-cluster", &options)?;
    it.eventually("sql pooler-rw 'CREATE TABLE t (id int)'", "").await?;
    it.expect(
        "kubectl exec $NAME-1 -- psql -U linkuser -d linkdb -c 'SHOW shared_buffers'",
        "512MB",
    )?;
    it.expect("sql rw 'SHOW max_connections; SHOW wal_level' | xargs", "200 replica")?;
    it.expect("howdah show-config", "synchronous_mode_strict: true")?;
    let login = r#"kubectl exec $NAME-1 -- psql "$(secret $NAME-role-chat-svc uri)?sslmode=$mode" -c 'SELECT user' 2>&1"#;
    it.expect(&format!("mode=require; {login}"), "chat_svc")?;
    it.expect(&format!("mode=disable; ! {login}"), "no encryption")?;
    it.eventually("howdah backup list -o json | jq '.backups[].type'", "full").await?;
    insert(&it, 1)?;
    let scheduled = back_up(
        &it,
        r#"upgrade --set backup.schedule="$(date -ud '50 seconds' +'%-S %-M %-H') * * *""#,
    )
    .await?;
    let second = insert(&it, 2)?;
    let manual = back_up(&it, "howdah backup run").await?;
    let third = insert(&it, 3)?;
    insert(&it, 4)?;
    it.run(&format!("howdah restore --at '{second}' --from {scheduled} --yes"))?;
    has_rows(&it, "{1,2}").await?;
    it.run(&format!("howdah restore --at '{third}' --from {manual} --yes"))?;
    has_rows(&it, "{1,2,3}").await?;
    it.run("sql rw 'DROP TABLE t'; howdah restore --database linkdb --table t")?;
    has_rows(&it, "{1,2,3}").await?;

    it.run(
        "howdah backup key | kubectl create secret generic backup-key --from-file key=/dev/stdin",
    )?;
    let archive = it.run("howdah backup list -o json | jq -r .archive")?;
    let source = format!(
        "backup.bootstrap.archive={archive},backup.bootstrap.time='{second}',backup.encryptionKey.name=backup-key,backup.encryptionKey.key=key"
    );
    let copy = Release::install(
        shell,
        "restored",
        &format!("{options} --set {source},superuser.existingSecret=postgres-cluster-superuser"),
    )?;
    has_rows(&copy, "{1,2}").await?;
    copy.expect("kubectl exec $(standby) -- howdah psql -- -wAtc 'SELECT user'", "postgres")?;
    ensure!(copy.run("howdah backup list -o json | jq -r .archive")? != archive);

    // The manual moves data from another cluster in this way.
    copy.run(
        "sql rw 'DROP TABLE t'
         kubectl exec svc/postgres-cluster-rw -- pg_dump -Fc linkdb |
           kubectl exec -i svc/restored-rw -- pg_restore -1 --clean --if-exists -d linkdb",
    )?;
    has_rows(&copy, "{1,2,3}").await?;
    it.uninstall().and(copy.uninstall())
}
