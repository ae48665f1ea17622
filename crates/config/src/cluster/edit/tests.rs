use super::*;
use crate::cluster::shown;

fn patched(current: &Settings, yaml: &str) -> Result<Edited, String> {
    let patch = from_yaml(Path::new("patch"), yaml).unwrap();
    edit(current, Edit::Patch(patch), None).map_err(|errors| errors[0].message())
}

#[test]
fn a_patch_changes_only_its_keys_and_null_restores_the_default() {
    let yaml = "{ttl: 20, synchronous_mode: true, postgresql: {parameters: {Work_Mem: 8MB, log_file_mode: 0640}}}";
    let first = patched(&Settings::default(), yaml).unwrap().settings;
    let second =
        patched(&first, "{ttl: null, postgresql: {parameters: {WORK_MEM: null}}}").unwrap();
    let keys: Vec<String> =
        changes(&first, &second.settings).into_iter().map(|change| change.key).collect();
    assert_eq!(keys, ["postgresql.parameters.work_mem", "ttl"]);
    assert_eq!((first.ttl_ms, second.settings.ttl_ms), (20_000, 5000));
    assert_eq!(second.settings.parameters["log_file_mode"], "0640");
}

#[test]
fn a_patch_can_use_the_spellings_of_patroni() {
    let first = patched(&Settings::default(), "{master_start_timeout: 0, slots: {a: 0}}").unwrap();
    assert_eq!((first.settings.primary_start_timeout_ms, first.settings.slots.len()), (0, 1));
    let second = patched(&first.settings, "{master_start_timeout: null}").unwrap();
    assert_eq!(second.settings.primary_start_timeout_ms, 300_000);
}

#[test]
fn mistakes_name_their_key() {
    for (yaml, expected) in [
        ("{tll: 6}", "tll: unknown key; did you mean `ttl`?"),
        ("{of_another_tool: 6}", "of_another_tool: unknown key"),
        ("{ttl: soon}", "ttl: invalid duration"),
        ("{ttl: 3}", "ttl: ttl 3000 ms is too short"),
        ("{ttl: 5000}", "ttl: is longer than an hour"),
        ("{synchronous_node_count: 0}", "synchronous_node_count: `0` is out of range"),
        (
            "{work_mem: 8MB}",
            "work_mem: unknown key; this key belongs to another section: `postgresql.parameters.work_mem`",
        ),
        (
            "{backup: {destination_path: /b}}",
            "backup.destination_path: unknown key; this is not a cluster-wide setting: set `backup.destination_path` in",
        ),
        ("{postgresql: {parameters: {work_mem: 1}}}", "postgresql.parameters.work_mem: `1` means"),
        (
            "{postgresql: {parameters: {wrok_mem: 8MB}}}",
            "postgresql.parameters.wrok_mem: this parameter does not",
        ),
        ("{postgresql: {parameters: {fsync: off}}}", "postgresql.parameters.fsync: must not be"),
        (
            "{postgresql: {parameters: {max_connections: 7}}}",
            "postgresql.parameters.max_connections: of 7",
        ),
        ("{postgresql: {pg_hba: [host all all]}}", "postgresql.pg_hba: "),
        ("{slots: {Bad: {}}}", "slots.Bad: invalid name"),
        ("{slots: {cdc: {type: logical}}}", "slots.cdc: is not a valid slot"),
        ("{standby_cluster: {host: a}}", "standby_cluster: cannot be added to an existing cluster"),
        ("[1]", "expected a section"),
    ] {
        let found = patched(&Settings::default(), yaml).unwrap_err();
        assert!(found.starts_with(expected), "{yaml}: {found}");
    }
}

#[test]
fn keys_of_patroni_cause_a_warning_only_when_they_are_sent() {
    let first = patched(&Settings::default(), "{ttl: 30, loop_wait: 10}").unwrap();
    let keys: Vec<&str> = first.warnings.iter().map(|finding| finding.key.as_str()).collect();
    assert_eq!(keys, ["ttl", "loop_wait"]);
    assert_eq!(patched(&first.settings, "{synchronous_mode: quorum}").unwrap().warnings, []);
}

#[test]
fn what_show_config_prints_can_be_sent_back_without_losing_secrets() {
    let yaml = "{slots: {a: {}, b: {database: d, plugin: p}}, maximum_lag_on_syncnode: 1MB, postgresql: {\
                parameters: {archive_command: 'PGPASSWORD=s3cret push %p'}, \
                pg_hba: ['host all all all ldap ldapserver=a ldapbasedn=b ldapbindpasswd=s3cret']}}";
    let new_cluster = edit(&Settings::default(), Edit::Replace(json!({})), None).unwrap().settings;
    let current = patched(&new_cluster, yaml).unwrap().settings;
    let mut document = shown(&current);
    assert!(!document.to_string().contains("s3cret"));
    assert_eq!(edit(&current, Edit::Replace(document.clone()), None).unwrap().settings, current);
    document["postgresql"]["parameters"]["archive_command"] = json!("A=1 PGPASSWORD=(not shown)");
    let errors = edit(&current, Edit::Replace(document), None).unwrap_err();
    assert!(errors[0].what.contains("but was changed"), "{errors:?}");
}

#[test]
fn a_change_of_another_key_does_not_confirm_an_inherited_value() {
    let inherited = Settings::default();
    let other = patched(&inherited, "ttl: 10").unwrap().settings;
    assert!(
        other.inherits_off()
            && other.inherits_not_strict()
            && other.asynchronous_subscriptions.is_none()
    );
    let confirmed = patched(&inherited, "synchronous_mode: off").unwrap().settings;
    assert!(!confirmed.inherits_off() && confirmed.inherits_not_strict());
    assert_eq!(changes(&inherited, &confirmed).len(), 1);
}

#[test]
fn a_change_that_locks_out_all_other_machines_causes_a_warning() {
    let pg_hba = crate::cluster::INITIAL_HBA.map(str::to_owned).into();
    let current = Settings { pg_hba, ..Settings::default() };
    for (lines, locks_out) in [
        ("''", true),
        ("null", true),
        ("[local all all peer, host all all 127.0.0.1/32 md5]", true),
        ("[host all all all reject, host replication all all md5]", true),
        ("[host all intern all reject, hostssl app app 10.0.0.0/8 md5]", false),
    ] {
        let edited = patched(&current, &format!("{{postgresql: {{pg_hba: {lines}}}}}")).unwrap();
        let mut warnings = edited.warnings.iter().map(Finding::message);
        assert_eq!(warnings.any(|text| text.contains("no line is left")), locks_out, "{lines}");
    }
}
