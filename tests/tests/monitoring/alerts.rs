//! The alert rules and the dashboard, with Prometheus.

// needs: pgbackrest

use std::collections::BTreeSet;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use howdah_tests::cluster::printed;
use howdah_tests::process::KillOnDrop;
use howdah_tests::test_env::wait_for;
use howdah_tests::{Cluster, Member, Options, backups};
use serde_json::{Value, json};

use super::{curl, get, in_repository};

/// promtool objects to the unit in this name, which is released.
const RELEASED_NAME: &str = "howdah_fence_margin_ms";

fn read(path: &str) -> Result<String> {
    Ok(std::fs::read_to_string(in_repository("deploy/monitoring").join(path))?)
}

struct Prometheus {
    url: String,
    _process: KillOnDrop,
}

impl Prometheus {
    /// The alerts fire after seconds instead of minutes.
    fn start(cluster: &Cluster, targets: &[&Member]) -> Result<Self> {
        let (dir, address) =
            (&cluster.test_env.dir, format!("127.0.0.1:{}", cluster.test_env.port + 60));
        let shortened = |line: &str| {
            line.split_once("for: ")
                .map_or(line.to_owned(), |(indent, _)| format!("{indent}for: 2s"))
        };
        let rules = read("rules.yml")?;
        let rules = rules.lines().map(|line| {
            if line.trim_start().starts_with("for: ") { shortened(line) } else { line.to_owned() }
        });
        std::fs::write(dir.join("rules.yml"), rules.collect::<Vec<_>>().join("\n"))?;
        let targets: Vec<_> =
            targets.iter().map(|it| format!("127.0.0.1:{}", it.rest_port)).collect();
        let config = json!({
            "global": { "scrape_interval": "1s", "evaluation_interval": "1s" },
            "rule_files": ["rules.yml"],
            "scrape_configs": [{ "job_name": "howdah", "static_configs": [{ "targets": targets }] }],
        });
        std::fs::write(dir.join("prometheus.yml"), config.to_string())?;
        let mut command = Command::new("prometheus");
        command.args([
            "--config.file=prometheus.yml",
            "--storage.tsdb.path=samples",
            &format!("--web.listen-address={address}"),
        ]);
        let process = command
            .current_dir(dir)
            .stderr(Stdio::null())
            .spawn()
            .context("run `tools/needs monitoring`")?;
        Ok(Self { url: format!("http://{address}/api/v1/query"), _process: KillOnDrop(process) })
    }

    async fn has_data(&self, query: &str) -> Result<()> {
        let ask = || async {
            let answer: Value = serde_json::from_str(&curl(
                &self.url,
                &["--data-urlencode", &format!("query={query}")],
            )?)?;
            ensure!(answer["data"]["result"][0].is_object(), "{answer}");
            Ok(())
        };
        wait_for(query, ask).await
    }

    async fn fires(&self, alert: &str) -> Result<()> {
        self.has_data(&format!(
            "ALERTS{{alertname='Howdah{alert}',alertstate='firing',severity='critical'}}"
        ))
        .await
    }

    async fn none_pages(&self) -> Result<()> {
        self.has_data(
            "absent(ALERTS{severity='critical'}) and on () count(howdah_writable == 1) == 3",
        )
        .await
    }
}

fn panels() -> Result<Vec<Value>> {
    Ok(serde_json::from_value(
        serde_json::from_str::<Value>(&read("dashboards/howdah.json")?)?["panels"].take(),
    )?)
}

#[test]
fn rules_pass_their_tests_and_each_has_one() -> Result<()> {
    for args in [["check", "config", "prometheus.yml"], ["test", "rules", "rules.test.yml"]] {
        printed(
            Command::new("promtool").args(args).current_dir(in_repository("deploy/monitoring")),
        )?;
    }
    let (tests, manual) =
        (read("rules.test.yml")?, std::fs::read_to_string(in_repository("docs/alerts.md"))?);
    for (_, alert) in read("rules.yml")?.lines().filter_map(|line| line.split_once("- alert: ")) {
        ensure!(
            tests.contains(&format!("\"{alert}\"")) && manual.contains(&format!("`{alert}`")),
            "{alert}"
        );
    }
    Ok(())
}

#[test]
fn panels_are_complete_and_do_not_overlap() -> Result<()> {
    let mut cells = BTreeSet::new();
    for panel in panels()? {
        let texts =
            [&panel["title"], &panel["description"], &panel["fieldConfig"]["defaults"]["unit"]];
        ensure!(
            texts.iter().all(|it| it.is_string()) && panel["datasource"]["uid"] == "${datasource}",
            "{panel}"
        );
        let [x, y, w, h] =
            ["x", "y", "w", "h"].map(|key| panel["gridPos"][key].as_u64().unwrap_or(0));
        for target in panel["targets"].as_array().into_iter().flatten() {
            let count = |part| target["expr"].as_str().unwrap_or_default().matches(part).count();
            ensure!(count("$scope") == count("$namespace"), "{target}");
        }
        ensure!(
            w > 0 && x + w <= 24 && (x..x + w).all(|x| (y..y + h).all(|y| cells.insert((x, y)))),
            "{panel}"
        );
    }
    Ok(())
}

