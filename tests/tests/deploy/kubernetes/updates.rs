//! The order in which pods are replaced.

use anyhow::{Result, ensure};

use super::Release;
use crate::deploy::Shell;

/// The leader has the last pod, which Kubernetes would replace first.
pub(super) async fn standbys_first(it: &Release) -> Result<()> {
    it.run("upgrade --set primaryUpdateStrategy=standbysFirst")?;
    it.run("howdah switchover --candidate pg-3 --yes || [ $(leader) = pg-3 ]")?;
    let restart = r#"old=$(uids pg-{1,2,3}); kubectl rollout restart statefulset pg
        while kubectl get pods -o jsonpath='{..metadata.uid}' | grep -qE "${old// /|}"; do ((SECONDS < 240)); sleep 1; done
        kubectl wait pod/pg-{1,2,3} --for create; kubectl wait pod/pg-{1,2,3} --for condition=Ready --timeout 2m"#;
    let upgrade =
        "change --set podLabels.first=a --wait --wait-for-jobs; [ $(pods first=a | wc -l) = 3 ]";
    for (what, line) in [("an update by the leader", upgrade), ("kubectl rollout restart", restart)]
    {
        let before: u64 = it.run("epoch")?.parse()?;
        it.planned(what, line).await?;
        ensure!(it.run("epoch")?.parse::<u64>()? == before + 1, "{}", it.run("howdah history")?);
    }
    it.run("upgrade --set primaryUpdateStrategy=unsupervised").map(drop)
}

/// The new pods need a resource that the node of pg-2 lacks, so Helm rolls back while that member is down.
pub(super) async fn rollback(it: &Release) -> Result<()> {
    it.run(
        r#"for pod in pg-1 pg-3; do
            kubectl patch node $(node_of $pod) --subresource status --type merge -p '{"status": {"capacity": {"test.invalid/room": "1"}}}'
        done
        echo 'resources: { limits: { test.invalid/room: 1 } }' >room.yaml"#,
    )?;
    for strategy in ["standbysFirst", "unsupervised"] {
        it.run(&format!("upgrade --set primaryUpdateStrategy={strategy}"))?;
        it.run("howdah switchover --candidate pg-1 --yes || [ $(leader) = pg-1 ]")?;
        let line = "(! change -f room.yaml --rollback-on-failure --wait-for-jobs --timeout 60s) | grep -i 'roll'; applied";
        let before = it.run("epoch")?;
        it.planned(&format!("an automatic rollback with {strategy}"), line).await?;
        ensure!(it.run("epoch")? == before, "{}", it.run("howdah history")?);
    }
    Ok(())
}

/// As behind a mesh that requires mutual TLS, only the members reach each other. One of them is down.
pub(super) async fn job_without_contact(it: &Release) -> Result<()> {
    let line = r#"node=$(node_of pg-1); kubectl cordon $node; kubectl delete pod pg-1
        members=$(kubectl get pod pg-2 pg-3 -o jsonpath='{.items[0].status.podIP}, {.items[1].status.podIP}')
        for host in node{1,2,3}; do
            cluster on $host nft "add table ip job; add chain ip job c { type filter hook forward priority 0; };
                add rule ip job c ip daddr { $members } ip saddr != { $members } tcp dport 7432 reject with tcp reset"
        done
        (! change --set podLabels.unseen=a) | grep 'pg-1 is not ready'
        for host in node{1,2,3}; do cluster on $host nft delete table ip job; done
        kubectl uncordon $node"#;
    it.planned("an update whose Job reaches no member", line).await
}

/// No member has ever run, so none can replace the pods.
pub(super) async fn repair(shell: &Shell) -> Result<()> {
    let it = Release::named(shell, "broken");
    it.run(
        r#"helm install broken "$CHART" --set image=howdah-test:17,primaryUpdateStrategy=standbysFirst,resources.requests.cpu=999
        kubectl wait pod/broken-{1,2,3} --for create; upgrade --set resources.requests.cpu=10m"#,
    )?;
    it.settle().await?;
    it.uninstall()
}

fn install_release(shell: &Shell, version: &str, commit: &str) -> Result<Release> {
    let it = Release::named(shell, &format!("v{}", version.replace('.', "")));
    it.run(&format!(
        r#"mkdir $NAME; git -C "$CHECKOUT" archive {commit} deploy/kubernetes deploy/monitoring | tar -xC $NAME
        helm install $NAME $NAME/deploy/kubernetes --set image=howdah-test:{version},pooler.enabled=true 2>&1; applied
        sql rw 'CREATE TABLE t (id bigint)'"#
    ))?;
    Ok(it)
}

pub(super) async fn from_previous_release(shell: &Shell) -> Result<()> {
    let it = install_release(shell, "0.6.0", "99c4a3ad")?;
    let ignored = "pooler.parameters.ignore_startup_parameters";
    it.expect("! change", ignored)?;
    it.planned("the chart alone", &format!("upgrade --set {ignored}=extra_float_digits")).await?;
    let line = "upgrade --set image=howdah-test:17,primaryUpdateStrategy=standbysFirst";
    it.planned("an upgrade from 0.6.0", line).await?;
    it.expect("pods howdah/version | wc -l", "3")?;
    // The release keeps its lines, which admit clients without TLS.
    for service in ["rw", "pooler-rw"] {
        let login = format!(
            "host=$(address $NAME-{service}) user=app password=$(secret $NAME-app password)"
        );
        it.expect(&format!("psql \"{login} sslmode=disable\" -XAtc 'SELECT 1'"), "1")?;
    }
    it.uninstall()
}

/// Follows docs/upgrade.md: the upgrade is refused unless all members are stopped for it.
pub(super) async fn from_older_release(shell: &Shell) -> Result<()> {
    let it = install_release(shell, "0.5.0", "bceb48d0")?;
    it.expect("! change", "0.6.0 or later")?;
    let new = "image=howdah-test:17,pooler.parameters.ignore_startup_parameters=extra_float_digits";
    it.expect(&format!("! change --set {new}"), "older than 0.6.0")?;
    it.run(&format!("sql rw 'INSERT INTO t VALUES (1)'; change --set {new},hibernate=true"))?;
    it.eventually("kubectl get statefulset $NAME -o jsonpath='{.status.replicas}'", "0").await?;
    it.run("upgrade --set hibernate=false")?;
    it.eventually("sql pooler-rw 'SELECT count(*) FROM t'", "1").await?;
    it.uninstall()
}
