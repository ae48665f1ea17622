//! Releases that tools manage: without hooks, as a part of an application, and from an earlier chart.

use anyhow::Result;

use super::Release;
use crate::deploy::Shell;

/// `sync` is all that a tool without hooks does. It deletes what the manifests no longer have.
const SYNC: &str = r#"
manifests() { helm template $NAME "$CHART" -n db --kube-version 1.34.0 --set image=howdah-test:17,pooler.enabled=true "$@"; }
sync() {
    manifests "$@" | kubectl apply --prune -l app.kubernetes.io/instance=$NAME -f - \
        --prune-allowlist core/v1/Service --prune-allowlist policy/v1/PodDisruptionBudget
}
"#;

/// A new role and a changed Secret need no new pod, and no upgrade.
pub(super) async fn passwords(it: &Release) -> Result<()> {
    let pods = it.run("uids pg-{1,2,3}")?;
    it.run("upgrade --set roles.reports.login=true,databases.shop.owner=reports,'databases.shop.extensions={citext}'")?;
    let login = r#"kubectl exec pg-1 -- psql "$(secret pg-role-reports uri | sed s,/app$,/shop,)" -XAtc "SELECT 'A'::citext = 'a'""#;
    it.expect(login, "t")?;
    it.run(r#"kubectl patch secret pg-role-reports -p '{"stringData": {"password": "new one"}}'"#)?;
    it.eventually("secret pg-role-reports uri", "reports:new%20one@").await?;
    it.eventually(login, "t").await?;
    it.expect("howdah edit-config --yes -p work_mem=9MB", "undoes a change")?;
    it.eventually("sql rw 'SHOW work_mem'", "4MB").await?;
    it.expect("uids pg-{1,2,3}", &pods)
}

/// The whole life of a release, with `helm template` and `kubectl apply`.
pub(super) async fn templates_alone(shell: &Shell) -> Result<()> {
    let mut shell = shell.clone();
    shell.prelude += SYNC;
    let it = Release::named(&shell, "git");
    it.run("sync; applied; sync; kubectl wait job -l app.kubernetes.io/instance=git --for condition=Complete")?;
    it.run("sql pooler-rw 'CREATE TABLE t (id bigint)'")?;
    wrong_value_while_a_member_is_down(&it).await?;
    let (values, it) =
        ("--set settings.postgresql.parameters.max_connections=150", it.tolerating("PgBouncer"));
    let line = format!("sync {values},pooler.parameters.pool_mode=fast; applied");
    it.planned("new pods with a wrong value for PgBouncer", &line).await?;
    it.eventually("! howdah doctor", "so it uses the last ones that worked").await?;
    it.expect("sql pooler-rw 'SHOW max_connections'", "150")?;
    it.run(&format!(
        r#"old=$(secret git-raft password); kubectl delete secret git-raft; sync {values},pooler.parameters.pool_mode=fast,jobs.podLabels.run=again
        job=$(kubectl get jobs --sort-by .metadata.creationTimestamp -o name | grep git-secrets | tail -n 1)
        kubectl wait $job --for condition=Failed --timeout 60s
        kubectl logs $job | grep '^  kubectl' | bash; [ "$(secret git-raft password)" = "$old" ]"#
    ))?;
    it.run("howdah switchover --candidate git-3 --yes || [ $(leader) = git-3 ]")?;
    let line = format!("sync {values},pooler.parameters.pool_mode=fast,instances=1; applied");
    it.planned("3 members to 1, without a hook", &line).await?;
    it.run(&format!("sync {values},instances=1; applied"))?;
    it.planned("1 member to 3", &format!("sync {values}; applied")).await?;
    it.eventually("howdah doctor", "No problems").await?;
    it.run("manifests | kubectl delete --ignore-not-found --cascade=foreground -f -").map(drop)
}

/// With Helm, with hooks but no `lookup` as in Argo CD, and with neither. `grow` stands in for a CSI driver.
pub(super) async fn larger_volumes(shell: &Shell) -> Result<()> {
    let mut shell = shell.clone();
    shell.prelude += r#"
    grow() {
        for claim in pvc/data-big-{1,2,3}; do
            kubectl wait $claim --for "jsonpath={.spec.resources.requests.storage}=$1" --timeout 60s
            kubectl patch $claim --subresource status -p "{\"status\": {\"capacity\": {\"storage\": \"$1\"}}}"
        done
        applied
    }
    render() { helm template big "$CHART" -n db --kube-version 1.34.0 --set image=howdah-test:17,storage.storageClass=growing "$@"; }
    "#;
    Release::named(&shell, "").run("volumes growing 'node1, node2, node3' 10Gi")?;
    let it = Release::install(&shell, "big", "--set storage.storageClass=growing")?;
    let pods = it.run("sql rw 'CREATE TABLE t (id bigint)'; uids big-{1,2,3}")?;
    let expansion = "kubectl patch storageclass growing -p";
    it.run(&format!(r#"{expansion} '{{"allowVolumeExpansion": false}}'"#))?;
    it.expect("! upgrade --set storage.size=20Gi", "cannot grow to 20Gi")?;
    it.run(&format!(
        r#"upgrade --set storage.size=10Gi; {expansion} '{{"allowVolumeExpansion": true}}'"#
    ))?;
    it.planned("larger volumes with Helm", "change --set storage.size=20Gi; grow 20Gi").await?;
    it.expect("! change --set storage.size=15Gi", "cannot shrink from 20Gi")?;
    let refuse = r#"change --set storage.size=2000Gi
        for claim in pvc/data-big-{1,2,3}; do
            kubectl wait $claim --for "jsonpath={.spec.resources.requests.storage}=2000Gi" --timeout 60s
            kubectl patch $claim --subresource status -p '{"status": {"allocatedResourceStatuses": {"storage": "ControllerResizeInfeasible"}}}'
        done"#;
    it.run(refuse)?;
    it.planned(
        "a size that was never granted is lowered",
        "change --set storage.size=25Gi; grow 25Gi",
    )
    .await?;
    let with_hooks = "render --set storage.size=30Gi -s templates/jobs.yaml | kubectl apply -f -
        kubectl wait job -l app.kubernetes.io/instance=big --for condition=Complete --timeout 60s
        render --set storage.size=30Gi --no-hooks | kubectl apply -f - 2>&1; grow 30Gi";
    it.planned("larger volumes as with Argo CD", with_hooks).await?;
    let kept = r#"kubectl get pod/big-{1,2,3} pvc/data-big-{1,2,3} -o json |
        jq '[.items[].metadata.annotations["argocd.argoproj.io/sync-options"] | select(contains("Prune=false"))] | length'"#;
    it.expect(kept, "6")?;
    let without =
        "render --set storage.size=40Gi,storage.initialSize=30Gi | kubectl apply -f -; grow 40Gi";
    it.planned("larger volumes with kubectl apply", without).await?;
    it.expect("uids big-{1,2,3}", &pods)?;
    it.run("render -s templates/jobs.yaml | kubectl delete --ignore-not-found -f -")?;
    it.uninstall()
}

async fn wrong_value_while_a_member_is_down(it: &Release) -> Result<()> {
    let (pod, node) = (it.run("standby")?, it.run("node_of $(standby)")?);
    let action = async |_: &_| {
        it.run(&format!("ip link set {node} down"))?;
        it.run("sync --set settings.postgresql.parameters.ssl_ciphers=HIHG,roles.late.login=true")?;
        it.eventually("! howdah doctor", "could not set the cipher list").await?;
        it.eventually("kubectl get events --field-selector reason=NotApplied", "ssl_ciphers")
            .await?;
        it.eventually(r#"sql rw "SELECT 'late'::regrole""#, "late").await?;
        it.run("sync --set settings.postgresql.parameters.ssl_ciphers=HIGH")?;
        it.eventually("howdah psql -- -Atc 'SHOW ssl_ciphers'", "HIGH").await?;
        it.expect(&format!("pods '!howdah/role'; ip link set {node} up"), &pod)
    };
    it.observe("a wrong value and its correction while a member is down", action).await.map(drop)
}

/// The application is ready only when it can log in, and Helm waits for it.
pub(super) fn dependency(shell: &Shell) -> Result<()> {
    let it = Release::named(shell, "shop");
    it.run(
        r#"mkdir -p shop/{charts,templates}; helm package "$CHART" -d shop/charts
        cp "$CHECKOUT/tests/kubernetes/application.yaml" shop/templates
        printf '%s\n' 'apiVersion: v2' 'name: shop' 'version: 1.0.0' \
            'dependencies: [{name: howdah, version: "*", condition: howdah.enabled}]' >shop/Chart.yaml
        helm install shop shop --wait --timeout 4m --set howdah.enabled=true,howdah.fullnameOverride=shop-db \
            --set howdah.image=howdah-test:17,howdah.instances=1"#,
    )?;
    it.uninstall()?;
    with_own_secrets(shell)
}

/// The parent chart creates the Secrets, so none exists when the hooks would run.
fn with_own_secrets(shell: &Shell) -> Result<()> {
    let it = Release::named(shell, "own");
    it.run(
        r#"rm shop/templates/*; values=howdah.enabled=true,howdah.fullnameOverride=own,howdah.image=howdah-test:17,howdah.instances=1
        for name in raft app superuser; do
            kubectl create secret generic own-$name --from-literal=password=$name-for-tests-0123456789 \
                --dry-run=client -o yaml >shop/templates/$name.yaml
            values+=,howdah.$name.existingSecret=own-$name
        done
        helm install own shop --wait --wait-for-jobs --timeout 4m --set $values
        kubectl exec own-1 -- howdah chart wait
        kubectl get secret own-ca
        helm upgrade own shop --wait --timeout 4m --set $values
        kubectl exec own-1 -- psql 'host=own-rw user=app password=app-for-tests-0123456789' -c 'SELECT 1'"#,
    )?;
    it.uninstall()
}

/// Follows docs/major-upgrade.md, under pgbench, with an extension and a pooler.
pub(super) async fn major_upgrade(shell: &Shell) -> Result<()> {
    let it = Release::named(shell, "major");
    it.run(
        r#"helm install major "$CHART" --set image=howdah-test:15,pooler.enabled=true --set 'databases.app.extensions={pg_trgm}'; applied
        sql rw 'CREATE TABLE t (id bigint); CREATE TABLE words AS SELECT md5(g::text) FROM generate_series(1, 9999) g;
            CREATE INDEX ON words USING gin (md5 gin_trgm_ops)'
        kubectl exec major-1 -- pgbench -iq "$(secret major-app uri)" 2>&1"#,
    )?;
    it.expect("! change --set image=howdah-test:17", "the data is of version 15")?;
    it.expect("! change --set postgres.major=17", "the image lacks this version")?;
    it.planned("an image with two versions", "upgrade --set image=howdah-test:15-17").await?;
    let load = r#"(while [ ! -e upgraded ]; do
            kubectl exec major-1 -- pgbench -nC -T 5 -R 20 "$(secret major-app uri)" >>pgbench.log 2>&1 || :
        done) & upgrade --set postgres.major=17,postgres.maxPause=2min; touch upgraded; wait"#;
    it.planned("a major upgrade", load).await?;
    it.expect("sql pooler-rw 'SHOW server_version_num'", "1700")?;
    it.expect("sql ro \"SET enable_seqscan = off; SELECT count(*) FROM words WHERE md5 LIKE '%c4ca4238a0b%'\"", "1")?;
    it.expect("sql rw 'SELECT (SELECT sum(abalance) FROM pgbench_accounts) = sum(delta) FROM pgbench_history'", "t")?;
    it.expect("kubectl events", "accepts writes with PostgreSQL 17")?;
    it.run("howdah upgrade --finish --yes")?;
    it.planned("an image with the new version", "upgrade --set image=howdah-test:17").await?;
    it.uninstall()
}
