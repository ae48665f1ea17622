//! `howdah pki`: creates, renews and checks certificates.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use serde_json::Value;

/// Returns the exit code and the output.
fn howdah(dir: &Path, words: &str) -> (i32, String) {
    let (code, stdout, stderr) = crate::output(&mut crate::howdah(dir, words.split(' ')));
    (code, stdout + &stderr)
}

fn run(dir: &Path, words: &str) -> String {
    let (code, output) = howdah(dir, words);
    assert_eq!(code, 0, "{words}: {output}");
    output
}

fn mode(path: &Path) -> u32 {
    std::fs::metadata(path).unwrap().permissions().mode() & 0o777
}

#[test]
fn ca_issues_and_renews_certificates() {
    let dir = tempfile::tempdir().unwrap();
    let at = |name: &str| dir.path().join(name);
    run(dir.path(), "pki init --scope demo");
    let output = run(dir.path(), "pki issue member n1 --host 10.0.0.1 --host n1.example.org");
    assert!(output.contains("pki/n1/tls.key"), "{output}");
    run(dir.path(), "pki issue operator alice --days 1 --out alice");
    assert_eq!((mode(&at("pki/ca.key")), mode(&at("pki/n1/tls.key"))), (0o600, 0o600));
    let status = run(dir.path(), "pki status pki/n1 pki/ca.crt -o json");
    let status: Value = serde_json::from_str(&status).unwrap();
    let holders: Vec<&str> =
        status.as_array().unwrap().iter().map(|one| one["holder"].as_str().unwrap()).collect();
    assert_eq!(holders, ["CN=howdah CA of demo", "member n1 of demo", "CN=howdah CA of demo"]);
    assert_eq!(
        status[1]["hosts"],
        serde_json::json!(["10.0.0.1", "n1.example.org", "localhost", "127.0.0.1"])
    );
    // The same names and hosts, but a new key.
    let before = std::fs::read(at("pki/n1/tls.key")).unwrap();
    run(dir.path(), "pki renew pki/n1 alice");
    assert_ne!(std::fs::read(at("pki/n1/tls.key")).unwrap(), before);
    let status = run(dir.path(), "pki status pki/n1 alice -o json");
    let status: Value = serde_json::from_str(&status).unwrap();
    assert_eq!(
        status[1]["hosts"],
        serde_json::json!(["10.0.0.1", "n1.example.org", "localhost", "127.0.0.1"])
    );
    assert_eq!(status[3]["holder"], "operator alice of demo");
    // A renewal does not add another copy of the CA to ca.crt.
    let ca = std::fs::read_to_string(at("pki/n1/ca.crt")).unwrap();
    assert_eq!(ca.matches("BEGIN CERTIFICATE").count(), 1);
}

#[test]
fn invalid_requests_are_refused_with_a_hint() {
    let dir = tempfile::tempdir().unwrap();
    run(dir.path(), "pki init --scope demo");
    run(dir.path(), "pki issue member n1 --host 10.0.0.1");
    run(dir.path(), "pki init --scope prod --dir other");
    for (words, code, expected) in [
        ("pki init --scope demo", 2, "already exists"),
        ("pki init --scope a/b --dir x", 64, "invalid name"),
        ("pki issue member n1 --host 10.0.0.1", 1, "pki renew pki/n1"),
        ("pki issue member n2 --host 10.0.0.0/8", 2, "invalid host"),
        ("pki issue member n/2", 64, "invalid name"),
        ("pki issue operator ..", 64, "cannot be the name of a directory"),
        ("pki issue operator .", 64, "cannot be the name of a directory"),
        ("pki issue owner x", 64, "owner"),
        ("pki issue viewer x --days 0", 64, "0"),
        ("pki issue viewer x --dir nowhere", 2, "nowhere/ca.crt"),
        ("pki renew pki/n1 --dir other", 1, "this CA belongs to cluster `prod`"),
        ("pki renew nowhere", 2, "nowhere/tls.crt"),
        ("pki status nowhere.crt", 2, "nowhere.crt"),
        ("pki status pki/n1/tls.key", 2, "contains no certificate"),
    ] {
        let (found, output) = howdah(dir.path(), words);
        assert_eq!(found, code, "{words}: {output}");
        assert!(output.contains(expected), "{words}: {output}");
    }
    std::fs::set_permissions(dir.path().join("pki/ca.key"), PermissionsExt::from_mode(0o644))
        .unwrap();
    let (_, output) = howdah(dir.path(), "pki issue viewer x");
    assert!(output.contains("other users can access"), "{output}");
    assert!(!dir.path().join("pki/x").exists());
}

#[test]
fn status_exits_with_0_for_valid_certificates() {
    let dir = tempfile::tempdir().unwrap();
    run(dir.path(), "pki init --scope demo");
    run(dir.path(), "pki issue viewer x --days 1");
    // A new certificate is not due for renewal, even if it is valid for only a day.
    run(dir.path(), "pki status pki/x/tls.crt");
    // Without a path, the command needs a configuration, and there is none.
    let (code, output) = howdah(dir.path(), "pki status");
    assert_eq!(code, 64, "{output}");
}

#[test]
fn invalid_keys_are_reported_before_connecting() {
    let dir = tempfile::tempdir().unwrap();
    let (code, output) = howdah(dir.path(), "list --endpoint 127.0.0.1:1 --keys nowhere");
    assert_eq!(code, 64, "{output}");
    assert!(output.contains("nowhere/ca.crt"), "{output}");
}

#[test]
fn the_machine_of_a_proxy_shows_its_certificates_and_those_of_its_user() {
    let dir = tempfile::tempdir().unwrap();
    for words in ["pki init --scope demo", "pki issue viewer app", "pki issue admin alice"] {
        run(dir.path(), words);
    }
    let keys = dir.path().join("pki/app").display().to_string();
    let file = format!(
        "scope: demo\nraft: {{members: [10.0.0.1]}}\nproxy: {{read_write: '127.0.0.1:5000'}}\n\
         tls: {{ca: {keys}/ca.crt, cert: {keys}/tls.crt, key: {keys}/tls.key}}\n"
    );
    std::fs::write(dir.path().join("proxy.yml"), file).unwrap();
    let status = run(dir.path(), "pki status -c proxy.yml --keys pki/alice");
    assert!(status.contains("viewer app") && status.contains("admin alice"), "{status}");
    assert!(run(dir.path(), "pki ca -c proxy.yml").contains("BEGIN CERTIFICATE"));
}
