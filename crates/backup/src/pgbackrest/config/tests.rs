use std::collections::BTreeMap;

use howdah_config::Config;
use howdah_pgdata::files;

use super::*;

/// `DIR` in the lines of the section is a directory with the files `id`, `secret` and `token`.
fn local(dir: &Path, lines: &str) -> std::result::Result<Local, String> {
    for name in ["id", "secret", "token"] {
        files::overwrite(&dir.join(name), format!("first-{name}\n").as_bytes(), 0o600).unwrap();
    }
    let yaml = format!(
        "scope: s\nname: n1\ninsecure: true\nraft: {{ data_dir: /r, self_addr: '127.0.0.1:7432' }}\n\
         postgresql: {{ data_dir: /d, bin_dir: /b }}\nbackup: {{ {} }}",
        lines.replace("DIR", &text(dir))
    );
    let read = Config::from_text(Path::new("t.yml"), &yaml, 0o600, &BTreeMap::new());
    Ok(Local {
        name: "n1".to_owned(),
        backup: read.map_err(|why| why.to_string())?.0.backup.unwrap(),
        data_dir: "/d".into(),
        postgres_port: 5432,
        superuser: "postgres".to_owned(),
        major: 17,
        has_web_identity: true,
        listen: [127, 0, 0, 1].into(),
        tls: None,
        key: None,
        host: None,
    })
}

const ROLE: &str = "destination_path: 's3://b/p', s3_credentials: { inherit_from_iam_role: true }";

#[test]
fn each_kind_of_store_gets_its_options() {
    let dir = tempfile::tempdir().unwrap();
    let azure = "destination_path: 'azure://c/p', endpoint_url: 'https://blob.example.net', uri_style: host, \
        azure_credentials: { storage_account: a, storage_key_file: DIR/secret }";
    for (lines, expected) in [
        (ROLE.to_owned(), "repo1-s3-key-type=web-id"),
        (format!("{ROLE}, region: cn-north-1"), "repo1-s3-endpoint=s3.cn-north-1.amazonaws.com.cn"),
        (format!("{ROLE}, endpoint_url: 'https://s3.example.net'"), "repo1-s3-uri-style=path"),
        (
            format!("{ROLE}, endpoint_url: 'https://s3.example.net', uri_style: host"),
            "repo1-s3-uri-style=host",
        ),
        (
            format!("{ROLE}, s3_encryption: {{ kms_key_id: alias/db }}"),
            "repo1-s3-kms-key-id=alias/db",
        ),
        (
            format!("{ROLE}, s3_encryption: {{ customer_key_file: DIR/secret }}"),
            "repo1-s3-sse-customer-key=first-secret",
        ),
        (azure.to_owned(), "repo1-azure-uri-style=host"),
        ("file_system: smb".to_owned(), "repo1-type=cifs"),
        ("options: { compress_level: 9 }".to_owned(), "compress-level=9"),
        ("options: { repo-block: false }".to_owned(), "repo1-block=n"),
    ] {
        let text = local(dir.path(), &lines).unwrap().render("s").unwrap();
        let name = expected.split_inclusive('=').next().unwrap();
        assert_eq!(
            text.lines().filter(|line| line.starts_with(name)).collect::<Vec<_>>(),
            [expected]
        );
    }
}

#[test]
fn a_temporary_key_is_read_again() {
    let dir = tempfile::tempdir().unwrap();
    let lines = "destination_path: 's3://b/p', s3_credentials: { access_key_id_file: DIR/id, \
        secret_access_key_file: DIR/secret, session_token_file: DIR/token }";
    let local = local(dir.path(), lines).unwrap();
    files::overwrite(&dir.path().join("token"), b"second", 0o600).unwrap();
    files::remove_if_there(&dir.path().join("secret")).unwrap();
    let text = local.render("s").unwrap();
    assert!(text.contains("secret=first-secret\nrepo1-s3-token=second\n"), "{text}");
}

#[test]
fn options_that_would_lose_backups_or_add_lines_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    for option in [
        "archive-push-queue-max: 1GB",
        "repo_retention_archive: 1",
        "repo2-path: /other",
        "io-timeout: \"1\\nexpire-auto=y\"",
        "'a=b': c",
    ] {
        let refusal = local(dir.path(), &format!("options: {{ {option} }}")).unwrap_err();
        assert!(refusal.contains("backup.options."), "{refusal}");
    }
}

#[test]
fn the_second_store_inherits_the_key_and_the_calendar_but_no_address() {
    let dir = tempfile::tempdir().unwrap();
    let lines = format!(
        "{ROLE}, endpoint_url: 'https://s3.example.net', encryption: AES256, encryption_key_file: DIR/secret, \
         options: {{ compress-level: 6, repo1-storage-port: 9 }}, second: {{ {ROLE}, retention_policy: 90d }}"
    );
    let first = local(dir.path(), &lines).unwrap();
    let backup = *first.backup.second.clone().unwrap();
    let mut settings = howdah_core::Settings::default();
    settings.backup.0 = [("retention_policy", "1d"), ("drill", "0 5 * * *")]
        .map(|(key, text)| (key.into(), text.into()))
        .into();
    let calendar = backup.calendar(&settings);
    assert!(
        calendar.drill.is_some()
            && calendar.retention.as_secs() == 90 * 86_400
            && backup.is_encrypted
    );
    let text = Local { key: backup.key.clone(), backup, ..first }.render("s").unwrap();
    for line in [
        "compress-level=6",
        "cipher-pass=first-secret",
        "lock-path=/d.backup/second",
        "endpoint=s3.us-east-1",
    ] {
        assert!(text.contains(line), "{line}: {text}");
    }
    assert!(!text.contains("storage-port"));
}

#[test]
fn two_stores_must_be_different_places_with_one_key() {
    let dir = tempfile::tempdir().unwrap();
    for (first, second, error) in [
        ("destination_path: /a", "destination_path: /a/", "overlaps"),
        ("destination_path: /a", "destination_path: /c/../a/b", "overlaps"),
        (ROLE, &*format!("{ROLE}, region: eu-west-1"), "overlaps"),
        ("host: n1", "destination_path: /a, host: n2", "only one of the two"),
        ("encryption: AES256", "destination_path: /a, encryption_key_file: DIR/id", "another key"),
        (ROLE, "destination_path: 's3://c/p'", "second.s3_credentials"),
        (ROLE, "retention_policy: 1d", "is missing"),
    ] {
        let why = local(dir.path(), &format!("{first}, second: {{ {second} }}")).unwrap_err();
        assert!(why.contains(error), "{second}: {why}");
    }
}
