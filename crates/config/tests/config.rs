//! Compares the result for each file `config/NAME.yml` and each directory `config/NAME.d` with `config/NAME.out`.
//! `corpus` tests invalid configurations, `properties` random ones, and `page` compares docs/configuration.md with the
//! list of keys.
//!
//! `UPDATE_GOLDENFILES=1` updates the expected files. Check the differences.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

#[path = "config/containers.rs"]
mod containers;
#[path = "config/corpus.rs"]
mod corpus;
#[path = "config/import.rs"]
mod import;
#[path = "config/inputs.rs"]
mod inputs;
#[path = "config/page.rs"]
mod page;
#[path = "config/properties.rs"]
mod properties;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use howdah_config::{Config, ConfigError, Layer, Place, SourceFile, Sources, Warning};

fn fixtures() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/config")
}

/// Adds a file. Lines `# env NAME=VALUE` in it set environment variables, and `# mode 0644` sets its mode.
fn add_file(sources: &mut Sources, name: &str, text: &str) {
    let mut mode = 0o600;
    for line in text.lines().filter_map(|line| line.strip_prefix("# ")) {
        if let Some((key, value)) = line.strip_prefix("env ").and_then(|set| set.split_once('=')) {
            sources.variables.insert(key.to_owned(), value.to_owned());
        } else if let Some(octal) = line.strip_prefix("mode ") {
            mode = u32::from_str_radix(octal, 8).unwrap();
        }
    }
    sources.files.push(SourceFile { path: name.into(), text: text.to_owned(), mode });
}

/// Formats the warnings and errors, one per line.
fn messages(result: &Result<(Config, Vec<Warning>), ConfigError>) -> String {
    let warnings: &[Warning] = match result {
        Ok((_, warnings)) | Err(ConfigError::Invalid { warnings, .. }) => warnings,
        Err(_) => &[],
    };
    let mut out = String::new();
    for warning in warnings {
        writeln!(out, "warning: {warning}").unwrap();
    }
    if let Err(error) = result {
        writeln!(out, "{error}").unwrap();
    }
    out
}

/// Returns the messages about a file or directory, and the resulting configuration.
fn rendered(path: &Path) -> String {
    let name = path.file_name().unwrap().to_str().unwrap();
    let mut sources = Sources { named: name.into(), ..Sources::default() };
    if path.is_dir() {
        for file in files(path, "yml") {
            let file_name = format!("{name}/{}", file.file_name().unwrap().to_str().unwrap());
            add_file(&mut sources, &file_name, &std::fs::read_to_string(file).unwrap());
        }
    } else {
        add_file(&mut sources, name, &std::fs::read_to_string(path).unwrap());
    }
    let result = Config::from_sources(&sources);
    let mut out = messages(&result);
    if let Ok((config, _)) = result {
        writeln!(out, "{config:#?}").unwrap();
    }
    out
}

/// Returns the sorted entries of a directory with this extension.
fn files(dir: &Path, extension: &str) -> Vec<PathBuf> {
    let mut files: Vec<PathBuf> = std::fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.extension().is_some_and(|found| found == extension))
        .collect();
    files.sort();
    files
}

