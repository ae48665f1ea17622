//! Failures of pods, of nodes, and of Kubernetes itself.

use std::time::Duration;

use anyhow::{Result, ensure};
use howdah_tests::ProxyClients;

use super::Release;

/// Kubernetes itself notices a lost node only after 50 s.
const FAILOVER_LIMIT: Duration = Duration::from_secs(30);

/// The next pod with this name can start while the previous one still runs.
pub(super) async fn kill_leader(it: &Release) -> Result<()> {
    let action = async |_: &_| {
        it.run("pod=$(leader); kubectl delete pod $pod --force --grace-period 0; kubectl wait pod/$pod --for create").map(drop)
    };
    it.observe("the leader's pod is deleted by force", action).await.map(drop)
}

pub(super) async fn cut_leader(it: &Release) -> Result<()> {
    it.await_early_elections().await?;
    let (pod, node) = (it.run("leader")?, it.run("node_of $(leader)")?);
    let action = async |clients: &ProxyClients| {
        it.run(&format!("ip link set {node} down"))?;
        clients.wait_for_writes(10).await?;
        it.eventually("pods '!howdah/role'", &pod).await?;
        it.run(&format!("ip link set {node} up")).map(drop)
    };
    let (gap, _) = it.observe("the leader's node is cut off", action).await?;
    ensure!(gap < FAILOVER_LIMIT, "the Service has waited for Kubernetes");
    Ok(())
}

/// Meanwhile, an update that would stop a second member is refused.
pub(super) async fn cut_standby(it: &Release) -> Result<()> {
    let (pod, node) = (it.run("standby")?, it.run("node_of $(standby)")?);
    let action = async |_: &_| {
        it.run(&format!("ip link set {node} down"))?;
        it.eventually("pods '!howdah/reachable'", &pod).await?;
        it.run(&format!("kubectl wait node/{node} --for condition=Ready=Unknown --timeout 100s"))?;
        it.expect("! upgrade --set podLabels.refused=a", &format!("{pod} is not ready"))?;
        it.run(&format!("ip link set {node} up")).map(drop)
    };
    let (_, failed) = it.observe("a standby's node is cut off", action).await?;
    ensure!(failed.is_empty(), "{failed:?}");
    Ok(())
}

/// The Service cannot change, so it works again when the former leader's proxy does.
pub(super) async fn without_api(it: &Release) -> Result<()> {
    let (pod, node) = (it.run("leader")?, it.run("node_of $(leader)")?);
    let mut others = it.client("$(standby)")?;
    others.host(it.run("address $(pods howdah/role=replica | sed 1d)")?);
    others.target_session_attrs(tokio_postgres::config::TargetSessionAttrs::ReadWrite);
    let action = async |clients: &ProxyClients| {
        it.run(&format!("ip link set {node} down; cluster stop_api"))?;
        let began = std::time::Instant::now();
        ProxyClients::with_configs([others], Duration::from_millis(100)).wait_for_writes(1).await?;
        println!("the next leader accepts writes after {:.1} s", began.elapsed().as_secs_f64());
        it.run(&format!("ip link set {node} up"))?;
        clients.wait_for_writes(10).await?;
        it.run("! kubectl get nodes")?;
        it.run("cluster start_api")?;
        let readers = "kubectl get endpointslice -l kubernetes.io/service-name=$NAME-ro -o jsonpath='{..targetRef.name}'";
        it.eventually(readers, &pod).await
    };
    it.observe("a failover without the API server", action).await.map(drop)
}

/// The procedure of the manual, on a node that is shared for lack of a fourth one. Afterwards, the node returns with the old
/// pod still running.
pub(super) async fn lost_node(it: &Release) -> Result<()> {
    it.run("upgrade --set spread.onePerNode=false")?;
    let (pod, node) = (it.run("leader")?, it.run("node_of $(leader)")?);
    let action = async |_: &_| {
        it.run(&format!(
            "ip link set {node} down; kubectl cordon {node}
             kubectl delete pvc data-{pod} --wait=false; kubectl delete pod {pod} --force
             kubectl wait pod/{pod} --for create; kubectl wait pod/{pod} --for condition=Ready --timeout 2m
             ip link set {node} up; kubectl uncordon {node}"
        ))?;
        it.eventually(&format!("echo [$(cluster on {node} pgrep -x howdah)]"), "[]").await?;
        it.eventually(&format!("kubectl get node {node} -o json | jq .spec.taints"), "null")
            .await?;
        it.run(&format!("kubectl delete pod {pod}")).map(drop)
    };
    it.observe("the leader's node and volume are lost", action).await?;
    it.run("upgrade --set spread.onePerNode=true").map(drop)
}

/// Calls from pods to the API get no answer for a while, so the Service cannot follow the leader, and a Job must wait.
pub(super) async fn slow_api(it: &Release) -> Result<()> {
    let block = r#"cluster on control nft 'add table ip slow; add chain ip slow c { type filter hook input priority 0; };
        add rule ip slow c ip saddr 10.79.0.0/16 tcp dport 6443 drop'
        (sleep 25; cluster on control nft delete table ip slow) &"#;
    let line =
        format!("pod=$(leader); {block}\n kubectl delete pod $pod; wait $!; ((SECONDS >= 25))");
    it.planned("the leader's pod is deleted while no label can change", &line).await?;
    let line =
        format!("{block}\n upgrade --set settings.postgresql.parameters.work_mem=5MB; wait $!");
    it.planned("an upgrade while the API is slow", &line).await?;
    it.run("upgrade --set settings.postgresql.parameters.work_mem=null").map(drop)
}
