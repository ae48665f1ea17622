//! Compares the rendered configuration files with golden files. After an intended change, run with
//! UPDATE_GOLDENFILES=1 and review the difference.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use howdah_core::{DataId, MemberName, Timeline};
use howdah_pgdata::conf::args::postmaster_args;
use howdah_pgdata::conf::hba::{HbaMode, render_hba, render_ident};
use howdah_pgdata::conf::settings::{
    Dynamic, Follow, MemberAddresses, PgSettings, RoleNames, SettingsError, TargetTimeline,
    Upstream, application_name, render_conf,
};

fn settings() -> PgSettings {
    PgSettings {
        data_dir: "/pg/main".into(),
        listen: "0.0.0.0".into(),
        port: 5432,
        socket_dir: "/pg/socket".into(),
        cluster_name: "demo".into(),
        major: 15,
        parameters: BTreeMap::new(),
        addresses: MemberAddresses {
            sources: ["10.0.0.1", "::ffff:10.0.0.2", "fd00::3"]
                .map(|ip| ip.parse().unwrap())
                .into(),
            unresolved: BTreeMap::new(),
        },
        roles: RoleNames {
            superuser: "postgres".into(),
            replication: "replicator".into(),
            rewind: "rewinder".into(),
        },
        os_user: "postgres".into(),
        ..PgSettings::default()
    }
}

fn follow() -> Dynamic {
    let follow = Follow {
        host: "10.0.0.1".into(),
        port: 5432,
        application_name: application_name(&MemberName::from("n2"), DataId(0xfeed)).unwrap(),
        slot: Some("howdah_n2".into()),
        user: "replicator".into(),
        passfile: Some(PathBuf::from("/pg/it's here/main.pgpass")),
        tls: None,
    };
    Dynamic::follow(follow, Some("howdah restore %f %p".into()))
}

fn parameters(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect()
}

/// Compares `actual` with a golden file, or writes it if UPDATE_GOLDENFILES is 1.
fn golden(name: &str, actual: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden").join(name);
    if std::env::var_os("UPDATE_GOLDENFILES").is_some_and(|v| v == "1") {
        std::fs::write(&path, actual).unwrap();
    }
    let expected = std::fs::read_to_string(&path)
        .unwrap_or_else(|e| panic!("{}: {e}; run with UPDATE_GOLDENFILES=1", path.display()));
    assert_eq!(actual, expected, "{name} changed; if this is intended, set UPDATE_GOLDENFILES=1");
}

#[test]
fn conf_of_an_isolated_server() {
    let rendered = render_conf(&settings(), &Dynamic::isolated()).unwrap();
    assert_eq!(rendered.warnings, [""; 0]);
    golden("isolated.conf", &rendered.text);
}

fn tls() -> Option<howdah_pki::Paths> {
    let at = |name: &str| PathBuf::from("/etc/howdah/tls").join(name);
    Some(howdah_pki::Paths { ca: at("ca.crt"), cert: at("tls.crt"), key: at("tls.key") })
}

#[test]
fn servers_and_standbys_verify_certificates() {
    let Upstream::Follow(follow) = follow().upstream else { panic!("no upstream server") };
    let dynamic = Dynamic::follow(Follow { tls: tls(), ..follow }, None);
    for major in [14, 15] {
        let settings = PgSettings { tls: tls(), major, ..settings() };
        let rendered = render_conf(&settings, &dynamic).unwrap();
        golden(&format!("tls-{major}.conf"), &rendered.text);
        golden(&format!("tls-{major}-main.conf"), &rendered.main);
    }
    let settings = PgSettings { tls: tls(), ..settings() };
    golden("tls_hba.conf", &render_hba(HbaMode::ClientsBlocked, &settings).unwrap());
}

#[test]
fn conf_for_each_version() {
    for major in howdah_pgdata::versions::OLDEST..=howdah_pgdata::versions::NEWEST {
        let settings = PgSettings { major, ..settings() };
        let rendered = render_conf(&settings, &follow()).unwrap();
        assert_eq!(rendered.warnings, [""; 0]);
        golden(&format!("follow-{major}.conf"), &rendered.text);
    }
}

