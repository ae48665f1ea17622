//! Renders `howdah.conf`: the user's parameters, Howdah's defaults for those that the user does not
//! set, and the parameters that Howdah controls. The source of the WAL is in another file, see
//! [`PgSettings::main_file`].

use std::collections::BTreeMap;
use std::fmt::Write as _;

use super::text::{conninfo_value, host_options, quote};
use super::{Dynamic, Follow, PgSettings, SettingsError, TargetTimeline, Upstream, tls};
use crate::versions;

/// Defaults for parameters that the user does not set.
const DEFAULTS: [(&str, &str); 11] = [
    ("wal_receiver_status_interval", "1s"),
    ("password_encryption", "scram-sha-256"),
    ("tcp_keepalives_idle", "10"),
    ("tcp_keepalives_interval", "5"),
    ("tcp_keepalives_count", "3"),
    // One log file for each day of the week, overwritten after a week. No other program is needed
    // to delete old logs.
    ("logging_collector", "on"),
    ("log_directory", "log"),
    ("log_filename", "postgresql-%a.log"),
    ("log_rotation_age", "1d"),
    ("log_rotation_size", "0"),
    ("log_truncate_on_rotation", "on"),
];

/// Members answer each other every second, so a connection that is silent for this time has failed. The limit does not
/// apply to logical replication or to backups, whose programs can be silent for much longer.
const MEMBER_TIMEOUT_S: u64 = 5;
/// The default of `wal_keep_size`, as in Patroni. On a small volume, it is a sixteenth of the volume. A rewind needs the
/// WAL since the last checkpoint before the fork point, which a later checkpoint would remove.
const KEPT_WAL_MB: u64 = 128;

/// Connections for the agent, of which each probe can open one while an action uses another, and for the rewinds of other
/// members.
pub const RESERVED: [(&str, u32); 2] =
    [("superuser_reserved_connections", 5), ("reserved_connections", 2)];

/// Parameters that end recovery early. A standby must not have a recovery target, so they are
/// empty. For a restore, the `recovery_target*` lines must be removed from `howdah.conf`: until
/// then, PostgreSQL refuses a target on the command line.
pub const RECOVERY_TARGETS: [&str; 5] = [
    "recovery_target",
    "recovery_target_lsn",
    "recovery_target_name",
    "recovery_target_time",
    "recovery_target_xid",
];

/// Parameters with which a standby connects to the leader in this member's name.
const UPSTREAM: [&str; 2] = ["primary_conninfo", "primary_slot_name"];

/// Minimum values. The user can set higher ones.
pub const AT_LEAST: [(&str, u32); 2] = [("max_wal_senders", 10), ("max_replication_slots", 10)];

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rendered {
    /// The contents of `howdah.conf`.
    pub text: String,
    /// The contents of [`PgSettings::main_file`].
    pub main: String,
    /// Parameters of the user that have no effect, one sentence each.
    pub warnings: Vec<String>,
    /// Parameters that Howdah controls, and that `postgresql.auto.conf` must not set.
    pub forced: Vec<&'static str>,
}

