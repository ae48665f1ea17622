//! One configuration for all members, and the variables of the image.

use std::time::Duration;

use howdah_config::{Config, SeparateProxyConfig, Sources};
use howdah_pki::Container;

use super::{add_file, messages};

const BASE: [&str; 5] = [
    "HOWDAH_RAFT_PASSWORD=long-enough-to-be-a-secret",
    "HOWDAH_RAFT_MEMBERS=n1.example.org, N2.example.org:7000, n3=[fd00::3]",
    "HOWDAH_POSTGRESQL_BIN_DIR=/bin",
    "POSTGRES_PASSWORD=hunter2",
    "PGDATA=/volume/data",
];

/// The image on the host n2, with further variables.
fn image(variables: &[&str]) -> Sources {
    let host_name = Some("n2.internal".to_owned());
    let mut sources = Sources { container: Container::Image, host_name, ..Sources::default() };
    let pairs = BASE.iter().chain(variables).filter_map(|it| it.split_once('='));
    sources.take_variables(pairs.map(|(name, value)| (name.into(), value.into())));
    sources
}

fn config(variables: &[&str]) -> Config {
    let result = Config::from_sources(&image(variables));
    assert_eq!(messages(&result), "");
    result.unwrap().0
}

#[test]
fn each_member_finds_itself_in_the_list() {
    let n2 = config(&["HOWDAH_TLS_EXTRA_HOSTS=${NAME}.${DOMAIN},proxy", "DOMAIN=test"]);
    assert_eq!(
        n2.control_addresses(),
        ["N2.example.org:7000", "n1.example.org:7432", "[fd00::3]:7432"]
    );
    assert_eq!(n2.extra_hosts, ["n2.test", "proxy"]);
    assert!(n2.raft.password.is_some() && n2.raft.data_dir.ends_with("volume/raft"));
    let n3 = config(&["HOWDAH_NAME=${POD}", "POD=n3"]);
    assert_eq!(n3.postgresql.connect_address.to_string(), "[fd00::3]:5432");
}

#[test]
fn a_proxy_uses_the_same_variables_and_stops_before_docker_kills_it() {
    let sources = image(&["HOWDAH_NAME=not-a-member", "POSTGRES_PASSWORD="]);
    let (config, _) = SeparateProxyConfig::from_sources(sources).unwrap();
    assert_eq!((config.members.len(), config.proxy.listen.len()), (3, 2));
    assert!(config.proxy.drain_timeout <= Duration::from_secs(5));
}

#[test]
fn the_variables_of_the_official_image_are_defaults() {
    let it = config(&[
        "POSTGRES_USER=app",
        "POSTGRES_INITDB_ARGS=-EUTF8 -k --icu-rules '&a < b,c' -X /wal",
    ]);
    assert_eq!(it.bootstrap.first_contents.database.as_deref(), Some("app"));
    assert_eq!(
        it.bootstrap.initdb,
        ["--encoding=UTF8", "--data-checksums", "--icu-rules=&a < b,c"]
    );
    assert_eq!(it.postgresql.wal_dir, Some("/wal".into()));
    let it = config(&["POSTGRES_USER=app", "HOWDAH_SUPERUSER_USERNAME=own"]);
    assert_eq!(it.postgresql.authentication.superuser.username, "own");
}

#[test]
fn mistakes_are_named() {
    for (variable, expected) in [
        ("HOWDAH_NAME=n4", "has no entry for this member, `n4`"),
        ("HOWDAH_RAFT_MEMBERS=n2.a,n2.b", "several entries"),
        ("HOWDAH_RAFT_MEMBERS=n2,n1 n3", "invalid member `n1 n3`"),
        ("HOWDAH_RAFT_MEMBERS=", "no entry"),
        ("HOWDAH_RAFT_PARTNER_ADDRS=n1:7432", "cannot be combined"),
        ("HOWDAH_RESTAPI_CONNECT_ADDRESS=${POD_IP}:8008", "the variable `POD_IP` is not set"),
        ("HOWDAH_TLS_EXTRA_HOSTS=proxy:5000", "invalid host"),
        ("HOWDAH_CONTAINER=yes", "write true or false"),
        ("POSTGRES_PASSWORD=", "POSTGRES_PASSWORD: is not set"),
        ("POSTGRES_DB_FILE=/dev/zero", "not a regular file"),
        ("POSTGRES_INITDB_ARGS=--locale 'C", "unmatched quote"),
        ("POSTGRES_INITDB_ARGS=-z", "unknown option `-z`"),
    ] {
        let error = Config::from_sources(&image(&[variable])).expect_err(variable).to_string();
        assert!(error.contains(expected) && !error.contains("hunter"), "{variable}: {error}");
    }
}

