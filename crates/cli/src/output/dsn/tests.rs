use super::*;

fn target(role: Role) -> Target {
    let hosts = ["10.0.0.1:5432", "[fe80::2]:5433"].map(host_and_port).to_vec();
    let limits = Limits::of(5000, true);
    Target {
        hosts,
        route: Route::Direct,
        limits_sending: true,
        role,
        dbname: "a b".into(),
        username: "o'x".into(),
        verification: None,
        limits,
    }
}

#[test]
fn clients_of_a_patient_cluster_are_patient() {
    let target = Target { limits: Limits::of(30_000, false), ..target(Role::Any) };
    let expected = "connect_timeout=3 keepalives_idle=6 keepalives_interval=6 keepalives_count=4 tcp_user_timeout=24100";
    assert!(render(DsnFormat::Libpq, &target).ends_with(expected));
}

#[test]
fn each_format_names_the_ca() {
    let verification = Some(Verification { ca_file: "/a b;.crt".into(), checks_host: true });
    let target = Target { verification, ..target(Role::Any) };
    for (format, expected) in [
        (DsnFormat::Libpq, " sslmode=verify-full sslrootcert='/a b;.crt' "),
        (DsnFormat::Uri, "&sslmode=verify-full&sslrootcert=%2Fa%20b%3B.crt"),
        (DsnFormat::Jdbc, "&sslmode=verify-full&sslrootcert=%2Fa%20b%3B.crt"),
        (DsnFormat::Npgsql, ";SSL Mode=VerifyFull;Root Certificate=\"/a b;.crt\";"),
    ] {
        assert!(render(format, &target).contains(expected), "{}", render(format, &target));
    }
}

#[test]
fn each_format_quotes_special_characters() {
    let cases = [
        (
            DsnFormat::Libpq,
            "host=10.0.0.1,fe80::2 port=5432,5433 dbname='a b' user='o\\'x' \
             target_session_attrs=read-write connect_timeout=2 keepalives_idle=1 \
             keepalives_interval=1 keepalives_count=2 tcp_user_timeout=2100",
        ),
        (
            DsnFormat::Sqlalchemy,
            "postgresql+psycopg://?host=10.0.0.1,fe80::2&port=5432,5433&dbname=a%20b&user=o%27x\
             &target_session_attrs=read-write&connect_timeout=2&keepalives_idle=1&keepalives_interval=1\
             &keepalives_count=2&tcp_user_timeout=2100",
        ),
        (
            DsnFormat::Uri,
            "postgresql://o%27x@10.0.0.1:5432,[fe80::2]:5433/a%20b?connect_timeout=2\
             &target_session_attrs=read-write",
        ),
        (
            DsnFormat::Jdbc,
            "jdbc:postgresql://10.0.0.1:5432,[fe80::2]:5433/a%20b?targetServerType=primary\
             &connectTimeout=2&tcpKeepAlive=true&sslResponseTimeout=2000&user=o%27x",
        ),
        (
            DsnFormat::Npgsql,
            "Host=10.0.0.1:5432,[fe80::2]:5433;Database=a b;Username=\"o'x\";\
             Target Session Attributes=Primary;Timeout=2;TCP Keepalive=true;TCP Keepalive Time=1;\
             TCP Keepalive Interval=1",
        ),
    ];
    for (format, wanted) in cases {
        assert_eq!(render(format, &target(Role::Primary)), wanted);
    }
}

#[test]
fn npgsql_gets_no_role_for_a_single_host_and_quotes_for_outer_spaces() {
    let hosts = vec![host_and_port("[::1]:5433")];
    let target = Target {
        hosts,
        role: Role::Primary,
        dbname: " a".into(),
        username: "b ".into(),
        ..target(Role::Any)
    };
    let wanted = "Host=[::1]:5433;Database=\" a\";Username=\"b \";Timeout=";
    assert!(render(DsnFormat::Npgsql, &target).starts_with(wanted));
}

#[test]
fn the_zone_of_an_address_is_encoded_in_a_uri() {
    let target = Target { hosts: vec![host_and_port("[fe80::1%eth0]:5432")], ..target(Role::Any) };
    assert!(render(DsnFormat::Uri, &target).contains("@[fe80::1%25eth0]:5432/"));
}

#[test]
fn any_role_needs_no_session_attribute() {
    assert!(!render(DsnFormat::Libpq, &target(Role::Any)).contains("target_session"));
    assert!(render(DsnFormat::Uri, &target(Role::Replica)).contains("prefer-standby"));
}

#[test]
fn a_string_either_leaves_a_failed_machine_or_has_a_warning() {
    use clap::ValueEnum as _;
    for format in DsnFormat::value_variants().iter().copied() {
        let remote = Target { route: Route::Proxy, ..target(Role::Any) };
        let has_limit = render(format, &remote).contains("tcp_user_timeout");
        assert_eq!(advice::warning(format, &remote).is_none(), has_limit, "{format:?}");
        let for_loads = Target { limits_sending: false, ..remote };
        assert!(!render(format, &for_loads).contains("tcp_user_timeout"));
        let local = Target { route: Route::LocalProxy, ..target(Role::Any) };
        let text = render(format, &local);
        // These drivers read no time limit from the string, and wait for a minute or longer.
        let waits = matches!(format, DsnFormat::Asyncpg | DsnFormat::Node);
        assert_ne!(text.contains("imeout=35"), waits, "{text}");
        assert!(!text.contains("tcp_user_timeout"), "{text}");
        assert_eq!((advice::warning(format, &local), advice::note(&local)), (None, None));
    }
}

#[test]
fn only_proxies_share_the_connections_of_a_pool() {
    for (route, is_spread) in [(Route::Direct, false), (Route::Proxy, true)] {
        let target = Target { route, ..target(Role::Any) };
        assert_eq!(render(DsnFormat::Jdbc, &target).contains("&loadBalanceHosts=true"), is_spread);
        assert_eq!(
            render(DsnFormat::Npgsql, &target).contains(";Load Balance Hosts=true"),
            is_spread
        );
    }
}
