//! Each way to start a cluster gives settings with which a failover loses nothing.
//!
//! The settings are taken from the file that each way produces, and put on the members of this test, whose network can be cut.
//! Other tests run each way with its own machines.

// tier: deploy
// needs: helm

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use howdah_tests::checks::{check_nothing_lost, start_writer, wait_for_acks_by};
use howdah_tests::net::Net;
use howdah_tests::{Cluster, Options};

use super::Shell;

const DCS: &str = "/bootstrap/dcs";
const CHART: &str = r#"helm template pg "$CHECKOUT/deploy/kubernetes" --set instances=$N | awk '/^  cluster.yml:/ { n++; next } n == 1 { print } n && /^    }/ { n++ }'"#;
const PATRONI: &str = "echo '{scope: a, name: n1, bootstrap: {dcs: {loop_wait: 10}}, postgresql: {data_dir: /srv/data, listen: \"127.0.0.1:5432\"}}' >patroni.yml";

/// The name, the command that prints the file, and the place of the settings in it.
fn ways() -> Vec<(&'static str, String, &'static str)> {
    let init = |members| {
        format!(
            "rm -rf main; howdah init --scope main {members} >/dev/null; cat main/n1/howdah.yml"
        )
    };
    let compose = |file| format!(r#"cat "$CHECKOUT/deploy/compose/{file}""#);
    vec![
        ("a file by hand, and the image", "echo 'scope: main'".to_owned(), DCS),
        ("init with one member", init("n1=127.0.0.1"), DCS),
        ("init with two members", init("n1=127.0.0.1 n2=127.0.0.2"), DCS),
        ("init with three members", init("n1=127.0.0.1 n2=127.0.0.2 n3=127.0.0.3"), DCS),
        ("import", format!("{PATRONI}; howdah import patroni.yml 2>/dev/null || true"), DCS),
        (
            "Compose",
            format!("! {} | grep -i synchronous && echo 'scope: main'", compose("compose.yaml")),
            DCS,
        ),
        ("Compose with a standby", compose("primary-standby/howdah.yml"), DCS),
        ("Compose with one port", compose("patroni-one-port/patroni.yml"), DCS),
        ("Compose with two ports", compose("patroni-two-ports/patroni.yml"), DCS),
        ("the chart with one instance", format!("N=1; {CHART}"), "/settings"),
        ("the chart", format!("N=3; {CHART}"), "/settings"),
    ]
}

#[tokio::test]
async fn a_leader_that_is_cut_off_loses_no_acknowledged_row() -> Result<()> {
    let mut shell = Shell::new("ways")?;
    shell.prelude += &format!("export PATH=$PATH:{}\n", super::kubernetes::TOOLS);
    // Ways with the same settings share a cluster.
    let mut by_settings = BTreeMap::<String, Vec<&str>>::new();
    for (name, command, place) in ways() {
        let text = shell.run(&command).context(name)?;
        let file = howdah_config::cluster::from_yaml(Path::new(name), &text)?;
        ensure!(file.as_object().is_some_and(|keys| !keys.is_empty()), "{name}: no file");
        let settings =
            file.pointer(place).and_then(|found| found.as_object()).into_iter().flatten();
        // The others concern the machines and the logins of that way.
        let relevant = settings
            .filter(|(key, _)| key.starts_with("synchronous") || key.starts_with("failover"));
        by_settings
            .entry(relevant.map(|(key, value)| format!(", {key}: {value}")).collect())
            .or_default()
            .push(name);
    }
    for (nth, (settings, names)) in by_settings.into_iter().enumerate() {
        let options = Options::default().and(&settings);
        cut_off(&format!("way{nth}"), options).await.with_context(|| names.join("; "))?;
    }
    Ok(())
}

async fn cut_off(test: &str, options: Options) -> Result<()> {
    let Some(net) = Net::or_skip()? else { return Ok(()) };
    let mut cluster = Cluster::in_network(test, options, &net)?;
    cluster.start_all().await?;
    let shown = cluster.howdah(&["show-config"])?;
    ensure!(shown.contains("synchronous_mode_strict: true"), "{shown}");
    let leader = cluster.leader().await?;
    let writer = start_writer(&cluster, 50).await?;
    let node = u16::try_from(leader + 1)?;
    net.isolate(node)?;
    wait_for_acks_by(&writer, cluster.other_leader(leader).await?, 20).await?;
    net.heal(node)?;
    cluster.settle().await?;
    check_nothing_lost(&cluster, &writer.finish().await).await?;
    cluster.check_logs()
}
