//! Draws lines of `pg_hba` and addresses of clients, and compares a real server's answers with those through a proxy.
//!
//! A proxy does not judge clients on its own machine. So the server sees the addresses as 127.x, and the proxy as 10.x, from a
//! PROXY header.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use howdah_config::client_rules;
use howdah_core::Epoch;
use howdah_proxy::route::{Leader, Topology};
use howdah_proxy::{Limits, PortKind, Proxy, ServerRules};
use howdah_tests::programs::plain_server::PlainServer;
use howdah_tests::{Cluster, Options, wait_for};
use proptest::prelude::*;
use proptest::sample::select;
use proptest::strategy::ValueTree as _;
use proptest::test_runner::TestRunner;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpSocket;
use tokio_rustls::TlsConnector;

const USERS: [&str; 3] = ["ann", "bob", "carl"];
/// The last one stands for physical replication.
const DATABASES: [&str; 4] = ["shop", "ann", "other", "replication"];
const CLIENTS: [[u8; 3]; 3] = [[0, 0, 9], [1, 0, 1], [1, 1, 1]];

/// What the server asks for, from the least to the most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Demand {
    Nothing,
    ClearPassword,
    Md5,
    Scram,
    Rejected,
}

fn line() -> impl Strategy<Value = String> {
    let fields = (
        select(&["host", "host", "hostssl", "hostnossl"][..]),
        select(
            &["all", "all", "shop", "shop,ann", "sameuser", "replication", "all,replication"][..],
        ),
        select(&["all", "all", "ann", "ann,bob", "+staff", "\"all\""][..]),
        select(
            &[
                "all",
                "all",
                "NET.0.0.1/32",
                "NET.0.0.0/28",
                "NET.0.0.0/8",
                "NET.1.0.0/16",
                "NET.1.1.0 255.255.255.0",
            ][..],
        ),
        select(&["trust", "password", "md5", "scram-sha-256", "scram-sha-256", "reject"][..]),
    );
    fields.prop_map(|fields| <[&str; 5]>::from(fields).join(" "))
}

struct Clients {
    tls: TlsConnector,
}

impl Clients {
    /// `header` is sent first.
    async fn demand(
        &self,
        (from, to): (Ipv4Addr, SocketAddr),
        header: &str,
        (user, database, has_tls): (&str, &str, bool),
    ) -> Result<Demand> {
        let socket = TcpSocket::new_v4()?;
        socket.bind((from, 0).into())?;
        let mut stream = socket.connect(to).await?;
        stream.set_nodelay(true)?;
        stream.write_all(header.as_bytes()).await?;
        if !has_tls {
            return first_answer(stream, user, database).await;
        }
        stream.write_all(&[0, 0, 0, 8, 4, 210, 22, 47]).await?;
        // This proxy has no certificate for its refusals.
        if stream.read_u8().await? == b'N' {
            return Ok(Demand::Rejected);
        }
        first_answer(self.tls.connect(to.ip().into(), stream).await?, user, database).await
    }
}

async fn first_answer(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    user: &str,
    database: &str,
) -> Result<Demand> {
    let replicates = database == "replication";
    let body =
        format!("\0\x03\0\0user\0{user}\0database\0{database}\0replication\0{replicates}\0\0");
    stream
        .write_all(&[&u32::try_from(body.len() + 4)?.to_be_bytes(), body.as_bytes()].concat())
        .await?;
    let (kind, _length) = (stream.read_u8().await?, stream.read_u32().await?);
    Ok(match (kind, stream.read_u32().await?) {
        (b'R', 0) => Demand::Nothing,
        (b'R', 3) => Demand::ClearPassword,
        (b'R', 5) => Demand::Md5,
        (b'R', 10) => Demand::Scram,
        (b'E', _) => Demand::Rejected,
        other => bail!("unexpected answer: {other:?}"),
    })
}

