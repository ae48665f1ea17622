//! pgBackRest as its manual describes it, with two processes and the compression that Howdah uses.

use std::path::Path;
use std::process::Command;

use anyhow::Result;
use howdah_tests::Cluster;
use howdah_tests::backups::PGBACKREST;
use howdah_tests::cluster::printed;

/// Runs a script as PostgreSQL's user. It gets the member's data, a directory of its own, and PostgreSQL's programs.
fn shell(cluster: &Cluster, script: &str) -> Result<()> {
    let env = &cluster.test_env;
    let mut command: Command = env.postgres_command("/bin/sh");
    command.args(["-ec", script]).env("DATA", &cluster.members[0].data).env("BIN", &env.bin_dir);
    printed(command.env("DIR", env.dir.join("hand")).env("PGB", Path::new(PGBACKREST))).map(drop)
}

/// A copy of the segments that wait for the archive, with a store of its own.
pub struct Backlog<'a>(&'a Cluster);

impl<'a> Backlog<'a> {
    pub fn copy(cluster: &'a Cluster, segments: u64) -> Result<Self> {
        let current = cluster.members[0].psql("SELECT pg_walfile_name(pg_current_wal_lsn())")?;
        let script = format!(
            r#"mkdir -p "$DIR/global" "$DIR/pg_wal/archive_status"; cd "$DIR"
            cp "$DATA/global/pg_control" global
            for name in $(ls "$DATA/pg_wal" | sed '/^{current}$/,$d' | grep -x '[0-9A-F]*' | tail -n {segments}); do
              cp "$DATA/pg_wal/$name" pg_wal; touch "pg_wal/archive_status/$name.ready"
            done
            printf '%s\n' '[global]' "repo1-path=$DIR/store" "spool-path=$DIR/spool" "lock-path=$DIR/lock" \
              log-level-file=off compress-type=zst archive-async=y process-max=2 '[s]' "pg1-path=$DIR" >conf
            "$PGB" --config="$DIR/conf" --stanza=s --no-online stanza-create"#
        );
        shell(cluster, &script).map(|()| Self(cluster))
    }

    /// Does what PostgreSQL's archiver does.
    pub fn push(&self) -> Result<()> {
        let script = r#"cd "$DIR"; for file in pg_wal/0*; do
              "$PGB" --config="$DIR/conf" --stanza=s archive-push "$file"
              rm "pg_wal/archive_status/${file#*/}.ready"
            done"#;
        shell(self.0, script)
    }

    pub fn remove(self) -> Result<()> {
        Ok(std::fs::remove_dir_all(self.0.test_env.dir.join("hand"))?)
    }
}

/// Restores the newest backup from the cluster's store, and returns when the server accepts writes.
pub fn restore(cluster: &Cluster) -> Result<()> {
    let script = r#"read -r _ stanza <"$DATA.backup/pgbackrest.conf"; mkdir -m 700 "$DIR"; cd "$DIR"
        "$PGB" --config="$DATA.backup/pgbackrest.conf" --stanza="$stanza" --pg1-path="$DIR" --archive-mode=off restore
        rm -f standby.signal; echo "local all all trust" >pg_hba.conf
        printf '%s\n' "listen_addresses = ''" "unix_socket_directories = '$DIR'" "hot_standby = off" >postgresql.conf
        "$BIN/pg_ctl" start -s -D "$DIR" -l log.txt
        until "$BIN/psql" -h "$DIR" -U postgres -Xqc "CREATE TABLE is_writable ()" 2>/dev/null; do
          [ -e postmaster.pid ] || { tail log.txt >&2; exit 1; }
          sleep 0.1
        done"#;
    shell(cluster, script)
}

pub fn remove_restored(cluster: &Cluster) -> Result<()> {
    shell(cluster, r#""$BIN/pg_ctl" stop -s -m immediate -D "$DIR"; rm -r "$DIR""#)
}
