//! Configurations for HAProxy and PgBouncer.

use std::fmt::Write as _;

use howdah_config::HostPort;

/// A member as an HAProxy server.
#[derive(Clone, Debug)]
pub struct HaproxyServer {
    pub name: String,
    /// HOST:PORT of its PostgreSQL.
    pub postgres: String,
    /// Host of its REST API, if this is not the host of its PostgreSQL.
    pub rest_host: Option<String>,
    /// Port of its REST API.
    pub rest_port: u16,
    /// Whether its REST API requires TLS.
    pub rest_tls: bool,
}

/// The parameters of a haproxy.cfg.
#[derive(Clone, Debug)]
pub struct Haproxy {
    pub scope: String,
    pub backends: Vec<HaproxyServer>,
    /// The address for connections that write.
    pub write: String,
    /// The address for connections that only read.
    pub read: String,
    /// For each server.
    pub max_connections: u32,
    /// The port of the members' agent check, if they have one.
    pub agent_port: Option<u16>,
}

/// Returns a haproxy.cfg.
pub fn haproxy(wanted: &Haproxy) -> String {
    // Both sections below connect to each server.
    let total = u64::from(wanted.max_connections) * wanted.backends.len() as u64 * 2;
    let mut text = format!(
        "# HAProxy in front of cluster {scope}. When members are added or removed, create this file again\n\
         # with `howdah haproxy config`.\n\
         global\n    maxconn {total}\n\n\
         defaults\n    mode tcp\n    log global\n    retries 2\n    timeout connect 2s\n    \
         timeout client 30m\n    timeout server 30m\n    timeout queue 30s\n    timeout check 1s\n    \
         option clitcpka\n    option srvtcpka\n    option redispatch\n",
        scope = wanted.scope,
    );
    for (name, bind, path, role) in [
        ("primary", &wanted.write, "/primary", "primary"),
        ("replicas", &wanted.read, "/replica", "replica"),
    ] {
        let _ = write!(
            text,
            "\nlisten {scope}_{name}\n    bind {bind}\n    option httpchk OPTIONS {path}\n    \
             http-check expect status 200\n",
            scope = wanted.scope,
        );
        if name == "replicas" {
            text.push_str("    balance leastconn\n");
        }
        // A server that fails its check has usually lost the role of this section, so its sessions are ended.
        text.push_str(
            "    default-server inter 1s fastinter 250ms downinter 500ms fall 2 rise 1 \
             on-marked-down shutdown-sessions",
        );
        if let Some(port) = wanted.agent_port {
            let _ = write!(
                text,
                " agent-check agent-port {port} agent-inter 250ms agent-send \"{role} weight\\n\""
            );
        }
        text.push('\n');
        for server in &wanted.backends {
            // The file with the CA's certificate is not known here. The check sends no secrets.
            let tls = if server.rest_tls { " check-ssl verify none" } else { "" };
            // HAProxy needs a port to know where an IPv6 address ends.
            let rest = |host: &String| HostPort { host: host.clone(), port: server.rest_port };
            let host = server.rest_host.as_ref().map(|host| format!(" addr {}", rest(host)));
            let host = host.unwrap_or_default();
            let _ = writeln!(
                text,
                "    server {} {} maxconn {} check port {}{host}{tls}",
                server.name, server.postgres, wanted.max_connections, server.rest_port
            );
        }
    }
    text
}

/// The parameters of a pgbouncer.ini.
#[derive(Clone, Debug)]
pub struct Pgbouncer {
    /// Host and port of the proxy's read-write port.
    pub proxy: (String, u16),
    /// The address on which PgBouncer listens.
    pub listen: (String, u16),
    /// The directory of PgBouncer's socket.
    pub socket_dir: String,
    /// PgBouncer's file of users and passwords.
    pub auth_file: String,
    /// The role that may use the admin console.
    pub admin: String,
}

