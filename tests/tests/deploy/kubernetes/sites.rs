//! Two releases with the same data: as sites of one cluster, and as a source with its standby cluster.

use std::time::Duration;

use anyhow::{Result, ensure};
use howdah_tests::ProxyClients;
use howdah_tests::clients::proxy_clients::{check_rows, connection_errors};

use super::Release;
use crate::deploy::Shell;

const SHARED: &str = "raft.existingSecret=east-raft,app.existingSecret=east-app,superuser.existingSecret=east-superuser";

pub(super) async fn second_site(shell: &Shell) -> Result<()> {
    let east = Release::install(shell, "east", "--set instances=1")?;
    east.eventually("sql rw 'CREATE TABLE t (id bigint); SELECT 1'", "1").await?;
    let site = "site.name=dr,site.joins=east,site.peers={east-1.db.svc.cluster.local}";
    let west = Release::install(shell, "west", &format!("--set '{site},{SHARED}'"))?;
    east.run("upgrade --set 'site.peers={west-1.db.svc.cluster.local}'")?;
    west.eventually("pods howdah/writes=true | xargs", "west-1 west-2 west-3").await?;
    west.expect("! change --set site.name=other", "cannot be changed")?;

    let configs = [east.client("east-rw")?, east.client("west-rw")?];
    let clients = ProxyClients::with_configs(configs.clone(), Duration::from_millis(50));
    for (site, pods_for_writes) in [("dr", "1"), ("main", "3")] {
        clients.wait_for_writes(10).await?;
        east.run(&format!("howdah switchover --yes --site {site}"))?;
        west.eventually("pods howdah/writes=true | wc -l", pods_for_writes).await?;
        west.eventually(
            "howdah list -o json | jq '[.members[] | select(.state == \"streaming\")] | length'",
            "3",
        )
        .await?;
    }
    let attempts = clients.finish().await;
    check_rows(&configs[1], &attempts).await?;
    ensure!(connection_errors(&attempts).is_empty(), "{:?}", connection_errors(&attempts));

    west.run("upgrade --set instances=1")?;
    east.expect("howdah list -o json | jq -r '[.members[].name] | join(\" \")'", "east-1 west-1")?;
    west.uninstall()?;
    east.uninstall()
}

pub(super) async fn standby_of(shell: &Shell) -> Result<()> {
    let rules = r#"--set-json 'settings.postgresql.pg_hba=["local all all trust", "host all all all scram-sha-256", "host replication migrate all scram-sha-256"]'"#;
    let old = Release::install(
        shell,
        "old",
        &format!("--set instances=1,roles.migrate.replication=true {rules}"),
    )?;
    old.eventually("sql rw 'CREATE TABLE t (id bigint); SELECT 1'", "1").await?;
    let source =
        "standbyOf.hosts={old-1},standbyOf.user=migrate,standbyOf.existingSecret=old-role-migrate";
    let new = Release::install(shell, "new", &format!("--set '{source}'"))?;
    new.eventually("howdah list", "follows old-1:5432").await?;
    new.run("upgrade --set podLabels.new=a")?;
    old.run("sql rw 'INSERT INTO t VALUES (-1)'; change --set hibernate=true")?;
    new.expect("timeout 120 kubectl exec new-1 -- howdah promote --wait", "accepts writes")?;
    new.eventually("sql rw 'SELECT id FROM t'", "-1").await?;
    new.settle().await?;
    new.planned(
        "without the source",
        "upgrade --set standbyOf.hosts=null; howdah switchover --yes",
    )
    .await?;
    old.uninstall()?;
    new.uninstall()
}
