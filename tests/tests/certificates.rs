//! Which clients a member's gRPC port accepts, and the replacement of certificates in a running cluster.

// tier: deploy

use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use howdah_pki::ca::{CA_LIFETIME, LIFETIME};
use howdah_pki::{CertificateAuthority, CertificateRequest, Identity, Role, TlsStore, files};
use howdah_rpc::access::Access;
use howdah_rpc::channel::lazy;
use howdah_rpc::control::StatusRequest;
use howdah_rpc::control::control_client::ControlClient;
use howdah_rpc::raft::raft_client::RaftClient;
use howdah_rpc::raft::{HelloRequest, JoinRequest};
use howdah_tests::checks::{LeadershipSnapshot, check_uninterrupted_writes, start_writer};
use howdah_tests::clients::calls::{call_error, check_permissions};
use howdah_tests::keys::{self, SCOPE, issue, paths};
use howdah_tests::net::{self, Net};
use howdah_tests::{Cluster, Options, ask, skip, wait_for};
use tonic::Code;
use tonic::transport::Channel;

use crate::init::member_with_an_expired_certificate_renews_it_at_its_start;
use crate::tls::ports_accept_only_tls_1_2_and_1_3_with_secure_cipher_suites;

/// Issues a certificate for this role and name, and returns its directory.
fn issue_client(
    cluster: &Cluster,
    ca: &CertificateAuthority,
    role: Role,
    name: &str,
) -> Result<PathBuf> {
    let dir = cluster.test_env.dir.join(format!("as-{role}-{name}"));
    issue(ca, role, name, &[], &dir, None)?;
    Ok(dir)
}

fn channel(cluster: &Cluster, index: usize, dir: &Path) -> Result<Channel> {
    let access = Access::Tls(TlsStore::load(paths(dir), None)?);
    Ok(lazy(&cluster.members[index].control(), Duration::from_secs(1), &access)?)
}

#[tokio::test]
async fn only_valid_certificates_are_accepted() -> Result<()> {
    let mut cluster = Cluster::healthy("tls", Options::default()).await?;
    ask!(
        cluster,
        clients_without_a_certificate_of_the_cluster_are_rejected,
        member_cannot_act_for_another_member,
        member_with_an_expired_certificate_renews_it_at_its_start,
        each_call_requires_a_certificate_with_its_role
    );
    cluster.check_logs()
}

#[tokio::test]
async fn ports_are_secure_and_certificates_can_be_replaced() -> Result<()> {
    let mut cluster = Cluster::healthy(
        "tls-rotation",
        Options { rest: ", tls: true".into(), ..Options::default() },
    )
    .await?;
    ask!(
        cluster,
        ports_accept_only_tls_1_2_and_1_3_with_secure_cipher_suites,
        certificates_and_ca_are_replaced_without_interrupting_writes
    );
    cluster.check_logs()
}

/// The calls leave the cluster in any state.
async fn each_call_requires_a_certificate_with_its_role(cluster: &Cluster) -> Result<()> {
    let ca = keys::authority(&cluster.test_env.dir)?;

    let index = (cluster.leader().await? + 1) % 3;
    let mut accepted = 0;
    for role in Role::ALL {
        // No member has the name n9. This does not matter, because only the role is checked here.
        let dir = issue_client(cluster, &ca, role, "n9")?;
        let channel = channel(cluster, index, &dir)?;
        accepted += check_permissions(&channel, None, role).await?;
    }
    ensure!(accepted > 40, "only {accepted} calls were accepted");
    Ok(())
}

