//! A release of the chart, and what must hold whatever happens to it.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use howdah_tests::ProxyClients;
use howdah_tests::clients::proxy_clients::{check_rows, connection_errors, longest_gaps, session};
use tokio::sync::oneshot;
use tokio_postgres::{Client, Config};

use crate::deploy::Shell;

const FUNCTIONS: &str = r#"
applied() {
    [ "$(kubectl get statefulset $NAME -o jsonpath={.spec.updateStrategy.type})" = OnDelete ] ||
        kubectl rollout status statefulset $NAME --timeout 4m || return
    for job in $(kubectl get jobs -o name | grep "/$NAME-update-"); do kubectl wait $job --for condition=Complete --timeout 5m || return; done
    kubectl wait pod/$NAME-1 --for condition=Ready --timeout 4m && timeout 240 kubectl exec $NAME-1 -- howdah chart wait
}
change() { helm upgrade $NAME "$CHART" --reset-then-reuse-values "$@" 2>&1; }
upgrade() { change "$@" && applied 2>&1; }
pods() { kubectl get pods -l "app.kubernetes.io/instance=$NAME,app.kubernetes.io/component!=job,$1" -o jsonpath='{range .items[*]}{.metadata.name}{"\n"}{end}'; }
leader() { pods howdah/role=primary; }
standby() { pods howdah/role=replica | sed -n 1p; }
epoch() { howdah list -o json | jq .epoch; }
# volumes CLASS NODE SIZE: three volumes that only this node can mount
volumes() {
    echo "{apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {name: $1}, allowVolumeExpansion: true,
        provisioner: kubernetes.io/no-provisioner, volumeBindingMode: WaitForFirstConsumer}" | (echo ---; cat) | kubectl create -f -
    for n in 1 2 3; do
        mkdir $STATE/volumes/$1$n
        echo "{apiVersion: v1, kind: PersistentVolume, metadata: {name: $1$n}, spec: {capacity: {storage: $3}, storageClassName: $1,
            accessModes: [ReadWriteOnce], local: {path: $STATE/volumes/$1$n}, nodeAffinity: {required: {nodeSelectorTerms:
            [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [$2]}]}]}}}}" | (echo ---; cat) | kubectl create -f -
    done
}
uids() { kubectl get pods "$@" -o jsonpath='{..metadata.uid}'; }
node_of() { kubectl get pod $1 -o jsonpath='{.spec.nodeName}'; }
address() { kubectl get service $1 -o jsonpath='{.spec.clusterIP}'; }
secret() { kubectl get secret $1 -o json | jq -j ".data[\"$2\"] | @base64d"; }
howdah() { kubectl exec svc/$NAME-rw -- howdah "$@"; }
sql() { kubectl exec $NAME-1 -- psql "$(secret $NAME-app uri | sed "s/@$NAME-rw/@$NAME-$1/")?sslmode=require" -XAtqc "$2"; }
"#;
/// A client gives up on a lost node after this time, which allows for one repeated SYN.
const SILENCE_LIMIT: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(50);

/// A shell in which `$NAME` is the release, and `sql rw|ro|... STATEMENT` connects as the application.
pub(super) struct Release(Shell);

impl Deref for Release {
    type Target = Shell;

    fn deref(&self) -> &Shell {
        &self.0
    }
}

impl Release {
    /// It does not exist yet.
    pub fn named(shell: &Shell, name: &str) -> Self {
        let mut shell = shell.clone();
        shell.prelude += FUNCTIONS;
        shell.variables.insert("NAME", name.to_owned());
        Self(shell)
    }

    pub fn install(shell: &Shell, name: &str, options: &str) -> Result<Self> {
        let it = Self::named(shell, name);
        it.run(&format!(
            "helm install $NAME \"$CHART\" {options} --set image=howdah-test:17; applied"
        ))?;
        Ok(it)
    }

    /// The same release, which counts as settled although it has a problem with this text.
    pub fn tolerating(&self, problem: &str) -> Self {
        let mut shell = self.0.clone();
        shell.variables.insert("TOLERATED", problem.to_owned());
        Self(shell)
    }

    /// The default way to wait, since Helm 4.1, sometimes fails on objects that are still being deleted.
    pub fn uninstall(&self) -> Result<()> {
        self.run("helm uninstall $NAME --wait=legacy --cascade foreground").map(drop)
    }

