//! Controls Chromium with the WebDriver protocol.

use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use howdah_tests::process::KillOnDrop;
use howdah_tests::test_env::TestEnv;
use serde_json::{Value, json};

use super::{curl, in_repository, until_shown};

pub struct Browser {
    session: String,
    /// The body of a request can be too long for an argument.
    body_file: std::path::PathBuf,
    _driver: KillOnDrop,
}

impl Drop for Browser {
    fn drop(&mut self) {
        // This ends Chromium.
        let _ = curl(&self.session, &["-X", "DELETE"]);
    }
}

impl Browser {
    pub async fn start(env: &TestEnv) -> Result<Self> {
        let port = env.port + 60;
        let mut driver = Command::new("chromedriver");
        let driver = driver
            .arg(format!("--port={port}"))
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn();
        let _driver =
            KillOnDrop(driver.context("cannot start chromedriver; run `tools/needs monitoring`")?);
        until_shown("\"ready\":true", || curl(&format!("http://127.0.0.1:{port}/status"), &[]))
            .await?;
        let args = [
            "--headless",
            "--no-sandbox",
            "--disable-gpu",
            "--disable-dev-shm-usage",
            "--hide-scrollbars",
            "--no-proxy-server",
            "--disable-background-networking",
            "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1, EXCLUDE localhost",
        ];
        let wanted = json!({ "goog:chromeOptions": { "args": args }, "goog:loggingPrefs": { "browser": "ALL" } });
        let (session, body_file) =
            (format!("http://127.0.0.1:{port}/session"), env.dir.join("webdriver.json"));
        let mut browser = Self { session, body_file, _driver };
        let created = browser.call("", &json!({ "capabilities": { "alwaysMatch": wanted } }))?;
        browser.session += &format!("/{}", created["sessionId"].as_str().context("no session")?);
        Ok(browser)
    }

    fn call(&self, path: &str, body: &Value) -> Result<Value> {
        std::fs::write(&self.body_file, body.to_string())?;
        let answer = curl(
            &format!("{}{path}", self.session),
            &["--json", &format!("@{}", self.body_file.display())],
        )?;
        let value = serde_json::from_str::<Value>(&answer)?["value"].take();
        ensure!(value["error"].is_null(), "{path}: {}", value["message"]);
        Ok(value)
    }

    fn devtools(&self, command: &str, params: &Value) -> Result<Value> {
        self.call("/goog/cdp/execute", &json!({ "cmd": command, "params": params }))
    }

    pub fn open(&self, url: &str) -> Result<()> {
        self.call("/url", &json!({ "url": url })).map(drop)
    }

    /// Returns the result of the script, or of the promise that it returns.
    pub fn run(&self, script: &str) -> Result<Value> {
        self.call("/execute/sync", &json!({ "script": script, "args": [] }))
    }

    /// Waits until the text of the first element that matches `selector` contains `wanted`.
    pub async fn shows(&self, selector: &str, wanted: &str) -> Result<String> {
        let script = format!(
            "const it = document.querySelector({}); return it.hidden ? '' : it.innerText",
            json!(selector)
        );
        until_shown(wanted, || Ok(self.run(&script)?.as_str().unwrap_or_default().to_owned())).await
    }

    fn element(&self, selector: &str) -> Result<String> {
        let found =
            self.call("/element", &json!({ "using": "css selector", "value": selector }))?;
        let id = found.as_object().and_then(|it| it.values().next()?.as_str());
        Ok(format!("/element/{}", id.context("no element")?))
    }

    pub fn click(&self, selector: &str) -> Result<()> {
        self.call(&format!("{}/click", self.element(selector)?), &json!({})).map(drop)
    }

    pub fn type_in(&self, selector: &str, text: &str) -> Result<()> {
        self.call(&format!("{}/value", self.element(selector)?), &json!({ "text": text })).map(drop)
    }

    /// The messages in the console since the last call.
    pub fn messages(&self) -> Result<Vec<String>> {
        let log = self.call("/se/log", &json!({ "type": "browser" }))?;
        Ok(log.as_array().into_iter().flatten().map(|entry| entry["message"].to_string()).collect())
    }

    /// Fails if the console has a message, axe finds a violation, or the page is wider than the window.
    pub fn check(&self, page: &str) -> Result<()> {
        let messages = self.messages()?;
        ensure!(messages.is_empty(), "{page}: {messages:#?}");
        let axe = std::fs::read_to_string(in_repository("target/axe/axe.min.js"))
            .context("run `tools/needs monitoring`")?;
        let found = "it.violations.flatMap((rule) => rule.nodes.map((node) => `${rule.id}: ${node.html} ${node.failureSummary}`))";
        let result = self.run(&format!(
            "{axe};return axe.run({{ preload: false }}).then((it) => [it.passes.length, {found}])"
        ))?;
        ensure!(result[0].as_u64() > Some(10) && result[1] == json!([]), "{page}: {result:#}");
        let overflow = self.run("return document.documentElement.scrollWidth - innerWidth")?;
        ensure!(overflow == 0, "{page} is {overflow} pixels too wide");
        Ok(())
    }

    pub fn emulate(&self, width: u32, scheme: &str) -> Result<()> {
        self.devtools(
            "Emulation.setDeviceMetricsOverride",
            &json!({ "width": width, "height": 800, "deviceScaleFactor": 1, "mobile": false }),
        )?;
        self.devtools(
            "Emulation.setEmulatedMedia",
            &json!({ "features": [{ "name": "prefers-color-scheme", "value": scheme }] }),
        )
        .map(drop)
    }

    /// Does nothing unless `HOWDAH_TEST_SCREENSHOTS` names a directory.
    pub fn screenshot(&self, name: &str) -> Result<()> {
        use base64::Engine as _;
        let Some(dir) = std::env::var_os("HOWDAH_TEST_SCREENSHOTS") else { return Ok(()) };
        let clip = self.run("return { x: 0, y: 0, scale: 1, width: innerWidth, height: document.body.scrollHeight }")?;
        let image = self.devtools(
            "Page.captureScreenshot",
            &json!({ "captureBeyondViewport": true, "clip": clip }),
        )?;
        let image = base64::engine::general_purpose::STANDARD
            .decode(image["data"].as_str().unwrap_or_default())?;
        std::fs::create_dir_all(&dir)?;
        Ok(std::fs::write(Path::new(&dir).join(format!("{name}.png")), image)?)
    }
}