/// Each case has samples, and the values that panels must show for the cluster `pg` in the namespace `db` after ten minutes.
#[test]
fn panels_show_the_right_values() -> Result<()> {
    let (panels, mut tests) = (panels()?, Vec::new());
    for case in serde_json::from_str::<Vec<Value>>(include_str!("dashboard.json"))? {
        let pairs = |object: &Value| object.as_object().cloned().unwrap_or_default();
        let series = pairs(&case["samples"]).into_iter().map(|(series, values)| {
            let namespace = if series.contains("namespace") { "" } else { "namespace='db'," };
            let series = series.replacen('{', &format!("{{{namespace}scope='pg',"), 1);
            json!({ "series": series, "values": values })
        });
        let mut queries = Vec::new();
        for (title, shown) in pairs(&case["panels"]) {
            let panel = panels.iter().find(|panel| panel["title"] == *title).context(title)?;
            let query = panel["targets"][0]["expr"].as_str().context("no query")?;
            let query = query.replace("$namespace", "db").replace("$scope", "pg");
            let samples = pairs(&shown).into_iter();
            let samples =
                samples.map(|(labels, value)| json!({ "labels": labels, "value": value }));
            queries.push(json!({
                "expr": format!("round({})", query.replace("$__range", "1h")),
                "eval_time": "10m",
                "exp_samples": Vec::from_iter(samples),
            }));
        }
        let series = Vec::from_iter(series);
        tests.push(json!({ "name": case["name"], "interval": "1m", "input_series": series, "promql_expr_test": queries }));
    }
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, json!({ "tests": tests }).to_string())?;
    printed(Command::new("promtool").args(["test", "rules"]).arg(file.path())).map(drop)
}

/// A rule for a metric that does not exist could never fire.
async fn check_metrics(cluster: &Cluster) -> Result<()> {
    let (page, file) =
        (get(&cluster.members[0], "/metrics").await?, cluster.test_env.dir.join("metrics"));
    std::fs::write(&file, &page)?;
    let checked = Command::new("promtool")
        .args(["check", "metrics"])
        .stdin(std::fs::File::open(file)?)
        .output()?;
    let complaints =
        String::from_utf8_lossy(&checked.stderr) + String::from_utf8_lossy(&checked.stdout);
    ensure!(
        complaints.lines().all(|line| line.is_empty() || line.starts_with(RELEASED_NAME)),
        "{complaints}"
    );
    let rules = read("rules.yml")?;
    let words = rules.split(|c: char| !c.is_alphanumeric() && !"_:".contains(c));
    for name in words.filter(|word| word.starts_with("howdah_") || word.starts_with("patroni_")) {
        ensure!(page.contains(&format!("# TYPE {name} ")), "{name} is not exported");
    }
    Ok(())
}

// tier: deploy
#[tokio::test]
async fn paging_alerts_fire_and_resolve_and_each_panel_has_data() -> Result<()> {
    let mut cluster = Cluster::new("alerts", Options::default())?;
    backups::configure(&mut cluster, &[])?;
    cluster.start_all().await?;
    // Another cluster with the same name stands for a second primary.
    let mut other = Cluster::new("alerts-other", Options { members: 1, ..Options::default() })?;
    let prometheus = Prometheus::start(
        &cluster,
        &cluster.members.iter().chain(&other.members).collect::<Vec<_>>(),
    )?;
    backups::backed_up(&cluster).await?;
    for target in panels()?.iter().flat_map(|panel| panel["targets"].as_array()).flatten() {
        let query = target["expr"].as_str().context("no query")?;
        prometheus
            .has_data(
                &query
                    .replace("$namespace", "")
                    .replace("$scope", "test")
                    .replace(":1m]", ":1s]")
                    .replace(":15s]", ":1s]")
                    .replace("$__range", "1h")
                    .replace("$__rate_interval", "10s"),
            )
            .await?;
    }
    check_metrics(&cluster).await?;
    prometheus.none_pages().await?;
    other.start(0)?;
    prometheus.fires("TwoPrimaries").await?;
    other.members[0].kill_processes();
    other.passed();
    let leader = cluster.leader().await?;
    for (offset, alerts) in [
        (1, &["NoFailoverCandidate"][..]),
        (2, &["NoPrimary", "QuorumLost"]),
        (0, &["ClusterUnreachable"]),
    ] {
        cluster.members[(leader + offset) % 3].kill_processes();
        for alert in alerts {
            prometheus.fires(alert).await?;
        }
    }
    (0..3).try_for_each(|index| cluster.start(index))?;
    prometheus.none_pages().await?;
    super::until_shown("all members were stopped", || cluster.howdah(&["history"])).await?;
    cluster.check_logs()
}
