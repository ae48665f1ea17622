//! Certificates of the user's CA, for clients and for the server.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};
use howdah_pki::Role;
use howdah_tests::cluster::printed;
use howdah_tests::{Cluster, Options, ask, keys, wait_for};

use super::edit_config;

const DAY: Duration = Duration::from_secs(24 * 3600);

#[tokio::test]
async fn the_users_files_are_used_and_renewed() -> Result<()> {
    let options = Options { members: 2, ..Options::default() };
    let mut cluster = Cluster::healthy("own-certificates", options).await?;
    ask!(cluster, clients_log_in_with_certificates, a_renewed_certificate_is_presented);
    cluster.check_logs()
}

/// Issues a certificate of the CA `company`, and returns its directory.
fn issue(
    cluster: &Cluster,
    company: &str,
    (role, name): (Role, &str),
    lifetime: Duration,
) -> Result<PathBuf> {
    let (env, host) = (&cluster.test_env, cluster.members[0].host.as_str());
    let (ca_dir, dir) = (env.dir.join(company), env.dir.join(format!("{company}-{name}")));
    let ca = match ca_dir.exists() {
        true => howdah_pki::CertificateAuthority::load(&ca_dir)?,
        false => howdah_pki::CertificateAuthority::create(&ca_dir, company, 100 * DAY)?,
    };
    keys::issue_for(&ca, role, name, &[host], &dir, env.user, lifetime)?;
    Ok(dir)
}

fn log_in(cluster: &Cluster, options: &str) -> Result<String> {
    let mut command =
        cluster.members[0].client_command(&format!("postgres {options}"), "SELECT current_user");
    printed(&mut command)
}

fn with_certificate(dir: &Path) -> String {
    format!("sslmode=require sslcert={0}/tls.crt sslkey={0}/tls.key", dir.display())
}

async fn clients_log_in_with_certificates(cluster: &mut Cluster) -> Result<()> {
    let client = issue(cluster, "first", (Role::Viewer, "tester"), DAY)?;
    let file = cluster.test_env.dir.join("clients.crt");
    let (parameter, lines) =
        (format!("ssl_ca_file={}", file.display()), "postgresql.pg_hba=[hostssl all all all cert]");
    let text = edit_config(cluster, &["--dry-run", "--pg", &parameter, "--set", lines])?;
    ensure!(text.contains("no client can log in with a certificate of this CA"), "{text}");
    fs::copy(client.join("ca.crt"), &file)?;
    edit_config(cluster, &["--pg", &parameter, "--set", lines])?;
    wait_for("the client logs in", || async { log_in(cluster, &with_certificate(&client)) })
        .await?;

    // Its certificate does not make a client a member, whatever its name.
    let rules = "SELECT string_agg(DISTINCT auth_method, ',') FROM pg_hba_file_rules \
                 WHERE address = 'all' AND user_name <> '{all}'";
    ensure!(
        cluster.members[0].psql(rules)? == "reject",
        "the members' roles are admitted from anywhere"
    );
    let leader = cluster.leader().await?;
    cluster.make_leader(1 - leader).await?;
    cluster.settle().await?;

    let successor = issue(cluster, "second", (Role::Viewer, "tester"), DAY)?;
    fs::copy(successor.join("ca.crt"), &file)?;
    wait_for("the next CA is trusted", || async { log_in(cluster, &with_certificate(&successor)) })
        .await?;
    ensure!(log_in(cluster, &with_certificate(&client)).is_err(), "the first CA is still trusted");
    edit_config(
        cluster,
        &[
            "--pg",
            "ssl_ca_file=null",
            "--set",
            "postgresql.pg_hba=[host all tester all scram-sha-256]",
        ],
    )
    .map(drop)
}

async fn a_renewed_certificate_is_presented(cluster: &mut Cluster) -> Result<()> {
    let old = issue(cluster, "first", (Role::Member, "db"), Duration::from_secs(1))?;
    let [cert, key] = ["cert", "key"].map(|name| old.join(format!("own.{name}")));
    let copy = |from: PathBuf, to| cluster.test_env.write_private(to, &fs::read_to_string(from)?);
    copy(old.join("tls.crt"), &cert)?;
    copy(old.join("tls.key"), &key)?;
    let files = [("cert", &cert), ("key", &key)]
        .map(|(name, file)| format!("ssl_{name}_file={}", file.display()));
    edit_config(cluster, &["--pg", &files[0], "--pg", &files[1]])?;
    cluster.wait_for_problem(0, "own.cert expires on").await?;

    let new = issue(cluster, "second", (Role::Member, "db"), 90 * DAY)?;
    copy(new.join("tls.crt"), &cert)?;
    cluster.wait_for_problem(0, "own.cert is not in use").await?;
    copy(new.join("tls.key"), &key)?;
    let verifying = format!("sslcert=none sslmode=verify-ca sslrootcert={}/ca.crt", new.display());
    wait_for("the new certificate is presented", || async { log_in(cluster, &verifying) }).await?;
    cluster.wait_for_no_problem(0).await
}
