//! What an operator does on purpose.

use anyhow::{Result, ensure};
use howdah_tests::ProxyClients;

use super::Release;
use crate::deploy::Shell;

const NODES: [&str; 3] = ["node1", "node2", "node3"];
pub(super) const LAST_CHANGE: &str = "howdah history -o json | jq -r '.[-1].kind'";

pub(super) async fn install(shell: &Shell) -> Result<Release> {
    let it = Release::install(shell, "pg", "--set spread.onePerNode=true")?;
    it.settle().await?;
    it.eventually("sql rw 'CREATE TABLE t (id bigint)'", "").await?;
    it.eventually("sql ro 'SELECT pg_is_in_recovery()::text'", "true").await?;
    it.run(
        r#"secret pg-ca ca.crt >ca.crt; (umask 077; secret pg-app pgpass | sed s/pg-rw/pg-r.db.svc/ >pgpass)
        psql "host=pg-r.db.svc hostaddr=$(address pg-r) user=app passfile=pgpass sslmode=verify-full sslrootcert=ca.crt" -wc ''"#,
    )?;
    it.expect(
        r#"! psql "host=$(address pg-rw) user=app sslmode=disable" -wc '' 2>&1"#,
        "no encryption",
    )?;
    it.expect("howdah psql -- -Atc 'SELECT current_user'", "postgres")?;
    let rights = r#"for right in "patch pod/pg-1" "patch pod/other" "delete pod/other" "get secret/pg-superuser"; do
        kubectl auth can-i --as system:serviceaccount:db:pg $right || true; done | xargs"#;
    it.expect(rights, "yes no no no")?;
    let places =
        "howdah list -o json | jq -r '[.members[].tags | .node + .zone] | sort | join(\" \")'";
    it.eventually(places, "node1zone1 node2zone2 node3zone3").await?;
    Ok(it)
}

pub(super) fn wrong_values(it: &Release) -> Result<()> {
    let state = "kubectl get statefulset/pg configmap/pg -o json | jq '.items[] | .spec // .data'; howdah show-config
        howdah list -o json | jq .members[].name";
    let before = it.run(state)?;
    for (values, cause) in [
        ("instances=2", "without a witness"),
        ("app.existingSecret=absent", "the Secret absent does not exist"),
        ("raft.existingSecret=pg-app", "would lock the members out"),
        ("storage.size=9000Mi", "cannot shrink from 10Gi"),
        ("storage.storageClass=other", "Larger volumes"),
        ("walStorage.enabled=true", "cannot be changed"),
        ("instances=1,settings.postgresql.parameters.work_mem=much", "work_mem"),
        ("settings.postgresql.parameters.ssl_ciphers=HIHG", "could not set the cipher list"),
        (
            "settings.postgresql.parameters.log_directory=/var/log/absent/pg",
            "cannot create the log",
        ),
        ("pooler.enabled=true,pooler.parameters.pool_mode=fast", "PgBouncer refuses"),
    ] {
        it.expect(&format!("! upgrade --set {values}"), cause)?;
    }
    let restore = r#"old=$(secret pg-raft password); kubectl delete secret pg-raft
        (! upgrade) | grep '^  kubectl' | bash; [ "$(secret pg-raft password)" = "$old" ]"#;
    it.run(restore)?;
    ensure!(it.run(state)? == before, "a refused upgrade has changed something");
    Ok(())
}

pub(super) async fn delete_leader(it: &Release) -> Result<()> {
    it.planned("the leader's pod is deleted", "kubectl delete pod $(leader)").await?;
    it.expect(LAST_CHANGE, "switchover")
}

/// The budget lets the leader go, but no second member.
pub(super) async fn drain(it: &Release) -> Result<()> {
    let node = it.run("node_of $(leader)")?;
    let drain = format!(
        "other=$(node_of $(standby))
         kubectl drain {node} --delete-emptydir-data --timeout 120s
         (! kubectl drain $other --delete-emptydir-data --dry-run=server --timeout 3s 2>&1) | grep 'disruption budget'
         kubectl uncordon {node}"
    );
    it.planned("the leader's node is drained", &drain).await?;
    it.expect(LAST_CHANGE, "switchover")
}

