//! The connection of a standby leader to the source of its cluster.

use howdah_config::Config;
use howdah_core::cluster::standby_cluster::StandbyCluster;
use howdah_pgdata::conf::passfile;
use howdah_pgdata::conf::settings::{SourceStream, conninfo_value};

/// How the WAL receiver of a standby leader connects.
pub(crate) fn stream(source: &StandbyCluster, config: &Config) -> SourceStream {
    let list = |part: fn(&_) -> String| source.hosts.iter().map(part).collect::<Vec<_>>().join(",");
    let mut options = vec![
        ("host", list(|host| host.host.clone())),
        ("port", list(|host| host.port.to_string())),
        ("user", config.postgresql.authentication.replication.username.clone()),
        ("passfile", passfile::path(&config.postgresql.data_dir).display().to_string()),
        // The source must not take this server for one of its own members.
        ("application_name", format!("{}.{}", config.scope, config.name)),
    ];
    let timeouts = [
        ("connect_timeout", 5),
        ("keepalives_idle", 10),
        ("keepalives_interval", 5),
        ("keepalives_count", 3),
    ];
    options.extend(timeouts.map(|(name, value)| (name, value.to_string())));
    // `read-write` would skip a primary with `default_transaction_read_only`, which is usual before a migration.
    options
        .extend((source.hosts.len() > 1).then(|| ("target_session_attrs", "primary".to_owned())));
    options.extend(config.postgresql.authentication.connection_options.clone());
    let options = options.iter().map(|(name, value)| format!("{name}={}", conninfo_value(value)));
    SourceStream {
        conninfo: options.collect::<Vec<_>>().join(" "),
        slot: source.slot.clone().unwrap_or_default(),
    }
}