async fn clients_without_a_certificate_of_the_cluster_are_rejected(
    cluster: &Cluster,
) -> Result<()> {
    let ca = keys::authority(&cluster.test_env.dir)?;
    let address = cluster.members[0].control();
    let status = "/howdah.control.v1.Control/Status";
    // Without TLS.
    let open = lazy(&address, Duration::from_secs(1), &Access::Insecure)?;
    ensure!(call_error(&open, None, status, true).await.is_some(), "a call without TLS succeeded");
    // A certificate of another CA, for a client that trusts the correct CA.
    let other_ca =
        CertificateAuthority::create(&cluster.test_env.dir.join("other-ca"), SCOPE, CA_LIFETIME)?;
    let dir = issue_client(cluster, &other_ca, Role::Member, "n1")?;
    files::write(&paths(&dir).ca, ca.cert(), 0o644)?;
    let error = call_error(&channel(cluster, 0, &dir)?, None, status, true)
        .await
        .context("a call with a certificate of another CA succeeded")?;
    ensure!(error.code() != Code::PermissionDenied, "the TLS handshake succeeded: {error:?}");
    // The correct CA, but a certificate for another cluster.
    let dir = cluster.test_env.dir.join("other-cluster");
    let identity = Identity::new("prod", Role::Member, "n1")?;
    let request = CertificateRequest { identity, hosts: Vec::new(), lifetime: LIFETIME };
    ca.issue_into(&request, &paths(&dir))?;
    ensure!(
        call_error(&channel(cluster, 0, &dir)?, None, status, true).await.is_some(),
        "a call with a certificate for another cluster succeeded"
    );
    // A certificate that expires after it was loaded.
    let dir = cluster.test_env.dir.join("expired");
    let identity = Identity::new(SCOPE, Role::Admin, "expired")?;
    let lifetime = Duration::from_secs(3);
    ca.issue_into(&CertificateRequest { identity, hosts: Vec::new(), lifetime }, &paths(&dir))?;
    let access = Access::Tls(TlsStore::load(paths(&dir), None)?);
    wait_for("the expired certificate is rejected", || async {
        let fresh = lazy(&address, Duration::from_secs(1), &access)?;
        ensure!(
            call_error(&fresh, None, status, true).await.is_some(),
            "a call with the expired certificate succeeded"
        );
        Ok(())
    })
    .await?;
    // A valid certificate is accepted. The member has logged why it rejected the others.
    let dir = issue_client(cluster, &ca, Role::Viewer, "monitoring")?;
    let error = call_error(&channel(cluster, 0, &dir)?, None, status, true).await;
    ensure!(error.is_none(), "{error:?}");
    ensure!(
        cluster.members[0].log().contains("rejected: TLS:"),
        "the member has not logged the rejected connections"
    );
    Ok(())
}

async fn member_cannot_act_for_another_member(cluster: &Cluster) -> Result<()> {
    let mut client = RaftClient::new(channel(cluster, 0, &cluster.members[1].dir.join("tls"))?);
    let hello = |member: &str| HelloRequest {
        scope: SCOPE.into(),
        member: member.into(),
        ..HelloRequest::default()
    };
    client.hello(hello("n2")).await?;
    let error = client.hello(hello("n3")).await.err().context("n2 acted as n3")?;
    ensure!(error.message().contains("cannot act as member n3"), "{error:?}");
    let join = JoinRequest { scope: SCOPE.into(), member: "n4".into(), ..JoinRequest::default() };
    let error = client.join(join).await.err().context("n2 added member n4")?;
    ensure!(error.code() == Code::PermissionDenied, "{error:?}");
    Ok(())
}

/// Issues new certificates to all members, and lets them trust the CAs in `trusted`. While only some of a member's
/// files are replaced, they do not match, and the member continues to use the old ones.
fn replace_certificates(cluster: &Cluster, ca: &CertificateAuthority, trusted: &str) -> Result<()> {
    for member in &cluster.members {
        let dir = member.dir.join("tls");
        let owner = cluster.test_env.user;
        issue(ca, Role::Member, &member.name, &[&member.host], &dir, owner)?;
        set_trusted_cas(cluster, &dir, trusted)?;
    }
    Ok(())
}

fn set_trusted_cas(cluster: &Cluster, dir: &Path, trusted: &str) -> Result<()> {
    let file = paths(dir).ca;
    files::write(&file, trusted, 0o644)?;
    if let Some((uid, gid)) = cluster.test_env.user {
        std::os::unix::fs::chown(&file, Some(uid), Some(gid))?;
    }
    Ok(())
}

/// Waits until each member has loaded new certificates `times` times.
async fn wait_for_reloads(cluster: &Cluster, times: usize) -> Result<()> {
    wait_for("members load their new certificates", || async {
        for member in &cluster.members {
            let count = member.log().matches("loaded new certificates").count();
            ensure!(count >= times, "{} has loaded new certificates {count} times", member.name);
        }
        Ok(())
    })
    .await
}