#[test]
fn a_copy_of_the_data_directory_does_not_name_the_upstream_server() {
    let rendered = render_conf(&settings(), &follow()).unwrap();
    assert!(rendered.text.contains("primary_conninfo = ''\nprimary_slot_name = ''\n"));
    assert!(!settings().main_file().starts_with(settings().data_dir));
    golden("follow-main.conf", &rendered.main);
}

#[test]
fn conf_with_parameters_of_the_user() {
    let mut settings = settings();
    settings.major = 17;
    settings.parameters = parameters(&[
        ("shared_buffers", "1GB"),
        ("Work_Mem", "it's 4MB \\"),
        ("wal_level", "logical"),
        ("max_wal_senders", "3"),
        ("max_replication_slots", "40"),
        ("wal_sender_timeout", "30s"),
        ("fsync", "off"),
        ("restart_after_crash", "off"),
        ("synchronous_standby_names", "*"),
    ]);
    let rendered = render_conf(&settings, &follow()).unwrap();
    let warnings: String = rendered.warnings.iter().map(|w| format!("warning: {w}\n")).collect();
    golden("user_parameters.conf", &format!("{}\n{warnings}", rendered.text));
}

#[test]
fn conf_with_target_timeline_and_synchronous_standby() {
    let dynamic = Dynamic {
        target: TargetTimeline::Number(Timeline(7)),
        synchronous_standby_names: "ANY 1 (\"n2-000000000000feed\")".into(),
        restore_command: Some("never used while isolated".into()),
        ..Dynamic::default()
    };
    let text = render_conf(&settings(), &dynamic).unwrap().text;
    assert!(text.contains("recovery_target_timeline = '7'\n"));
    assert!(text.contains("synchronous_standby_names = 'ANY 1 (\"n2-000000000000feed\")'\n"));
    assert!(text.contains("restore_command = ''\n"), "an isolated server must not read an archive");
}

#[test]
fn hba_file_for_each_mode() {
    let mut settings = settings();
    golden("clients_blocked_hba.conf", &render_hba(HbaMode::ClientsBlocked, &settings).unwrap());
    golden("open_default_hba.conf", &render_hba(HbaMode::Open, &settings).unwrap());
    settings.hba = vec!["hostssl all all 0.0.0.0/0 scram-sha-256".into(), "# mine".into()];
    golden("open_hba.conf", &render_hba(HbaMode::Open, &settings).unwrap());
    let readers = HbaMode::Readers { has_maps: true };
    assert_eq!(HbaMode::of(&render_hba(readers, &settings).unwrap()), readers);
    let blocked = render_hba(HbaMode::ClientsBlocked, &settings).unwrap();
    assert!(
        !blocked.contains("hostssl"),
        "the user's lines must not apply while clients are blocked"
    );
}

/// PostgreSQL would compare a host name with the result of a reverse lookup.
#[test]
fn members_are_admitted_by_certificate_or_by_ip_address() {
    let tls = howdah_pki::Paths { ca: "/ca".into(), cert: "/cert".into(), key: "/key".into() };
    for (tls, expected) in
        [(None, &["10.0.0.1/32", "fd00::3/128", "10.0.0.2/32"][..]), (Some(tls), &["all"])]
    {
        let text = render_hba(HbaMode::ClientsBlocked, &PgSettings { tls, ..settings() }).unwrap();
        let lines = text.lines().filter(|line| line.contains(" replication \"replicator\" "));
        let mut addresses: Vec<&str> = lines.filter_map(|line| line.split(' ').nth(3)).collect();
        addresses.sort_by_key(|address| expected.iter().position(|one| one == address));
        assert_eq!(addresses, expected);
    }
}

#[test]
fn the_users_timeouts_do_not_apply_to_members() {
    let names = ["wal_sender_timeout", "wal_receiver_timeout", "wal_receiver_status_interval"];
    let parameters = names.map(|name| (name.to_owned(), "0".to_owned())).into();
    let standby =
        render_conf(&PgSettings { parameters, standby_silence_s: 30, ..settings() }, &follow())
            .unwrap();
    assert_eq!(
        standby.main,
        render_conf(&settings(), &follow()).unwrap().main.replace("5s", "30s")
    );
    assert!(
        names
            .iter()
            .all(|name| standby.main.contains(name)
                && standby.text.contains(&format!("{name} = '0'")))
    );
}

