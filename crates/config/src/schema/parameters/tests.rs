//! Tests of the rules for names and versions.

use super::*;

#[test]
fn names_can_contain_one_dot() {
    for good in ["work_mem", "pg_stat_statements.max"] {
        assert!(is_parameter_name(good), "{good}");
    }
    for bad in ["", "a.b.c", "work mem", "1a", "x'; --", "a."] {
        assert!(!is_parameter_name(bad), "{bad}");
    }
}

#[test]
fn value_is_accepted_if_one_version_accepts_it() {
    // Versions 14 to 16 require at least 1 MB.
    assert_eq!(check_value("maintenance_work_mem", "64"), Ok(()));
    assert!(check_value("maintenance_work_mem", "63").is_err());
    let parameters = BTreeMap::from([
        ("maintenance_work_mem".to_owned(), "64".to_owned()),
        ("promote_trigger_file".to_owned(), String::new()),
        ("io_method".to_owned(), "worker".to_owned()),
        ("pg_stat_statements.max".to_owned(), "anything".to_owned()),
    ]);
    let names = |major| {
        for_major(&parameters, major).into_iter().map(|(name, ..)| name).collect::<Vec<_>>()
    };
    assert_eq!(names(15), ["io_method", "maintenance_work_mem"]);
    assert_eq!(names(18), ["promote_trigger_file"]);
}

/// Includes versions that are not installed on this machine.
#[test]
fn every_version_accepts_the_settings_that_howdah_writes() {
    use howdah_pgdata::conf::settings::{Dynamic, PgSettings, RoleNames, render_conf};
    for major in howdah_pgdata::versions::OLDEST..=howdah_pgdata::versions::NEWEST {
        let settings = PgSettings {
            data_dir: "/pg/main".into(),
            listen: "0.0.0.0".into(),
            port: 5432,
            socket_dir: "/pg/socket".into(),
            cluster_name: "demo".into(),
            major,
            parameters: BTreeMap::new(),
            roles: RoleNames {
                superuser: "postgres".into(),
                replication: "replicator".into(),
                rewind: "rewinder".into(),
            },
            os_user: "postgres".into(),
            synchronous: true,
            ..PgSettings::default()
        };
        let text = render_conf(&settings, &Dynamic::isolated()).expect("renders").text;
        let pairs = text.lines().filter_map(|line| line.split_once(" = "));
        let written: BTreeMap<String, String> = pairs
            .map(|(name, value)| (name.to_owned(), value.trim_matches('\'').to_owned()))
            .collect();
        assert!(written.len() > 35, "{text}");
        for name in written.keys() {
            assert!(table::TABLE.contains_key(name.as_str()), "{name}");
        }
        assert_eq!(for_major(&written, major), []);
    }
}

#[test]
fn controlled_parameters_exist_in_postgresql() {
    let names = IGNORED.iter().chain(REJECTED).map(|(name, _)| *name);
    for name in names.chain(REQUIRED_VALUES.iter().map(|(name, ..)| *name)) {
        assert!(table::TABLE.contains_key(name), "{name}");
    }
}
