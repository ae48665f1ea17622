//! Releases with other values.

use std::time::Duration;

use anyhow::{Result, ensure};
use howdah_tests::ProxyClients;
use howdah_tests::clients::proxy_clients::writes;

use super::backups::{LOCAL, start_s3};
use super::{Release, failures, operations};
use crate::deploy::Shell;

/// The small example with two servers, and a volume for the WAL.
pub(super) async fn witness(shell: &Shell) -> Result<()> {
    let _s3 = start_s3(shell, "homelab-backups", "s3-creds")?;
    let values = "instances=2,witness.enabled=true,walStorage.enabled=true,storage.storageClass=,spread.onePerNode=false";
    let it = Release::install(
        shell,
        "two",
        &format!("-f \"$CHART/examples/small.yaml\" {LOCAL} --set {values}"),
    )?;
    it.settle().await?;
    it.eventually("sql pooler-rw 'CREATE TABLE t (id bigint); SHOW shared_buffers'", "256MB")
        .await?;
    it.expect("kubectl exec two-2 -- readlink /var/lib/postgresql/data/pg_wal", "postgresql-wal")?;
    it.eventually("howdah backup list -o json | jq '.backups[].type'", "full").await?;
    let state = "SELECT current_setting('app.tenant', true) IS DISTINCT FROM 'a'";
    it.expect(&format!("sql pooler-rw \"SET app.tenant = 'a'\"; sql pooler-rw \"{state}\""), "t")?;
    let pooled =
        ProxyClients::with_configs([it.client("two-pooler-rw")?], Duration::from_millis(50));
    it.planned("switchover", "howdah switchover --yes").await?;
    let attempts = pooled.finish().await;
    ensure!(!attempts.is_empty() && writes(&attempts).len() == attempts.len(), "{attempts:?}");
    it.planned("rolling update with a witness", "upgrade --set podLabels.new=a").await?;
    it.expect("pods new=a | xargs", "two-1 two-2 two-witness-1")?;
    crash_pooler(&it).await?;
    failures::cut_leader(&it).await?;
    it.planned(
        "a server replaces the witness",
        "upgrade --set instances=3; upgrade --set witness.enabled=false",
    )
    .await?;
    it.uninstall()
}

/// Its container ends, too, as when it exceeds its memory limit.
async fn crash_pooler(it: &Release) -> Result<()> {
    let line = r#"pod=$(leader); node=$(node_of $pod)
        cluster on $node pkill -KILL -x pgbouncer
        until howdah doctor | grep -q 'PgBouncer has ended'; [ ${PIPESTATUS[1]} = 0 ]; do ((SECONDS < 30)); sleep 1; done
        for count in 1 2; do
            until cluster on $node pkill -KILL -of 'pooler[.]sh rw'; do ((SECONDS < 90)); sleep 1; done
            kubectl wait pod/$pod --for "jsonpath={.status.initContainerStatuses[0].restartCount}=$count" --timeout 60s
        done"#;
    it.planned("PgBouncer crashes", line).await?;
    it.eventually("sql pooler-rw 'SELECT 1'", "1").await
}

pub(super) async fn no_rights(shell: &Shell) -> Result<()> {
    shell.run("for name in raft app; do kubectl create secret generic own-$name --from-literal password=$(openssl rand -hex 16); done")?;
    let secrets =
        "raft.existingSecret=own-raft,app.existingSecret=own-app,superuser.existingSecret=own-app";
    let it =
        Release::install(shell, "own", &format!("--set rbac.create=false,instances=1,{secrets}"))?;
    it.run(
        "kubectl exec own-1 -- psql -U app -c 'CREATE TABLE t (id bigint)'; ! kubectl get pdb own",
    )?;
    it.run("upgrade --set instances=3; kubectl exec own-1 -- test ! -e /var/run/secrets/kubernetes.io; ! kubectl get role own")?;
    it.settle().await?;
    it.planned("the leader's pod is deleted, without labels", "kubectl delete pod own-1").await?;
    it.expect(operations::LAST_CHANGE, "switchover")?;
    it.uninstall()
}

/// All volumes are on the first node. The rule that spreads the members would send two of them to the new nodes.
pub(super) async fn added_node(shell: &Shell) -> Result<()> {
    Release::named(shell, "").run("volumes pinned node1 10Gi; kubectl cordon node2 node3")?;
    let it = Release::install(shell, "grown", "--set storage.storageClass=pinned")?;
    it.run("sql rw 'CREATE TABLE t (id bigint)'; kubectl uncordon node2 node3")?;
    it.planned("an update after nodes were added", "upgrade --set podLabels.new=a").await?;
    for line in ["kubectl delete pod grown-{2,3}", "kubectl delete pod grown-{1,2,3}"] {
        it.observe(line, async |_| it.run(line).map(drop)).await?;
    }
    it.eventually("echo [$(pods howdah/shares-node)]", "[]").await?;
    it.uninstall()
}

/// A single server, whose certificate is renewed as by cert-manager.
pub(super) async fn own_certificate(shell: &Shell) -> Result<()> {
    let issue = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=db -addext subjectAltName=DNS:db -keyout own.key -out own.crt 2>&1
        kubectl create secret tls own --cert own.crt --key own.key --dry-run=client -o yaml | kubectl apply -f -";
    shell.run(issue)?;
    let it = Release::install(
        shell,
        "tls",
        "--set instances=1,pooler.enabled=true,tls.existingSecret=own",
    )?;
    let verify = r#"for service in rw pooler-rw; do
        PGPASSWORD=$(secret tls-app password) psql "host=db hostaddr=$(address tls-$service) user=app sslmode=verify-full sslrootcert=own.crt" -XAtc 'SELECT 1'
    done | xargs"#;
    it.eventually(verify, "1 1").await?;
    it.eventually("howdah doctor", "").await?;
    it.run("! howdah doctor | grep shared_buffers")?;
    it.run(issue)?;
    it.eventually(verify, "1 1").await?;
    it.uninstall()
}