/// Renders `howdah.conf`. Fails if a name or value cannot be written safely.
pub fn render_conf(settings: &PgSettings, now: &Dynamic) -> Result<Rendered, SettingsError> {
    settings.check()?;
    let user = normalized(&settings.parameters)?;
    let forced = forced(settings, now, &user)?;
    let mut warnings = Vec::new();
    let mut text = String::from(
        "# Written by Howdah. Changes to this file are overwritten.\n\
         # Set parameters in Howdah's configuration instead.\n\n# Parameters set by the user\n",
    );
    for (name, value) in &user {
        match forced.iter().find(|(forced, _)| forced == name) {
            None => line(&mut text, name, value)?,
            // If the user sets the same value, a warning is not necessary.
            Some((_, ours)) if !is_same(name, ours, value) => warnings.push(format!(
                "postgresql.parameters: {name} = {value:?} has no effect; Howdah sets {ours:?}"
            )),
            Some(_) => {}
        }
    }
    text.push_str("\n# Defaults of Howdah\n");
    for (name, value) in defaults(settings).iter().filter(|(name, _)| !user.contains_key(*name)) {
        line(&mut text, name, value)?;
    }
    text.push_str("\n# Parameters controlled by Howdah\n");
    let mut main = main_file_head(settings, user.contains_key("max_slot_wal_keep_size"))?;
    for (name, value) in &forced {
        let names_upstream = UPSTREAM.contains(name);
        line(&mut text, name, if names_upstream { "" } else { value })?;
        if names_upstream {
            line(&mut main, name, value)?;
        }
    }
    // Not in `howdah.conf`: a promise would then have to write and sync a second file.
    if matches!(now.upstream, Upstream::Follow(_)) {
        // The user's values remain in force on the primary, where subscriptions use them.
        line(&mut main, "wal_receiver_timeout", &member_timeout(settings, "wal_receiver_timeout"))?;
        // With 0, the standby would confirm commits only when the leader asks.
        line(&mut main, "wal_receiver_status_interval", "1s")?;
    }
    // The standby would otherwise write a segment of zeros before the first WAL of the new timeline.
    if matches!(now.upstream, Upstream::Follow(_))
        && settings.is_awaited
        && !user.contains_key("wal_init_zero")
    {
        line(&mut main, "wal_init_zero", "off")?;
    }
    // Not in `howdah.conf`, which a copy of the data would take to a machine without these files.
    if let Some(libraries) = &settings.session_libraries {
        line(&mut main, super::SESSION_LIBRARIES, libraries)?;
    }
    if !settings.closed_databases.is_empty() {
        let names = settings.closed_databases.join("/").replace(char::is_control, " ");
        line(&mut main, "howdah.closed_databases", &format!("/{names}/"))?;
    }
    if settings.keeps_unlogged {
        let of_user = user.get("recovery_end_command").map_or("", String::as_str);
        line(
            &mut main,
            "recovery_end_command",
            &format!("({}); {of_user}", crate::data::unlogged::PUT_BACK),
        )?;
    }
    let mut forced: Vec<_> = forced.into_iter().map(|(name, _)| name).collect();
    if let Some(slots) = &settings.awaited_slots {
        line(&mut main, "synchronized_standby_slots", slots)?;
        forced.push("synchronized_standby_slots");
    }
    Ok(Rendered { text, main, warnings, forced })
}

/// The user's parameters for which Howdah sets another value, each with that value.
pub fn overruled(settings: &PgSettings) -> Vec<(&'static str, String)> {
    let user = normalized(&settings.parameters).unwrap_or_default();
    let mut forced = forced(settings, &Dynamic::isolated(), &user).unwrap_or_default();
    forced.retain(|(name, ours)| user.get(*name).is_some_and(|value| !is_same(name, ours, value)));
    forced
}

fn is_same(name: &str, ours: &str, of_user: &str) -> bool {
    let is_old_name = name == "wal_level" && ["archive", "hot_standby"].contains(&of_user);
    is_old_name
        || ours.eq_ignore_ascii_case(of_user)
        || super::boolean(ours).is_some_and(|ours| super::boolean(of_user) == Some(ours))
}

/// The value of a time-out for connections between members. A user who has set it may have slow disks, on which a WAL receiver
/// is silent for longer. It then grows with `ttl`, so that a failure is still noticed.
fn member_timeout(settings: &PgSettings, name: &str) -> String {
    let is_set = settings.parameters.keys().any(|key| key.eq_ignore_ascii_case(name));
    format!("{}s", MEMBER_TIMEOUT_S.max(if is_set { settings.standby_silence_s } else { 0 }))
}

