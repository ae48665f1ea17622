//! TLS versions and cipher suites of a member's ports, tested with OpenSSL.

use std::process::{Command, Stdio};

use anyhow::{Result, ensure};
use howdah_tests::keys::paths;
use howdah_tests::{Cluster, keys, skip};

/// Performs a handshake. Returns the protocol version and the cipher suite, or `None` if it failed.
fn handshake(
    address: &str,
    starttls: bool,
    keys: &[String],
    flags: &[&str],
) -> Result<Option<String>> {
    let mut command = Command::new("openssl");
    command.args(["s_client", "-connect", address, "-brief"]).args(keys).args(flags);
    if starttls {
        command.args(["-starttls", "postgres"]);
    }
    let output = command.stdin(Stdio::null()).output()?;
    let text = String::from_utf8_lossy(&output.stderr).into_owned()
        + &String::from_utf8_lossy(&output.stdout);
    let line = |name: &str| {
        let found = text.lines().find_map(|line| line.strip_prefix(name));
        found.map(|value| value.trim().to_owned())
    };
    match (line("Protocol version:"), line("Ciphersuite:")) {
        (Some(version), Some(suite)) if output.status.success() => {
            Ok(Some(format!("{version} {suite}")))
        }
        _ => Ok(None),
    }
}

/// All TLS 1.2 cipher suites that OpenSSL can offer.
fn suites() -> Result<Vec<String>> {
    let output = Command::new("openssl")
        .args(["ciphers", "-tls1_2", "ALL:COMPLEMENTOFALL:@SECLEVEL=0"])
        .output()?;
    let text = String::from_utf8_lossy(&output.stdout).trim().to_owned();
    let names: Vec<String> =
        text.split(':').filter(|name| !name.starts_with("TLS_")).map(str::to_owned).collect();
    ensure!(names.len() > 30, "openssl offers only {names:?}");
    Ok(names)
}

fn is_secure(suite: &str) -> bool {
    suite.starts_with("ECDHE-")
        && (suite.contains("-GCM-") || suite.contains("CHACHA20"))
        && !suite.contains("PSK")
}

/// The cluster has no token, and uses TLS for REST.
pub(crate) async fn ports_accept_only_tls_1_2_and_1_3_with_secure_cipher_suites(
    cluster: &Cluster,
) -> Result<()> {
    if Command::new("openssl").arg("version").output().is_err() {
        return skip("openssl is not installed");
    }

    let member = &cluster.members[cluster.leader().await?];
    let dir = keys::admin(&cluster.test_env.dir);
    let client = paths(&dir);
    let keys: Vec<String> =
        [("-cert", &client.cert), ("-key", &client.key), ("-CAfile", &client.ca)]
            .iter()
            .flat_map(|(flag, path)| [(*flag).to_owned(), path.display().to_string()])
            .collect();
    let rest = format!("{}:{}", member.host, member.rest_port);
    let pg = format!("{}:{}", member.host, member.pg_port);
    let mut ports = vec![("gRPC", member.control(), false), ("REST", rest, false)];
    if member.psql("SHOW ssl_library")?.is_empty() {
        skip("the port of PostgreSQL, which was built without TLS")?;
    } else {
        ports.push(("PostgreSQL", pg, true));
    }
    let offered = suites()?;
    for (name, address, starttls) in ports {
        let shake = |flags: &[&str]| handshake(&address, starttls, &keys, flags);
        for old in ["-tls1", "-tls1_1"] {
            let found = shake(&[old, "-cipher", "ALL:@SECLEVEL=0"])?;
            ensure!(found.is_none(), "{name}: {old}: {found:?}");
        }
        let newest = shake(&[])?.unwrap_or_default();
        ensure!(newest.starts_with("TLSv1.3"), "{name}: {newest}");
        let mut accepted = Vec::new();
        for suite in &offered {
            let cipher = format!("{suite}:@SECLEVEL=0");
            if let Some(found) = shake(&["-tls1_2", "-cipher", &cipher])? {
                ensure!(found.starts_with("TLSv1.2"), "{name}: {found}");
                accepted.push(suite.clone());
            }
        }
        let insecure: Vec<&String> = accepted.iter().filter(|suite| !is_secure(suite)).collect();
        ensure!(insecure.is_empty(), "{name} accepts insecure cipher suites: {insecure:?}");
        ensure!(!accepted.is_empty(), "{name} accepts no cipher suite of TLS 1.2");
        eprintln!(
            "{name}: {newest}; of {} cipher suites of TLS 1.2: {}",
            offered.len(),
            accepted.join(" ")
        );
    }
    // As long as no token exists, gRPC requires a certificate. This is tested with TLS 1.2, because in TLS 1.3
    // the server rejects the client only after the handshake. `keys[4..]` omits the certificate and its key.
    let without_certificate = handshake(&member.control(), false, &keys[4..], &["-tls1_2"])?;
    ensure!(
        without_certificate.is_none(),
        "gRPC accepts a client without a certificate: {without_certificate:?}"
    );
    Ok(())
}