async fn certificates_and_ca_are_replaced_without_interrupting_writes(
    cluster: &Cluster,
) -> Result<()> {
    let leader = cluster.leader().await?;
    let leadership = LeadershipSnapshot::take(cluster).await?;
    let writer = start_writer(cluster, 100).await?;
    let old = keys::authority(&cluster.test_env.dir)?;
    // Replace the members' certificates.
    replace_certificates(cluster, &old, old.cert())?;
    wait_for_reloads(cluster, 1).await?;
    // Replace the CA: first the members trust both CAs, then they get certificates of the new one, and at last
    // they trust only the new one.
    let new = CertificateAuthority::create(&cluster.test_env.dir.join("next"), SCOPE, CA_LIFETIME)?;
    let both = format!("{}{}", old.cert(), new.cert());
    for member in &cluster.members {
        set_trusted_cas(cluster, &member.dir.join("tls"), &both)?;
    }
    wait_for_reloads(cluster, 2).await?;
    replace_certificates(cluster, &new, &both)?;
    wait_for_reloads(cluster, 3).await?;
    for member in &cluster.members {
        set_trusted_cas(cluster, &member.dir.join("tls"), new.cert())?;
    }
    wait_for_reloads(cluster, 4).await?;
    // Now only certificates of the new CA are valid.
    let status = "/howdah.control.v1.Control/Status";
    let (old_client, new_client) = (
        issue_client(cluster, &old, Role::Viewer, "old")?,
        issue_client(cluster, &new, Role::Viewer, "new")?,
    );
    files::write(&paths(&old_client).ca, new.cert(), 0o644)?;
    for index in 0..3 {
        let error = call_error(&channel(cluster, index, &new_client)?, None, status, true).await;
        ensure!(error.is_none(), "{error:?}");
        let error = call_error(&channel(cluster, index, &old_client)?, None, status, true).await;
        ensure!(error.is_some(), "the old CA is still trusted");
    }
    check_uninterrupted_writes(&writer, Duration::from_secs(5)).await?;
    writer.finish().await;
    let mut client = ControlClient::new(channel(cluster, leader, &new_client)?);
    let mut response = client.status(StatusRequest { watch: false }).await?.into_inner();
    let after = response.message().await?.context("the member sent no status")?;
    leadership.check_unchanged(cluster, &after)?;
    let log = cluster.members[leader].log();
    ensure!(
        !log.contains("cannot load the certificates"),
        "the leader could not load its certificates"
    );
    Ok(())
}

/// Captures the frames between the members of a network in its router, and searches them for some texts.
struct Sniffer {
    stop: Arc<AtomicBool>,
    thread: std::thread::JoinHandle<Result<(u64, Vec<String>)>>,
}

impl Sniffer {
    /// Only frames between members are searched. Clients may send plain text.
    fn start(net: &Net, texts: Vec<Vec<u8>>) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let members: Vec<[u8; 4]> = (1..=3).map(|node| [10, 77, node, 2]).collect();
        let (router, stopped) = (net.router(), stop.clone());
        let thread = std::thread::spawn(move || {
            net::enter(&router)?;
            // Capture all frames on all interfaces of the namespace, as described in packet(7) for ETH_P_ALL.
            let protocol = socket2::Protocol::from(i32::from(0x0003_u16.to_be()));
            let socket =
                socket2::Socket::new(socket2::Domain::PACKET, socket2::Type::RAW, Some(protocol))?;
            socket.set_read_timeout(Some(Duration::from_millis(100)))?;
            socket.set_recv_buffer_size(64 << 20)?;
            let (mut frames, mut found) = (0, Vec::new());
            let mut bytes = vec![0_u8; 1 << 17];
            while !stopped.load(Ordering::Relaxed) {
                let Ok(count) = (&socket).read(&mut bytes) else { continue };
                let frame = &bytes[..count];
                let address_at =
                    |at: usize| frame.get(at..at + 4).and_then(|part| part.try_into().ok());
                let is_member =
                    |part: Option<[u8; 4]>| part.is_some_and(|one| members.contains(&one));
                // The IPv4 source address is at offset 26, and the destination address at 30.
                if !is_member(address_at(26)) || !is_member(address_at(30)) {
                    continue;
                }
                frames += 1;
                for text in &texts {
                    if frame.windows(text.len()).any(|part| part == text) {
                        found.push(String::from_utf8_lossy(text).into_owned());
                    }
                }
            }
            Ok((frames, found))
        });
        Self { stop, thread }
    }

    fn stop(self) -> Result<(u64, Vec<String>)> {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().map_err(|_| anyhow::anyhow!("the sniffer panicked"))?
    }
}

