//! The web page in Chromium.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use howdah_tests::programs::separate_proxy::SeparateProxy;
use howdah_tests::test_env::TestEnv;
use howdah_tests::{Cluster, Options};
use nix::sys::signal::Signal;

use super::browser::Browser;
use super::{curl, in_repository, json, until_shown};

const TAG: &str = "<img src=x onerror=alert(1)>";

// tier: deploy
#[tokio::test]
async fn each_state_is_accessible_and_fits_the_window() -> Result<()> {
    let env = TestEnv::new("pages")?;
    let browser = Browser::start(&env).await?;
    std::fs::copy(in_repository("crates/api/src/ui/ui.css"), env.dir.join("ui.css"))?;
    for name in ["ui.js", "icon-ok.svg", "icon-info.svg", "icon-warning.svg", "icon-error.svg"] {
        std::fs::write(env.dir.join(name), "")?;
    }
    // Each check takes about a second, so the states take turns, unless all pictures are wanted.
    let mut looks = [(1400, "light"), (390, "dark"), (1400, "dark"), (390, "light")].iter().cycle();
    let count = if std::env::var_os("HOWDAH_TEST_SCREENSHOTS").is_some() { 4 } else { 1 };
    let pages = std::fs::read_dir(in_repository("crates/api/tests/pages"))?;
    for page in pages.map(|it| Ok(it?.path())).collect::<Result<BTreeSet<_>>>()? {
        let copy = env.dir.join("page.html");
        std::fs::copy(&page, &copy)?;
        browser.open(&format!("file://{}", copy.display()))?;
        for (width, scheme) in looks.by_ref().take(count) {
            let name =
                format!("{}-{width}-{scheme}", page.file_stem().unwrap_or_default().display());
            browser.emulate(*width, scheme)?;
            browser.screenshot(&name)?;
            browser.check(&name)?;
        }
    }
    Ok(std::fs::remove_dir_all(&env.dir)?)
}

async fn sign_in(browser: &Browser, cluster: &Cluster, page: &str, role: &str) -> Result<()> {
    let token = json(cluster, &["token", "create", &format!("{role}1"), "--role", role])?;
    browser.open(&format!("{page}login"))?;
    browser.check("the form")?;
    browser.screenshot("sign-in")?;
    browser.type_in("#token", token["token"].as_str().context("no token")?)?;
    browser.click("button")?;
    browser.shows(".visitor", &format!("{role}1")).await.map(drop)
}

/// Sends the request of a button that the page does not offer.
fn submit(browser: &Browser, action: &str) -> Result<()> {
    let form = format!(
        "Object.assign(document.createElement('form'), {{ method: 'post', action: '{action}' }})"
    );
    browser.run(&format!("document.body.appendChild({form}).submit()")).map(drop)
}

/// The console reports the status of a refused page.
async fn is_refused(browser: &Browser, why: &str) -> Result<()> {
    browser.shows("main", why).await?;
    let messages = browser.messages()?;
    ensure!(messages.iter().all(|message| message.contains("403")), "{messages:?}");
    browser.check(why)
}

async fn only_operators_act(
    browser: &Browser,
    cluster: &Cluster,
    page: &str,
    candidate: &str,
) -> Result<()> {
    let action = format!("{page}action?do=switchover&member={candidate}");
    sign_in(browser, cluster, page, "viewer").await?;
    ensure!(browser.run("return document.querySelectorAll('a[href^=action]').length")? == 0);
    submit(browser, &action)?;
    is_refused(browser, "requires the role operator").await?;
    sign_in(browser, cluster, page, "operator").await?;
    let other_site = cluster.test_env.dir.join("other-site.html");
    std::fs::write(&other_site, "<!doctype html><title>Another site</title><body>")?;
    browser.open(&format!("file://{}", other_site.display()))?;
    submit(browser, &action)?;
    is_refused(browser, "another site").await?;
    ensure!(
        !cluster.howdah(&["audit"])?.contains("switch over"),
        "a refused request has reached the runner"
    );
    browser.open(page)?;
    browser.screenshot("operator")?;
    browser.click(&format!("a[href='action?do=switchover&member={candidate}']"))?;
    browser.shows("main", &format!("howdah switchover --candidate {candidate}")).await?;
    browser.screenshot("preconditions")?;
    browser.check("the preconditions")?;
    browser.click("form button")?;
    browser.shows("#result", &format!("{candidate} leads")).await?;
    browser.screenshot("result")?;
    browser.check("the result")?;
    for (action, result) in
        [("pause", "mode is on"), ("resume", "mode is off"), ("restart&member=n3", "restarted")]
    {
        browser.open(&format!("{page}action?do={action}"))?;
        browser.click("form button")?;
        browser.shows("#result", result).await?;
    }
    browser.open(page)?;
    browser.shows("#events", "operator1").await?;
    cluster.howdah(&["token", "revoke", "operator1"])?;
    browser.shows(".visitor", "Sign in").await.map(drop)
}

fn start_proxy(cluster: &Cluster) -> Result<(SeparateProxy, String)> {
    let proxy = SeparateProxy::start(cluster)?;
    let page = format!("http://127.0.0.1:{}/ui/", proxy.rest_port);
    Ok((proxy, page))
}

// tier: deploy
#[tokio::test]
async fn page_follows_a_failover_and_only_operators_act() -> Result<()> {
    let options = Options { extra: format!("tags: {{ note: '{TAG}' }}\n"), ..Options::default() };
    let mut cluster = Cluster::healthy("page", options).await?;
    let browser = Browser::start(&cluster.test_env).await?;
    let (_proxy, proxy_page) = start_proxy(&cluster)?;
    let (old, page_of) = (cluster.leader().await?, |it: &howdah_tests::Member| {
        format!("http://127.0.0.1:{}/ui/", it.rest_port)
    });
    let (page, old_name) =
        (page_of(&cluster.members[(old + 1) % 3]), cluster.members[old].name.clone());
    browser.emulate(1400, "light")?;
    browser.open(&page)?;
    browser.shows("#summary", "no acknowledged write is lost").await?;
    browser.shows("#members", TAG).await?;
    browser.click("#epoch-1 summary")?;
    browser.run("window.states = new Set(); setInterval(() => states.add(document.querySelector('main').dataset.state), 50)")?;
    // While the guard sends beats, no election begins before the page shows a late leader.
    cluster.members[old].signal(cluster.members[old].agent()?, Signal::SIGSTOP)?;
    until_shown("leader_not_responding", || Ok(browser.run("return [...states]")?.to_string()))
        .await?;
    cluster.members[old].kill_processes();
    browser.shows("#events", &format!("Failover from {old_name}")).await?;
    browser.shows("#headline", "Accepting writes").await?;
    let is_open = browser.run("return document.querySelector('#epoch-1 details').open")?;
    ensure!(is_open == true, "an update of the page has closed the details");
    browser.check("the page after a failover")?;
    until_shown(&format!("Failover from {old_name}"), || curl(&proxy_page, &[])).await?;
    cluster.start(old)?;
    cluster.settle().await?;
    until_shown("Quorum Standby", || {
        Ok(json(&cluster, &["list"])?["members"][old]["role"].to_string())
    })
    .await?;
    only_operators_act(&browser, &cluster, &page, &old_name).await?;
    cluster.members[(old + 1) % 3].kill_processes();
    browser.shows("#disconnected", "out of date").await?;
    browser.screenshot("disconnected")?;
    // The failed connections.
    browser.messages()?;
    browser.open(&proxy_page)?;
    browser.shows("#members", "unreachable").await?;
    browser.check("the page of a proxy")?;
    cluster.check_logs()
}