#[test]
fn results_match_the_expected_files() {
    let mut paths = files(&fixtures(), "yml");
    paths.extend(files(&fixtures(), "d"));
    assert!(paths.len() >= 12, "fixtures are missing: {paths:?}");
    let mut wrong = Vec::new();
    for path in paths {
        let name = path.file_name().unwrap().to_str().unwrap();
        let actual = rendered(&path);
        let expected_path = path.with_extension("out");
        if std::env::var_os("UPDATE_GOLDENFILES").is_some() {
            std::fs::write(&expected_path, &actual).unwrap();
        }
        let expected = std::fs::read_to_string(&expected_path).unwrap_or_default();
        if actual != expected {
            wrong.push(format!("{name}: expected\n{expected}\nbut got\n{actual}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

fn load(name: &str) -> Result<Config, ConfigError> {
    let text = std::fs::read_to_string(fixtures().join(name)).unwrap();
    Config::from_text(Path::new(name), &text, 0o600, &BTreeMap::new()).map(|(config, _)| config)
}

#[test]
fn minimal_configuration_has_the_documented_defaults() {
    let config = load("minimal.yml").unwrap();
    assert_eq!(config.bootstrap.settings.ttl(), Duration::from_secs(5));
    assert_eq!(config.handover_timeout, Duration::from_secs(10));
    assert_eq!(config.stop_timeout, Duration::from_secs(60));
    assert_eq!(config.bootstrap.settings.maximum_lag_on_failover_bytes, 1_048_576);
    assert!(config.bootstrap.settings.use_pg_rewind);
    assert_eq!(config.bootstrap.initdb, ["--encoding=UTF8", "--data-checksums"]);
    assert_eq!(config.timings().renew_every, Duration::from_secs(1));
    assert_eq!(config.user, "postgres");
    assert_eq!(config.control_addresses().len(), 3);
}

#[test]
fn short_checkpoint_timeout_in_a_file_for_patroni_is_raised() {
    let config = load("haproxy-invalid.yml").unwrap();
    assert_eq!(config.bootstrap.settings.parameters["checkpoint_timeout"], "30");
    let corrected = load("haproxy-corrected.yml").unwrap();
    assert_eq!(corrected.bootstrap.settings.parameters["checkpoint_timeout"], "15min");
}

#[test]
fn patroni_configuration_with_a_raft_section_is_accepted_with_warnings() {
    let text = std::fs::read_to_string(fixtures().join("store.yml")).unwrap();
    let (config, warnings) =
        Config::from_text(Path::new("store.yml"), &text, 0o600, &BTreeMap::new()).unwrap();
    let warned: Vec<&str> = warnings.iter().map(|warning| warning.key.as_str()).collect();
    for key in [
        "namespace",
        "bootstrap.dcs.loop_wait",
        "bootstrap.dcs.retry_timeout",
        "bootstrap.dcs.postgresql.parameters.wal_keep_segments",
        "bootstrap.pg_hba",
        "bootstrap.users",
        "postgresql.pgpass",
    ] {
        assert!(warned.contains(&key), "no warning about {key}: {warned:?}");
    }
    let hba = &config.bootstrap.settings.pg_hba;
    assert_eq!(hba[1], "host replication replicator shop-1 md5", "PostgreSQL rejects shop-1/32");
    assert!(warnings.iter().all(|warning| !warning.remedy.is_empty()));
}

#[test]
fn cluster_wide_settings_that_do_not_fit_into_a_command_are_rejected() {
    let minimal = std::fs::read_to_string(fixtures().join("minimal.yml")).unwrap();
    let read = |count: usize| {
        let lines: String = (0..count)
            .map(|n| format!("  - host all all 10.{}.{}.0/24 scram-sha-256\n", n / 256, n % 256))
            .collect();
        let text = format!("{minimal}\nbootstrap:\n  pg_hba:\n{lines}");
        Config::from_text(Path::new("t.yml"), &text, 0o600, &BTreeMap::new())
    };
    assert!(read(900).is_ok());
    let error = read(5000).err().map(|error| error.to_string()).unwrap_or_default();
    assert!(error.contains("bytes, but the limit is"), "{error}");
}

#[test]
fn cluster_wide_hba_lists_are_not_merged() {
    let minimal = std::fs::read_to_string(fixtures().join("minimal.yml")).unwrap();
    let (lax, strict) = ("host all all 127.0.0.1/32 trust", "host all all all scram-sha-256");
    let text = format!(
        "{minimal}\nbootstrap:\n  pg_hba: [{lax}]\n  dcs: {{ postgresql: {{ pg_hba: [{strict}] }} }}\n"
    );
    let (config, _) =
        Config::from_text(Path::new("t.yml"), &text, 0o600, &BTreeMap::new()).unwrap();
    assert_eq!(config.bootstrap.settings.pg_hba, [strict]);
}

#[test]
fn tags_that_do_not_fit_into_a_command_are_rejected() {
    let minimal = std::fs::read_to_string(fixtures().join("minimal.yml")).unwrap();
    let read = |length: usize| {
        let text = format!("{minimal}\ntags: {{ note: {} }}\n", "x".repeat(length));
        Config::from_text(Path::new("t.yml"), &text, 0o600, &BTreeMap::new())
    };
    assert!(read(60_000).is_ok());
    let error = read(70_000).err().map(|error| error.to_string()).unwrap_or_default();
    assert!(error.contains("bytes, but the limit is"), "{error}");
}

#[test]
fn files_of_a_directory_are_merged_in_order() {
    let dir = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| std::fs::write(dir.path().join(name), text).unwrap();
    let error = Config::load(dir.path()).unwrap_err().to_string();
    assert!(error.contains("this directory contains no *.yml file"), "{error}");
    write("20-own.yml", "name: n1\npostgresql: {listen: '127.0.0.1:5433'}\n");
    write("10-base.yml", &format!("{HEAD}postgresql: {{data_dir: /d, bin_dir: /b}}\n"));
    write("30-notes.txt", "no: [yaml");
    write(".40-draft.yml", "no: [yaml");
    let (config, _) = Config::load(dir.path()).unwrap();
    assert_eq!((config.postgresql.port, config.files.len()), (5433, 2));
    assert_eq!(config.postgresql.data_dir, Path::new("/d"), "the other keys remain");
    write("50-wrong.yml", "\npostgresql:\n  listen: nowhere:x\n");
    let error = Config::load(dir.path()).unwrap_err().to_string();
    assert!(error.contains("50-wrong.yml:3:11: postgresql.listen"), "{error}");
}

#[test]
fn endless_files_and_invalid_variables_are_rejected() {
    let error = Config::load(Path::new("/dev/zero")).unwrap_err().to_string();
    assert!(error.starts_with("/dev/zero: "), "{error}");
    let error = Config::load(Path::new("/nowhere/at/all.yml")).unwrap_err().to_string();
    assert!(error.contains("/nowhere/at/all.yml does not exist"), "{error}");
    let mut sources = Sources { named: "t.yml".into(), ..Sources::default() };
    let bytes = <std::ffi::OsString as std::os::unix::ffi::OsStringExt>::from_vec(vec![0xff]);
    sources.take_variables([("HOWDAH_SCOPE".into(), bytes)].into_iter());
    let error = Config::from_sources(&sources).unwrap_err().to_string();
    assert!(
        error.contains("environment variable HOWDAH_SCOPE: its value is not valid UTF-8"),
        "{error}"
    );
}

fn explained(key: &str) -> (Layer, Option<String>) {
    let mut sources = Sources { named: "full.yml".into(), ..Sources::default() };
    let text = std::fs::read_to_string(fixtures().join("full.yml")).unwrap();
    add_file(&mut sources, "full.yml", &text);
    let found = Config::explain(&sources, key).unwrap().unwrap_or_else(|| panic!("no key {key}"));
    (found.layer, found.value)
}

#[test]
fn explain_shows_the_origin_but_no_secrets() {
    let line = |layer: &Layer| matches!(layer, Layer::Written(Place::Line { .. }));
    let (layer, value) = explained("name");
    assert_eq!(layer, Layer::Written(Place::Env("HOWDAH_NAME".to_owned())));
    assert_eq!(value.as_deref(), Some("n7"));
    let (layer, value) = explained("ttl");
    assert!(line(&layer), "{layer:?}");
    assert_eq!(value.as_deref(), Some("2500ms"));
    let (layer, value) = explained("postgresql.parameters.pg_stat_statements.max");
    assert!(line(&layer), "{layer:?}");
    assert_eq!(value.as_deref(), Some("5000"));
    assert_eq!(explained("postgresql.parameters.wal_buffers"), (Layer::Default, None));
    let (layer, value) = explained("postgresql.authentication.rewind.password");
    assert!(line(&layer), "{layer:?}");
    assert_eq!(value.as_deref(), Some("(set; not shown)"));
    let (layer, value) = explained("raft.bind_addr");
    assert_eq!((layer, value.as_deref()), (Layer::Default, Some("0.0.0.0:7432")));
}

/// The beginning of a valid configuration. Only the section `postgresql` is missing.
const HEAD: &str = "scope: demo\nname: n1\nraft: {data_dir: /r, self_addr: '127.0.0.1:7432', \
                    partner_addrs: ['127.0.0.1:7433', '127.0.0.1:7434']}\n\
                    tls: {ca: /t/ca.crt, cert: /t/tls.crt, key: /t/tls.key}\n";

#[test]
fn errors_do_not_repeat_misplaced_passwords() {
    for (yaml, expected) in [
        ("authentication: {rewind: {password: ab,s3cret}}", "put it in quotes"),
        ("pg_hba: ['host all all all ldapbindpasswd=s3cret']", "ldapbindpasswd=(not shown)"),
    ] {
        let mut sources = Sources::default();
        add_file(&mut sources, "howdah.yml", &format!("postgresql:\n  {yaml}\n"));
        let shown = messages(&Config::from_sources(&sources));
        assert!(shown.contains(expected) && !shown.contains("s3cret"), "{shown}");
    }
}

fn with_password_file(path: &Path) -> Result<Config, ConfigError> {
    let text = format!(
        "{HEAD}postgresql:\n  data_dir: /d\n  bin_dir: /b\n  authentication:\n    replication: \
         {{username: rep, password_file: {}}}\n",
        path.display()
    );
    Config::from_text(Path::new("t.yml"), &text, 0o600, &BTreeMap::new()).map(|(config, _)| config)
}

#[test]
fn password_file_must_not_be_readable_by_others() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("password");
    assert!(with_password_file(&path).unwrap_err().to_string().contains("cannot be read"));
    std::fs::write(&path, "s3cret\n").unwrap();
    std::fs::set_permissions(&path, PermissionsExt::from_mode(0o644)).unwrap();
    assert!(with_password_file(&path).unwrap_err().to_string().contains("all users can access"));
    std::fs::set_permissions(&path, PermissionsExt::from_mode(0o600)).unwrap();
    let config = with_password_file(&path).unwrap();
    let password = config.postgresql.authentication.replication.password.clone().unwrap();
    assert_eq!(password.reveal(), "s3cret");
    assert!(!format!("{config:?}").contains("s3cret"), "the debug output contains a password");
}

#[test]
fn configuration_with_a_password_must_not_be_readable_by_others() {
    let text = format!(
        "{HEAD}postgresql:\n  data_dir: /d\n  bin_dir: /b\n  authentication:\n    replication: \
         {{password: s3cret}}\n"
    );
    let read = |mode| Config::from_text(Path::new("t.yml"), &text, mode, &BTreeMap::new());
    for (mode, accepted) in [(0o600, true), (0o640, true), (0o644, false), (0o604, false)] {
        match read(mode) {
            Ok(_) => assert!(accepted, "mode {mode:o} is accepted"),
            Err(why) => {
                let why = why.to_string();
                assert!(!accepted && why.contains("chmod o-r") && !why.contains("s3cret"), "{why}");
            }
        }
    }
}

#[test]
fn check_reports_missing_programs_and_unknown_data() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    std::fs::create_dir(&data).unwrap();
    std::fs::write(data.join("holiday.jpg"), "x").unwrap();
    let file = dir.path().join("howdah.yml");
    let text = format!(
        "{HEAD}user: nobody-of-this-name\npostgresql:\n  data_dir: {}\n  bin_dir: {}\n",
        data.display(),
        dir.path().join("bin").display()
    );
    std::fs::write(&file, text).unwrap();
    let (config, _) = Config::load(&file).unwrap();
    let findings: Vec<String> = config.check().iter().map(ToString::to_string).collect();
    let all = findings.join("\n");
    assert!(all.contains("bin/postgres is missing"), "{all}");
    assert!(all.contains("contains files, but no PostgreSQL data"), "{all}");
    assert!(all.contains("tls: cannot read /t/ca.crt"), "{all}");
}