/// A text that is visible in SQL, WAL and data files.
const MARKER: &str = "read-me-if-you-can";

/// Writes rows that contain [`MARKER`].
fn write(cluster: &Cluster, leader: usize) -> Result<String> {
    let sql = format!(
        "CREATE TABLE IF NOT EXISTS secrets (w text); INSERT INTO secrets SELECT '{MARKER}' \
         FROM generate_series(1, 2000)"
    );
    cluster.members[leader].psql(&sql)
}

/// Shows that the sniffer works: with `ssl: off` it finds the replicated data.
#[tokio::test]
async fn sniffer_reads_replicated_data_without_tls() -> Result<()> {
    let Some(net) = Net::or_skip()? else { return Ok(()) };
    let mut cluster = Cluster::in_network("tls-off", Options::default(), &net)?;
    for member in &mut cluster.members {
        member.parameters = "    ssl: off\n".to_owned();
    }
    cluster.configure()?;
    cluster.start_all().await?;
    let leader = cluster.leader().await?;
    let sniffer = Sniffer::start(&net, vec![MARKER.as_bytes().to_vec()]);
    write(&cluster, leader)?;
    cluster.settle().await?;
    let (frames, found) = sniffer.stop()?;
    ensure!(found.len() > 5, "the text was found only {} times in {frames} frames", found.len());
    cluster.check_logs()
}

#[tokio::test]
async fn traffic_between_members_is_encrypted() -> Result<()> {
    let Some(net) = Net::or_skip()? else { return Ok(()) };
    let mut cluster = Cluster::in_network("tls-sniffer", Options::default(), &net)?;
    // Also search for texts at the start of a PostgreSQL session.
    let texts = [MARKER, "replicator", "rewinder", "application_name", "SCRAM-SHA-256"];
    let sniffer = Sniffer::start(&net, texts.iter().map(|text| text.as_bytes().to_vec()).collect());
    cluster.start_all().await?;
    let first = cluster.leader().await?;
    if cluster.members[first].psql("SHOW ssl_library")?.is_empty() {
        skip("this PostgreSQL was built without TLS")?;
        sniffer.stop()?;
        cluster.passed();
        return Ok(());
    }
    write(&cluster, first)?;
    cluster.settle().await?;
    let sql = "SELECT count(*) FROM pg_stat_replication JOIN pg_stat_ssl USING (pid) \
               WHERE ssl AND client_dn LIKE '%n%'";
    let encrypted = cluster.members[first].psql(sql)?;
    ensure!(encrypted == "2", "{encrypted} instead of 2 standbys stream through TLS");
    // Cause a failover after which the old primary is rewound, then a switchover and a copy. To let the WAL
    // diverge, suspend its senders first.
    for pid in cluster.members[first].psql("SELECT pid FROM pg_stat_replication")?.lines() {
        cluster.members[first].signal(pid.parse()?, nix::sys::signal::Signal::SIGSTOP)?;
    }
    cluster.members[first].psql(&format!(
        "SET synchronous_commit = local; INSERT INTO secrets VALUES ('{MARKER}')"
    ))?;
    cluster.members[first].kill_processes();
    let second = cluster.other_leader(first).await?;
    cluster.start(first)?;
    cluster.settle().await?;
    ensure!(
        cluster.members[first].log().contains("rewinding to"),
        "the old primary was not rewound"
    );
    let third = (second + 1) % 3;
    cluster.switchover(&cluster.members[third].name.clone()).await?;
    cluster.settle().await?;
    cluster.reinit(&cluster.members[second].name.clone()).await?;
    cluster.settle().await?;
    write(&cluster, third)?;
    cluster.settle().await?;
    let (frames, found) = sniffer.stop()?;
    ensure!(frames > 1000, "the sniffer received only {frames} frames");
    ensure!(found.is_empty(), "found in plain text: {:?}", &found[..found.len().min(5)]);
    eprintln!("{frames} frames between members, no plain text");
    cluster.check_logs()
}