/// Returns a pgbouncer.ini.
pub fn pgbouncer(wanted: &Pgbouncer) -> String {
    let (proxy_host, proxy_port) = &wanted.proxy;
    let (host, port) = &wanted.listen;
    let Pgbouncer { socket_dir, auth_file, admin, .. } = wanted;
    let in_yaml = |text: &str| format!("'{}'", text.replace('\'', "''"));
    let address = in_yaml(&format!("{socket_dir}:{port}"));
    let username = in_yaml(admin.split(',').next().unwrap_or_default().trim());
    format!(
        "; PgBouncer in front of Howdah's read-write port. `howdah proxy --pgbouncer` pauses it during planned\n\
         ; maintenance. On a member, add these lines to the member's configuration instead:\n\
         ;   pgbouncer:\n\
         ;     addresses: [{address}]\n\
         ;     username: {username}\n\
         [databases]\n\
         * = host={proxy_host} port={proxy_port}\n\n\
         [pgbouncer]\n\
         listen_addr = {host}\n\
         listen_port = {port}\n\
         unix_socket_dir = {socket_dir}\n\
         auth_type = scram-sha-256\n\
         auth_file = {auth_file}\n\
         admin_users = {admin}\n\
         ; Use TLS if PostgreSQL offers it. Before version 1.20, PgBouncer does not do so by default.\n\
         server_tls_sslmode = prefer\n\
         pool_mode = transaction\n\
         ; Without this, the next client of a session would get what another one has set.\n\
         server_reset_query_always = 1\n\
         ; Most drivers use prepared statements, which need version 1.21. Before version 1.24, also set:\n\
         ; max_prepared_statements = 200\n\
         default_pool_size = 20\n\
         max_client_conn = 1000\n\
         ; While there is no primary, Howdah's proxy holds a connection for up to 30 s.\n\
         server_connect_timeout = 35\n\
         server_login_retry = 1\n\
         query_wait_timeout = 60\n\
         ; Detect a server that has disappeared.\n\
         tcp_keepalive = 1\n\
         tcp_keepidle = 30\n\
         tcp_keepintvl = 5\n\
         tcp_keepcnt = 3\n\
         ; Some drivers set this parameter. Do not add `options`, because their values would be lost silently.\n\
         ignore_startup_parameters = extra_float_digits\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn haproxy_checks_every_member_in_both_sections() {
        let backend = |name: &str| HaproxyServer {
            name: name.into(),
            postgres: format!("{name}:5432"),
            rest_host: (name == "n2").then(|| "fd00::2".to_owned()),
            rest_port: 8008,
            rest_tls: name == "n2",
        };
        let mut wanted = Haproxy {
            scope: "demo".into(),
            backends: vec![backend("n1"), backend("n2")],
            write: "*:5000".into(),
            read: "*:5001".into(),
            max_connections: 100,
            agent_port: None,
        };
        let text = haproxy(&wanted);
        for (name, tls) in [("n1", ""), ("n2", " addr [fd00::2]:8008 check-ssl verify none")] {
            let line = format!("    server {name} {name}:5432 maxconn 100 check port 8008{tls}\n");
            assert_eq!(text.matches(&line).count(), 2, "{text}");
        }
        assert!(text.contains("maxconn 400") && !text.contains("agent-check"), "{text}");
        wanted.agent_port = Some(8009);
        let text = haproxy(&wanted);
        assert!(
            text.contains("agent-port 8009 agent-inter 250ms agent-send \"replica weight\\n\"")
        );
    }

    #[test]
    fn pgbouncer_connects_to_the_proxy() {
        let pair = |host: &str, port: u16| (host.to_owned(), port);
        let text = pgbouncer(&Pgbouncer {
            proxy: pair("127.0.0.1", 5000),
            listen: pair("127.0.0.1", 6432),
            socket_dir: "/run/it's".into(),
            auth_file: "/etc/pgbouncer/userlist.txt".into(),
            admin: "pgbouncer".into(),
        });
        assert!(text.contains("* = host=127.0.0.1 port=5000\n"), "{text}");
        assert!(text.contains("addresses: ['/run/it''s:6432']"), "{text}");
        assert!(text.contains("\nserver_tls_sslmode = prefer\n"), "{text}");
    }
}