    pub fn client(&self, service: &str) -> Result<Config> {
        let login = format!(
            "echo host=$(address {service}) user=app password=$(secret $NAME-app password) sslmode=require channel_binding=disable"
        );
        let mut config: Config = self.run(&login)?.parse()?;
        config.connect_timeout(SILENCE_LIMIT).tcp_user_timeout(SILENCE_LIMIT);
        config.keepalives_idle(SILENCE_LIMIT).keepalives_interval(SILENCE_LIMIT);
        Ok(config)
    }

    /// Waits until Kubernetes and Howdah both report that all members serve. Each standby must be synchronous, unless it is in
    /// the leader's zone.
    pub async fn settle(&self) -> Result<()> {
        let line = r#"kubectl get pods -l "app.kubernetes.io/instance=$NAME,app.kubernetes.io/component!=job" -o json |
                jq -e 'all(.items[]; (.metadata.deletionTimestamp | not) and any(.status.conditions[]; .type == "Ready" and .status == "True"))'
            howdah list -o json | jq -c '[(.summary | .state == "healthy" or .state == "problem" and (.details[0] | contains(env.TOLERATED // "(none)"))),
                ([.members[] | select(.role | endswith("Leader")).tags.zone // empty] as $near |
                    all(.members[]; .role != "Replica" or IN(.tags.zone; $near[])))], .summary'"#;
        self.eventually(line, "[true,true]").await
    }

    /// After a change of leader, the supporters must first be reliable for a while.
    pub async fn await_early_elections(&self) -> Result<()> {
        self.eventually("howdah list | grep -E 'within about [12] s'", "").await
    }

    /// While this happens, a client writes through `NAME-rw`, with a new connection each time. No acknowledged row may be
    /// lost, and no two servers may be primaries. Returns the longest time without a write, and the failed connections.
    pub async fn observe(
        &self,
        what: &str,
        action: impl AsyncFnOnce(&ProxyClients) -> Result<()>,
    ) -> Result<(Duration, Vec<String>)> {
        let (config, (stop, stopped)) = (self.client("$NAME-rw")?, oneshot::channel());
        let primaries = tokio::spawn(watch_primaries(self.test_env.dir.join("k/volumes"), stopped));
        let clients = ProxyClients::with_configs([config.clone()], PAUSE);
        clients.wait_for_writes(5).await?;
        let began = Instant::now();
        action(&clients).await?;
        self.settle().await?;
        clients.wait_for_writes(5).await?;
        let (attempts, _) = (clients.finish().await, stop.send(()));
        primaries.await??;
        check_rows(&config, &attempts).await?;
        let gap = longest_gaps(&attempts, &[began]).pop().context("no write")?;
        let failed: Vec<String> =
            connection_errors(&attempts).into_iter().map(Into::into).collect();
        let (seconds, count, total) = (gap.as_secs_f64(), failed.len(), attempts.len());
        println!("{what}: {seconds:.1} s without writes; {count} of {total} connections failed");
        Ok((gap, failed))
    }

    /// A planned operation fails no new connection.
    pub async fn planned(&self, what: &str, line: &str) -> Result<()> {
        let (_, failed) = self.observe(what, async |_| self.run(line).map(drop)).await?;
        ensure!(failed.is_empty(), "{what}: {failed:?}");
        Ok(())
    }
}

async fn is_primary(session: &Client) -> bool {
    let row = session.query_typed("SELECT pg_is_in_recovery()", &[]).await;
    row.is_ok_and(|rows| !rows[0].get::<_, bool>(0))
}

/// Uses the sockets on the volumes, which also reach a server whose node is cut off.
async fn watch_primaries(volumes: PathBuf, mut stopped: oneshot::Receiver<()>) -> Result<()> {
    let (mut sessions, mut has_seen_one) = (BTreeMap::<PathBuf, Client>::new(), false);
    while tokio::time::timeout(PAUSE, &mut stopped).await.is_err() {
        sessions.retain(|_, it| !it.is_closed());
        for volume in std::fs::read_dir(&volumes)? {
            let socket = volume?.path().join("data.sock");
            if !sessions.contains_key(&socket) {
                let opened = session(Config::new().host_path(&socket).user("app")).await;
                sessions.extend(opened.map(|it| (socket, it)));
            }
        }
        let mut first = None;
        for (socket, session) in &sessions {
            if is_primary(session).await
                && let Some(other) = first.replace(session)
            {
                ensure!(!is_primary(other).await, "{} is a second primary", socket.display());
            }
        }
        has_seen_one |= first.is_some();
    }
    ensure!(has_seen_one, "no primary could be observed");
    Ok(())
}