#[test]
fn a_readable_password_is_only_a_warning_in_a_container() {
    let text = "# mode 0644\nscope: a\nraft: { data_dir: /r }\npostgresql: { data_dir: /d, authentication: { rewind: { password: x } } }";
    for container in [Container::None, Container::Other, Container::Image] {
        let mut sources = Sources { container, ..image(&[]) };
        add_file(&mut sources, "t.yml", text);
        let result = Config::from_sources(&sources);
        assert_eq!(result.is_ok(), container.is_some());
        assert!(messages(&result).contains("all users can read"), "{}", messages(&result));
    }
}

#[test]
fn a_single_container_is_refused_where_that_is_dangerous() {
    let standby = tempfile::tempdir().unwrap();
    std::fs::write(standby.path().join("standby.signal"), "").unwrap();
    for (variable, expected) in [
        ("PATRONI_NAME=n1", "one of several servers"),
        (&format!("PGDATA={}", standby.path().display()), "one of several servers"),
        ("HOWDAH_PROXY_READ_WRITE=*:5000", "as local ones"),
    ] {
        let mut sources = image(&[variable]);
        sources.variables.remove("HOWDAH_RAFT_MEMBERS");
        let error = Config::from_sources(&sources).expect_err(variable).to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn containers_that_share_a_volume_generate_the_same_secrets() {
    let dir = tempfile::tempdir().unwrap();
    let mut sources = Sources { shared_secrets: Some(dir.path().to_owned()), ..image(&[]) };
    assert!(Config::from_sources(&sources).unwrap().0.missing_secrets.is_empty());
    sources.variables.remove("HOWDAH_RAFT_PASSWORD");
    sources.other_variables.remove("POSTGRES_PASSWORD");
    let missing = Config::from_sources(&sources).unwrap().0.missing_secrets;
    assert_eq!(missing.len(), 2);
    let secrets = [(); 2].map(|()| {
        howdah_config::create_secrets(&missing).unwrap();
        let config = Config::from_sources(&sources).unwrap().0;
        [config.raft.password, config.postgresql.authentication.superuser.password]
            .map(|it| it.unwrap().reveal().to_owned())
    });
    let proxy = SeparateProxyConfig::from_sources(sources).unwrap().0;
    let of_proxy = [proxy.password, proxy.superuser.1].map(|it| it.unwrap().reveal().to_owned());
    assert!(secrets[0] == secrets[1] && secrets[0] == of_proxy && of_proxy[0] != of_proxy[1]);
    assert!(of_proxy[1].chars().all(|it| it.is_ascii_hexdigit()));
}

#[test]
fn only_a_container_without_partners_generates_a_secret_of_its_own() {
    let mut sources = image(&[]);
    sources.variables.remove("HOWDAH_RAFT_PASSWORD");
    assert!(messages(&Config::from_sources(&sources)).contains("HOWDAH_RAFT_PASSWORD: is not set"));
    sources.variables.remove("HOWDAH_RAFT_MEMBERS");
    let missing = Config::from_sources(&sources).unwrap().0.missing_secrets;
    assert_eq!(missing, [std::path::Path::new("/volume/data.tls/raft")]);
}

#[test]
fn only_a_member_that_has_run_keeps_a_boolean_as_its_name() {
    let dir = tempfile::tempdir().unwrap();
    let mut sources = image(&[
        "HOWDAH_RAFT_MEMBERS=on=n1,n2,n3",
        &format!("HOWDAH_RAFT_DATA_DIR={}", dir.path().display()),
    ]);
    sources.ask_postgres = true;
    add_file(&mut sources, "t.yml", "name: true");
    let error = Config::from_sources(&sources).unwrap_err().to_string();
    assert!(error.contains("write it in quotes: \"true\""), "{error}");
    std::fs::write(dir.path().join("log"), "").unwrap();
    assert_eq!(Config::from_sources(&sources).unwrap().0.name.as_str(), "on");
}
