//! `howdah ui` in Chromium.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use howdah_tests::process::KillOnDrop;
use howdah_tests::{Cluster, Options};

use super::browser::Browser;
use super::{curl, get, until_shown};

const STATEMENT: &str = "LOCK TABLE t /* <img src=x onerror=alert(1)> */";

fn start_ui(cluster: &Cluster) -> Result<(KillOnDrop, String)> {
    let mut ui = KillOnDrop(cluster.howdah_command(&["ui"]).stdout(Stdio::piped()).spawn()?);
    let mut line = String::new();
    BufReader::new(ui.0.stdout.as_mut().context("no output")?).read_line(&mut line)?;
    Ok((ui, line.trim().strip_prefix("Open ").context("no address")?.to_owned()))
}

fn others_are_refused(cluster: &Cluster, url: &str) -> Result<()> {
    let status = |url: &str, more: &[&str]| {
        curl(url, &[&["-o", "/dev/null", "-w", "%{http_code}"], more].concat())
    };
    let (server, _) = url.trim_end_matches('/').rsplit_once('/').context("no key")?;
    for path in ["/", "/ui/", "/0/", "/0/action?do=pause"] {
        ensure!(status(&format!("{server}{path}"), &["-X", "POST"])? == "403", "{path}");
    }
    let pause = format!("{url}action?do=pause");
    ensure!(status(&pause, &["-X", "POST", "-H", "Origin: http://127.0.0.1:1"])? == "403");
    ensure!(!cluster.howdah(&["audit"])?.contains("pause"));
    Ok(())
}

async fn end_a_blocking_session(cluster: &Cluster, browser: &Browser) -> Result<()> {
    let leader = &cluster.members[cluster.leader().await?];
    let mut psql = cluster.test_env.postgres_command("psql");
    psql.args(["-Xq", "-U", "postgres", "-p", &leader.pg_port.to_string(), "-h"])
        .arg(leader.data.with_extension("sock"));
    let mut blocker = KillOnDrop(psql.stdin(Stdio::piped()).spawn()?);
    writeln!(blocker.0.stdin.as_mut().context("no input")?, "BEGIN;\n{STATEMENT};")?;
    until_shown("1", || {
        leader.psql("SELECT count(*) FROM pg_locks WHERE relation = 't'::regclass")
    })
    .await?;
    let insert =
        |id| Ok(KillOnDrop(leader.psql_command(&format!("INSERT INTO t VALUES ({id})")).spawn()?));
    let _waiters = (1..=4).map(insert).collect::<Result<Vec<_>>>()?;
    browser.shows("#headline", "Clients are waiting for a lock").await?;
    browser.shows("#clients", STATEMENT).await?;
    let of_viewer = get(leader, "/ui/").await?;
    ensure!(
        of_viewer.contains("idle in a transaction") && !of_viewer.contains("LOCK TABLE"),
        "{of_viewer}"
    );
    for (width, scheme) in [(390, "dark"), (1400, "light")] {
        browser.emulate(width, scheme)?;
        browser.screenshot(&format!("ui-blocked-{width}"))?;
        browser.check("the blocked clients")?;
    }
    browser.click("#clients a.button")?;
    browser.shows("main", "pg_terminate_backend").await?;
    browser.screenshot("ui-end-session")?;
    browser.check("the question")?;
    browser.click("form button")?;
    browser.shows("#result", "the session has ended").await?;
    until_shown("4", || leader.psql("SELECT count(*) FROM t")).await?;
    ensure!(cluster.howdah(&["audit"])?.contains("end process"));
    browser.click("a.button")?;
    browser.shows("#headline", "Accepting writes").await.map(drop)
}

// tier: deploy
#[tokio::test]
async fn page_of_the_command_line_acts_and_outlives_its_member() -> Result<()> {
    let mut cluster = Cluster::healthy("ui", Options::default()).await?;
    let (browser, (_ui, url)) = (Browser::start(&cluster.test_env).await?, start_ui(&cluster)?);
    others_are_refused(&cluster, &url)?;
    browser.emulate(1400, "light")?;
    browser.open(&url)?;
    end_a_blocking_session(&cluster, &browser).await?;
    let heading = browser.shows("#members-title", "as seen by").await?;
    let shown = heading.rsplit(' ').next().context("no member")?;
    if cluster.leader().await? != cluster.index(shown)? {
        browser.click(&format!("a[href='action?do=switchover&member={shown}']"))?;
        browser.click("form button")?;
        browser.shows("#result", &format!("{shown} leads")).await?;
        cluster.settle().await?;
        browser.open(&url)?;
    }
    let index = cluster.index(shown)?;
    cluster.members[index].kill_processes();
    browser.shows("#events", &format!("Failover from {shown}")).await?;
    browser.shows("#members", "unreachable").await?;
    browser.screenshot("ui-after-failover")?;
    browser.check("the page after a failover")?;
    browser.click("a[href='action?do=pause']")?;
    browser.click("form button")?;
    browser.shows("#result", "mode is on").await?;
    cluster.check_logs()
}