#[test]
fn short_timeouts_apply_only_to_members() {
    let primary = render_conf(&settings(), &Dynamic::isolated()).unwrap().text;
    assert!(!primary.contains("wal_sender_timeout") && !primary.contains("wal_receiver_timeout"));
    let standby = render_conf(&settings(), &follow()).unwrap();
    assert!(
        standby.main.contains("-c wal_sender_timeout=5s")
            && standby.main.contains("wal_receiver_timeout")
            && !standby.text.contains("wal_receiver_timeout")
    );
}

#[test]
fn standby_uses_the_last_address_of_a_name_that_cannot_be_resolved() {
    let mut settings = settings();
    settings.addresses.unresolved.insert("pg1".into(), [10, 0, 0, 1].into());
    let Upstream::Follow(leader) = follow().upstream else { panic!("no upstream") };
    let now = Dynamic::follow(Follow { host: "pg1".into(), ..leader }, None);
    let main = render_conf(&settings, &now).unwrap().main;
    assert!(main.contains("host=''pg1,pg1'' hostaddr=''10.0.0.1,''"), "{main}");
}

#[test]
fn wal_is_kept_for_rewinds_unless_the_user_limits_it() {
    let main = |settings| render_conf(&settings, &follow()).unwrap().main;
    assert!(main(settings()).contains("wal_keep_size = '128MB'\ninclude "));
    assert!(
        main(PgSettings { wal_volume_mb: Some(320), ..settings() })
            .contains("wal_keep_size = '20MB'")
    );
    let parameters = BTreeMap::from([("max_slot_wal_keep_size".into(), "32MB".into())]);
    assert!(!main(PgSettings { parameters, ..settings() }).contains("wal_keep_size"));
}

#[test]
fn slots_cannot_fill_a_small_volume() {
    for (wal_volume_mb, limit) in
        [(Some(600), "150MB"), (Some(1 << 20), "8192MB"), (None, "8192MB")]
    {
        let text =
            render_conf(&PgSettings { wal_volume_mb, ..settings() }, &follow()).unwrap().text;
        assert!(text.contains(&format!("max_slot_wal_keep_size = '{limit}'")), "{text}");
    }
}

#[test]
fn ident_file_and_arguments() {
    let mut settings = settings();
    settings.ident = vec!["mymap alice bob".into()];
    golden("ident.conf", &render_ident(HbaMode::Open, &settings).unwrap());
    for at_start in [HbaMode::ClientsBlocked, HbaMode::Readers { has_maps: false }] {
        assert!(!render_ident(at_start, &settings).unwrap().contains("mymap"));
    }
    golden("arguments.txt", &(postmaster_args(&settings).join("\n") + "\n"));
}

#[test]
fn unsafe_values_are_rejected() {
    type Change = fn(&mut PgSettings);
    let changes: [(&str, Change); 9] = [
        ("value", |s| s.parameters = parameters(&[("work_mem", "1\nfsync = off")])),
        ("name", |s| s.parameters = parameters(&[("fsync = off #", "1")])),
        ("socket path", |s| s.socket_dir = format!("/{}", "x".repeat(99)).into()),
        ("relative path", |s| s.socket_dir = "socket".into()),
        ("cluster", |s| s.cluster_name = "a\nb".into()),
        ("role", |s| s.roles.rewind = "x\" trust".into()),
        ("group role", |s| s.roles.replication = "+all".into()),
        ("hba", |s| s.hba = vec!["x\nhost all all all trust".into()]),
        ("os user", |s| s.os_user = "/^.*$".into()),
    ];
    for (what, change) in changes {
        let mut settings = settings();
        change(&mut settings);
        let results: [Result<(), SettingsError>; 3] = [
            render_conf(&settings, &Dynamic::isolated()).map(|_| ()),
            render_hba(HbaMode::Open, &settings).map(|_| ()),
            render_ident(HbaMode::Open, &settings).map(|_| ()),
        ];
        assert!(results.iter().any(Result::is_err), "{what} was accepted");
    }
}