fn defaults(settings: &PgSettings) -> Vec<(&'static str, String)> {
    let exists =
        |name| name != "reserved_connections" || versions::has_reserved_connections(settings.major);
    let reserved = RESERVED
        .into_iter()
        .filter(|(name, _)| exists(*name))
        .map(|(name, count)| (name, count.to_string()));
    let tls = settings.tls.as_ref().map_or([].as_slice(), |_| &tls::DEFAULTS);
    let slot_wal_mb = match settings.wal_volume_mb {
        Some(volume_mb) if settings.has_room_for_slots => volume_mb.min(i32::MAX as u64),
        volume_mb => crate::slots::usual_limit_mb(volume_mb),
    };
    let slot_wal = format!("{slot_wal_mb}MB");
    let all = DEFAULTS
        .into_iter()
        .chain([("max_slot_wal_keep_size", &*slot_wal)])
        .chain(tls.iter().copied());
    reserved.chain(all.map(|(name, value)| (name, value.to_owned()))).collect()
}

/// Who decides the value of a parameter in Howdah's files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SetBy {
    Default,
    User,
    /// Neither the user's parameters nor ALTER SYSTEM override it.
    Howdah,
}

/// The values in the files of a standby, except those that name its source.
pub fn planned(settings: &PgSettings) -> Result<BTreeMap<String, (String, SetBy)>, SettingsError> {
    let user = normalized(&settings.parameters)?;
    let defaults = defaults(settings)
        .into_iter()
        .chain([("wal_receiver_timeout", format!("{MEMBER_TIMEOUT_S}s"))]);
    let forced = forced(settings, &Dynamic::isolated(), &user)?.into_iter();
    let mut all: BTreeMap<_, _> =
        defaults.map(|(name, value)| (name.to_owned(), (value, SetBy::Default))).collect();
    all.extend(user.into_iter().map(|(name, value)| (name, (value, SetBy::User))));
    all.extend(forced.map(|(name, value)| (name.to_owned(), (value, SetBy::Howdah))));
    Ok(all)
}

/// With `limits_wal`, the user has chosen how much WAL is retained.
fn main_file_head(settings: &PgSettings, limits_wal: bool) -> Result<String, SettingsError> {
    let of_user = settings.data_dir.join("postgresql.conf").display().to_string();
    let of_user = quote("data_dir", &of_user)?;
    let mut text = String::from("# Written by Howdah. Changes to this file are overwritten.\n");
    // Before the user's file, because adopted data may rely on a higher value.
    if !limits_wal {
        let kept_mb = settings.wal_volume_mb.map_or(KEPT_WAL_MB, |mb| KEPT_WAL_MB.min(mb / 16));
        line(&mut text, "wal_keep_size", &format!("{kept_mb}MB"))?;
    }
    Ok(format!("{text}include {of_user}\n"))
}

fn line(text: &mut String, name: &str, value: &str) -> Result<(), SettingsError> {
    let value = quote(name, value)?;
    writeln!(text, "{name} = {value}").expect("writing to a string cannot fail");
    Ok(())
}

/// Converts the names to lower case, because PostgreSQL ignores their case.
fn normalized(
    parameters: &BTreeMap<String, String>,
) -> Result<BTreeMap<String, String>, SettingsError> {
    let mut user = BTreeMap::new();
    for (name, value) in parameters {
        let lower = name.to_ascii_lowercase();
        let valid = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == '.' || c == '$';
        let start = |c: char| c.is_ascii_alphabetic() || c == '_';
        if !lower.starts_with(start) || !lower.chars().all(valid) {
            return Err(SettingsError::Name { name: name.clone() });
        }
        user.insert(lower, value.clone());
    }
    Ok(user)
}

