//! What the cluster of Patroni has beyond the manual's example, and the checks that it keeps it.

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;

use anyhow::{Result, ensure};
use howdah_pki::Role;
use howdah_tests::cluster::printed;
use howdah_tests::patroni::{Node, Patroni, program};
use howdah_tests::{Cluster, keys};

/// These name Howdah's files and the members.
const OWN_NAMES: [&str; 6] = [
    "config_file",
    "hba_file",
    "ident_file",
    "primary_conninfo",
    "primary_slot_name",
    "unix_socket_directories",
];

/// Gives the members host names, their own certificates, and values that Patroni ignores in a member's file.
pub fn configure(cluster: &Cluster, patroni: &Patroni) -> Result<()> {
    let (env, mut hosts) = (&cluster.test_env, "127.0.0.1 localhost\n".to_owned());
    for (member, node) in cluster.members.iter().zip(&patroni.nodes) {
        let (name, dir) = (format!("pg-{}", member.name), member.dir.join("own"));
        hosts += &format!("{} {name}\n", member.host);
        keys::issue(
            &keys::authority(&env.dir)?,
            Role::Member,
            &member.name,
            &[&name],
            &dir,
            env.user,
        )?;
        let dir = dir.display();
        let own = format!(
            "ssl: on, ssl_cert_file: {dir}/tls.crt, ssl_key_file: {dir}/tls.key, wal_level: replica, max_connections: 50"
        );
        let text = fs::read_to_string(node.config_file())?
            .replace(
                &format!("connect_address: '{}", member.host),
                &format!("connect_address: '{name}"),
            )
            .replace("  parameters: { ", &format!("  parameters: {{ {own}, "))
            .replace("use_slots: true", "use_slots: true, parameters: { wal_level: logical }")
            .replace("host replication", "hostssl replication")
            .replace(
                "username: replicator,",
                &format!("username: replicator, sslmode: verify-full, sslrootcert: {dir}/ca.crt,"),
            );
        env.write_private(&node.config_file(), &text)?;
    }
    fs::write(env.dir.join("hosts"), hosts)?;
    printed(Command::new("mount").arg("--bind").arg(env.dir.join("hosts")).arg("/etc/hosts"))
        .map(drop)
}

/// The role, the parameters and the logical slots of a server.
pub fn facts(node: &Node) -> Result<BTreeMap<String, String>> {
    let rows = node.psql(
        "SELECT name, reset_val FROM pg_settings WHERE context <> 'internal' UNION SELECT 'role', pg_is_in_recovery()::text \
         UNION SELECT 'slot ' || slot_name, database || ' ' || plugin FROM pg_replication_slots WHERE plugin <> ''",
    )?;
    Ok(rows
        .lines()
        .filter_map(|it| it.split_once('|'))
        .map(|(name, it)| (name.into(), it.into()))
        .collect())
}

/// Nothing may have changed that `howdah import` has not announced as one of Howdah's own values.
pub fn compare(node: &Node, before: &BTreeMap<String, String>) -> Result<()> {
    let (after, file) =
        (facts(node)?, fs::read_to_string(node.config_file().with_file_name("howdah.yml"))?);
    ensure!(after.keys().eq(before.keys()), "{}: a slot is missing or new", node.name);
    let announced = file.lines().find(|it| it.contains("Howdah sets")).unwrap_or_default();
    let mut changed = Vec::new();
    for (name, new) in after
        .iter()
        .filter(|(name, new)| before[*name] != **new && !OWN_NAMES.contains(&name.as_str()))
    {
        ensure!(
            announced.contains(&format!(" {name} (")),
            "{}: {name} is {new}, not {}",
            node.name,
            before[name]
        );
        changed.push(name.as_str());
    }
    println!(
        "{}: of {} values, these have changed as announced: {}",
        node.name,
        after.len(),
        changed.join(", ")
    );
    let source = &after["primary_conninfo"];
    ensure!(source.is_empty() || source.contains("verify-full"), "{source}");
    let plain = "SELECT count(*) FROM pg_hba_file_rules WHERE type = 'host' AND 'replicator' = ANY(user_name) AND address ~ '^10'";
    ensure!(node.psql(plain)? == "0", "standbys can connect without TLS");
    Ok(())
}

/// Runs in the clients' network, which is another machine for the members.
pub fn check_patroni(primary: &Node, standby: &Node) -> Result<()> {
    for (node, check) in [
        (primary, "cluster_has_leader"),
        (primary, "cluster_has_replica --critical 2:"),
        (primary, "cluster_node_count --critical 3: --healthy-critical 3:"),
        (primary, "cluster_is_in_maintenance"),
        (primary, "cluster_has_scheduled_action"),
        (primary, "node_is_primary"),
        (primary, "node_is_leader"),
        (primary, "node_is_pending_restart"),
        (standby, "node_is_replica --max-lag 10MB"),
        (standby, "node_is_pending_restart"),
        (standby, "node_is_alive"),
    ] {
        let url = format!("http://{}:{}", node.host, node.rest_port);
        let output = Command::new(program("check_patroni")?)
            .args(["-e", &url])
            .args(check.split(' '))
            .output()?;
        ensure!(output.status.success(), "{check}: {output:?}");
    }
    Ok(())
}
