use super::*;

#[test]
fn quoted_values_cannot_end_early() {
    assert_eq!(quote("p", r"it's a \ x").unwrap(), r"'it''s a \\ x'");
    for bad in ["a\nport = 1", "a\rb", "a\0b"] {
        assert!(matches!(quote("p", bad), Err(SettingsError::Value { .. })));
    }
    assert_eq!(conninfo_value("10.0.0.1"), "10.0.0.1");
    assert_eq!(conninfo_value("fe80::1"), "fe80::1");
    assert_eq!(conninfo_value(r"a b'c\d"), r"'a b\'c\\d'");
    assert_eq!(conninfo_value(""), "''");
}

#[test]
fn application_name_contains_the_data_id() {
    let name = application_name(&MemberName::from("pg-1"), DataId(0xab)).unwrap();
    assert_eq!(name, "pg-1-00000000000000ab");
    assert_eq!(parse_application_name(&name), Some((MemberName::from("pg-1"), DataId(0xab))));
    for other in
        ["pg-1", "walreceiver", "-00000000000000ab", "a-00000000000000zz", "a-+0000000000000b"]
    {
        assert_eq!(parse_application_name(other), None, "{other}");
    }
    for bad in ["", "naïve", "a b", &"x".repeat(47)] {
        assert!(application_name(&MemberName::from(bad), DataId(1)).is_err(), "{bad:?}");
    }
    assert!(application_name(&MemberName("x".repeat(46)), DataId(1)).unwrap().len() == 63);
}

#[test]
fn promise_removes_wal_sources_and_keeps_target_timeline() {
    let follow = Follow {
        host: "h".into(),
        port: 1,
        application_name: "a".into(),
        slot: None,
        user: "u".into(),
        passfile: None,
        tls: None,
    };
    let promised = Dynamic::follow(follow, Some("cp".into())).promised();
    assert_eq!(promised.upstream, Upstream::Isolated);
    assert_eq!((promised.restore_command, promised.target), (None, TargetTimeline::Latest));
}

fn settings() -> PgSettings {
    PgSettings {
        data_dir: "/pg/main".into(),
        listen: "127.0.0.1".into(),
        port: 5432,
        socket_dir: "/pg/socket".into(),
        cluster_name: "demo".into(),
        major: 15,
        parameters: BTreeMap::new(),
        roles: RoleNames {
            superuser: "postgres".into(),
            replication: "replicator".into(),
            rewind: "rewinder".into(),
        },
        os_user: "postgres".into(),
        ..PgSettings::default()
    }
}

#[test]
fn synchronous_replication_allows_no_weaker_commits() {
    let pinned = |synchronous, value: &str| {
        let parameters = BTreeMap::from([("Synchronous_Commit".to_owned(), value.to_owned())]);
        let settings = PgSettings { parameters, synchronous, ..settings() };
        let pinned = settings.pinned();
        let found = pinned.iter().find(|(name, _)| *name == "synchronous_commit");
        found.map(|(_, value)| value.clone())
    };
    for value in ["off", "local", "remote_write", "on"] {
        assert_eq!(pinned(true, value).as_deref(), Some("on"), "{value}");
    }
    assert_eq!(pinned(true, "remote_apply").as_deref(), Some("remote_apply"));
    assert_eq!(pinned(false, "off"), None);
}

#[test]
fn only_certificate_files_and_ssl_off_replace_the_tls_settings() {
    for (name, value) in [("SSL", "off"), ("ssl", "false"), ("ssl_cert_file", "/a.crt")] {
        assert!(replaces_tls(name, value), "{name}");
    }
    for (name, value) in [("ssl", "on"), ("ssl_min_protocol_version", "TLSv1.3")] {
        assert!(!replaces_tls(name, value), "{name}");
    }
}