fn forced(
    settings: &PgSettings,
    now: &Dynamic,
    user: &BTreeMap<String, String>,
) -> Result<Vec<(&'static str, String)>, SettingsError> {
    let mut forced = settings.pinned();
    if let Some(tls) = &settings.tls {
        let ca = settings.ca_bundle.clone().unwrap_or_else(|| tls.ca.clone());
        forced.extend(tls::parameters(&howdah_pki::Paths { ca, ..tls.clone() })?);
        // The other members accept only this certificate.
        forced.extend(versions::has_sni(settings.major).then(|| ("ssl_sni", "off".to_owned())));
    }
    let logical = user.get("wal_level").is_some_and(|l| l.eq_ignore_ascii_case("logical"));
    forced.push(("wal_level", if logical { "logical" } else { "replica" }.to_owned()));
    for (name, least) in AT_LEAST {
        let asked = user.get(name).and_then(|v| v.trim().parse().ok()).unwrap_or(least);
        forced.push((name, asked.max(least).to_string()));
    }
    // With the default of 5 s, a promotion can wait that long at the end of the WAL stream.
    // The source of a standby cluster can be down for days, and each attempt costs a request or a line in the log.
    let is_patient = settings.is_standby_cluster
        && matches!(now.upstream, Upstream::Source(_) | Upstream::Archive);
    forced
        .push(("wal_retrieve_retry_interval", if is_patient { "1s" } else { "100ms" }.to_owned()));
    for name in RECOVERY_TARGETS {
        forced.push((name, String::new()));
    }
    if versions::has_promote_trigger_file(settings.major) {
        forced.push(("promote_trigger_file", String::new()));
    }
    if versions::has_user_namespace(settings.major) {
        // It would change the names of the agent's roles.
        forced.push(("db_user_namespace", "off".to_owned()));
    }
    let restore = now.restore_command.clone().unwrap_or_default();
    let (conninfo, slot, restore) = match &now.upstream {
        Upstream::Isolated => Default::default(),
        Upstream::Archive => (String::new(), String::new(), restore),
        Upstream::Source(source) => (source.conninfo.clone(), source.slot.clone(), restore),
        Upstream::Follow(follow) => {
            (conninfo(follow, settings)?, follow.slot.clone().unwrap_or_default(), restore)
        }
    };
    forced.push(("primary_conninfo", conninfo));
    forced.push(("primary_slot_name", slot));
    forced.push(("restore_command", restore));
    forced.push((
        "recovery_target_timeline",
        match now.target {
            TargetTimeline::Current => "current".to_owned(),
            TargetTimeline::Latest => "latest".to_owned(),
            TargetTimeline::Number(timeline) => timeline.to_string(),
        },
    ));
    forced.push(("synchronous_standby_names", now.synchronous_standby_names.clone()));
    Ok(forced)
}

/// Connection string of the WAL receiver. The timeouts detect an upstream server that disappears.
fn conninfo(follow: &Follow, settings: &PgSettings) -> Result<String, SettingsError> {
    let mut parts = vec![
        ("port", follow.port.to_string()),
        ("user", follow.user.clone()),
        ("application_name", follow.application_name.clone()),
        ("connect_timeout", "5".to_owned()),
        ("keepalives_idle", "10".to_owned()),
        ("keepalives_interval", "5".to_owned()),
        ("keepalives_count", "3".to_owned()),
    ];
    if let Some(passfile) = &follow.passfile {
        let path = passfile.to_str().ok_or_else(|| SettingsError::Path {
            what: "password file",
            path: passfile.display().to_string(),
        })?;
        parts.insert(2, ("passfile", path.to_owned()));
    }
    let mut of_sender =
        format!("-c wal_sender_timeout={}", member_timeout(settings, "wal_sender_timeout"));
    if versions::has_sender_shutdown_timeout(settings.major) {
        // A switchover needs the leader's last WAL.
        of_sender += " -c wal_sender_shutdown_timeout=-1";
    }
    parts.push(("options", of_sender));
    if versions::has_slot_sync(settings.major) {
        // Only `sync_replication_slots` uses it.
        parts.push(("dbname", "postgres".to_owned()));
    }
    match &follow.tls {
        Some(tls) => parts.extend(tls::conninfo_options(tls, &follow.host, settings.major)?),
        None => parts.extend(settings.connection_options.clone()),
    }
    let last_address = settings.addresses.unresolved.get(&follow.host).copied();
    let parts = [host_options(&follow.host, last_address), parts].concat();
    let options = parts.iter().map(|(name, value)| format!("{name}={}", conninfo_value(value)));
    Ok(options.collect::<Vec<_>>().join(" "))
}