fn proxy_to(server: SocketAddr) -> Result<(Proxy, SocketAddr)> {
    let limits = Limits {
        hold_timeout: Duration::from_secs(60),
        hold_limit: 100,
        max_connections: 100,
        idle_timeout: None,
        accept_proxy_protocol: true,
        send_proxy_protocol: false,
        read_affinity: false,
    };
    let listen = BTreeMap::from([(PortKind::Write, (Ipv4Addr::LOCALHOST, 0).into())]);
    let proxy =
        Proxy::open(&howdah_proxy::Options { listen, limits, allowlist: Vec::new(), threads: 1 })?;
    let leader = Leader {
        name: "n1".into(),
        address: server.to_string(),
        epoch: Epoch(1),
        until: None,
        open: true,
        why_not: String::new(),
        handing_over: false,
        members_with_old_sessions: Vec::new(),
    };
    proxy.update(&Topology { leader: Some(leader), ..Topology::default() });
    let address = proxy.status().first().context("no port")?.address;
    Ok((proxy, address))
}

// tier: deploy
#[tokio::test]
async fn nobody_gets_in_more_easily_than_directly() -> Result<()> {
    let cluster = Cluster::new("through-proxy", Options::default())?;
    let tls = cluster.members[0].dir.join("tls");
    let files = format!(
        "ssl = on\nssl_cert_file = '{0}/tls.crt'\nssl_key_file = '{0}/tls.key'\n",
        tls.display()
    );
    let server = PlainServer::of_version(&cluster, &cluster.test_env.bin_dir, &files)?;
    server.psql(
        "SET password_encryption = md5; CREATE ROLE staff; CREATE ROLE ann LOGIN PASSWORD 'a' IN ROLE staff; \
         CREATE ROLE bob LOGIN PASSWORD 'b'; CREATE ROLE carl LOGIN PASSWORD 'c' IN ROLE staff",
    )?;
    let config = howdah_pki::unverified::client_config()?;
    let clients = Clients { tls: Arc::new(config).into() };
    let direct = SocketAddr::from((Ipv4Addr::LOCALHOST, server.port));
    let (proxy, proxied) = proxy_to(direct)?;
    let mut logins = Vec::new();
    for user in USERS {
        logins.extend(
            DATABASES.iter().flat_map(|database| [true, false].map(|tls| (user, *database, tls))),
        );
    }

    let mut runner = TestRunner::deterministic();
    let rounds = if std::env::var_os("HOWDAH_TEST_LONG").is_some() { 30 } else { 20 };
    let (mut admitted, mut kept_out) = (0, 0);
    for round in 0..rounds {
        let drawn = prop::collection::vec(line(), 1..7).new_tree(&mut runner);
        let lines = drawn.map_err(|why| anyhow::anyhow!("{why}"))?.current().join("\n");
        let mark = format!("round{round}");
        let next = round + 1;
        let head = format!(
            "local all all trust\nhost all {mark} all password\nhost all round{next} all reject"
        );
        std::fs::write(
            server.dir.join("pg_hba.conf"),
            format!("{head}\n{}\n", lines.replace("NET", "127")),
        )?;
        server.psql("SELECT pg_reload_conf()")?;
        wait_for("the server has the lines", || async {
            let demand =
                clients.demand((Ipv4Addr::LOCALHOST, direct), "", (&mark, &mark, false)).await?;
            ensure!(demand == Demand::ClearPassword);
            Ok(())
        })
        .await?;
        let rules = client_rules(lines.replace("NET", "10").lines(), Vec::new(), false);
        proxy.set_rules("n1".into(), ServerRules::new(rules, Some([10, 0, 0, 1].into())));
        for [b, c, d] in CLIENTS {
            let header = format!("PROXY TCP4 10.{b}.{c}.{d} 10.0.0.1 40000 5000\r\n");
            for login in &logins {
                let directly = clients.demand(([127, b, c, d].into(), direct), "", *login).await?;
                let by_proxy =
                    clients.demand((Ipv4Addr::LOCALHOST, proxied), &header, *login).await?;
                ensure!(
                    by_proxy >= directly,
                    "{login:?} from NET.{b}.{c}.{d}: {by_proxy:?} for {directly:?} with\n{lines}"
                );
                admitted += usize::from(by_proxy < Demand::Rejected);
                kept_out +=
                    usize::from(by_proxy == Demand::Rejected && directly < Demand::Rejected);
            }
        }
    }
    println!(
        "{admitted} logins were admitted, and {kept_out} that the server admits were rejected"
    );
    ensure!(admitted > 0 && kept_out > 0, "the lines do not try both answers");
    cluster.passed();
    Ok(())
}