/// As in an upgrade of Kubernetes. Afterwards, any node may fail.
pub(super) async fn three_drains(it: &Release) -> Result<()> {
    for node in NODES {
        let line = format!(
            "pod=$(kubectl get pods -l app.kubernetes.io/component=server --field-selector spec.nodeName={node} -o name)
             kubectl drain {node} --delete-emptydir-data --timeout 120s
             kubectl wait $pod --for create
             kubectl wait $pod --for 'jsonpath={{.status.conditions[?(@.type==\"PodScheduled\")].reason}}=Unschedulable'
             kubectl uncordon {node}"
        );
        it.planned(&format!("{node} is drained"), &line).await?;
    }
    it.eventually("howdah doctor", "No problems").await?;
    it.run("! howdah doctor | grep 'if the node'")?;
    for node in NODES {
        it.await_early_elections().await?;
        let action = async |clients: &ProxyClients| {
            it.run(&format!("ip link set {node} down"))?;
            it.eventually("pods '!howdah/role'", "pg-").await?;
            clients.wait_for_writes(10).await?;
            it.run(&format!("ip link set {node} up")).map(drop)
        };
        it.observe(&format!("{node} is cut off"), action).await?;
    }
    Ok(())
}

/// With this policy, the kubelet changes the modes of all files at each start. No password may change.
pub(super) async fn rolling_update(it: &Release) -> Result<()> {
    let secrets = "kubectl get secret pg-raft pg-app pg-superuser -o jsonpath='{..data}' | cksum";
    let (before, pod) = (it.run(secrets)?, it.run("uids pg-1")?);
    it.planned("rolling update", "upgrade --set podSecurityContext.fsGroupChangePolicy=Always")
        .await?;
    ensure!(it.run(secrets)? == before && it.run("uids pg-1")? != pod);
    Ok(())
}

pub(super) async fn parameter(it: &Release) -> Result<()> {
    let (pods, line) = (
        it.run("uids pg-{1,2,3}")?,
        "upgrade --set settings.postgresql.parameters.max_connections=150",
    );
    it.planned("a parameter needs a restart", line).await?;
    it.expect("for n in 1 2 3; do sql $n 'SHOW max_connections'; done | xargs", "150 150 150")?;
    it.expect("uids pg-{1,2,3}", &pods)
}

/// The second time, the new members find the volumes of the removed ones.
pub(super) async fn scale(it: &Release) -> Result<()> {
    // Five members must share the three nodes.
    it.run("upgrade --set spread.onePerNode=false")?;
    let pods = it.run("uids pg-{1,2,3}")?;
    for shrink in [
        "upgrade --set instances=3",
        "howdah switchover --candidate pg-5 --yes; helm rollback pg; applied",
    ] {
        it.planned("3 to 5 members", "upgrade --set instances=5").await?;
        it.eventually("howdah list", "5 of 5 voters").await?;
        it.planned(&format!("5 to 3 members ({shrink})"), shrink).await?;
        it.expect("howdah list", "3 of 3 voters")?;
    }
    it.expect("uids pg-{1,2,3}", &pods)?;
    it.run("upgrade --set spread.onePerNode=true").map(drop)
}

pub(super) async fn hibernate(it: &Release) -> Result<()> {
    let action = async |_: &_| {
        it.run(
            "change --set hibernate=true; kubectl wait --for delete pod pg-{1,2,3} --timeout 100s",
        )?;
        it.expect("! upgrade --set instances=1", "pg-2, pg-3 cannot be removed")?;
        let began = std::time::Instant::now();
        it.run("upgrade --set hibernate=false")?;
        println!("resumed in {} s", began.elapsed().as_secs());
        Ok(())
    };
    it.observe("hibernation", action).await.map(drop)
}

pub(super) async fn supervised(it: &Release) -> Result<()> {
    let started = "for n in 1 2 3; do sql $n 'SELECT pg_postmaster_start_time()'; done";
    let before = it.run(started)?;
    it.run("upgrade --set primaryUpdateStrategy=supervised,podLabels.new=a,settings.postgresql.parameters.shared_buffers=64MB")?;
    it.expect(started, &before)?;
    let by_hand = "for pod in $(pods howdah/role=replica) $(leader); do
            kubectl delete pod $pod
            kubectl wait pod/$pod --for create; kubectl wait pod/$pod --for condition=Ready --timeout 5m
        done
        upgrade --set primaryUpdateStrategy=unsupervised";
    it.planned("supervised update", by_hand).await?;
    it.expect("echo $(pods new=a) $(sql rw 'SHOW shared_buffers')", "pg-1 pg-2 pg-3 64MB")
}
