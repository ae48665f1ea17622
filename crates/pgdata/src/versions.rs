//! Differences between the supported major versions of PostgreSQL.
//!
//! Only this file compares version numbers. tools/versions reads the range from it, for the scripts.

pub const OLDEST: u32 = 14;
pub const NEWEST: u32 = 19;

pub fn supported(major: u32) -> bool {
    (OLDEST..=NEWEST).contains(&major)
}

/// The versions that have this method or directive of `pg_hba.conf`.
pub fn with_hba_keyword(keyword: &str) -> std::ops::RangeInclusive<u32> {
    match keyword {
        "include" | "include_if_exists" | "include_dir" => 16..=NEWEST,
        "oauth" => 18..=NEWEST,
        "radius" => OLDEST..=18,
        _ => OLDEST..=NEWEST,
    }
}

/// Whether the role `pg_checkpoint` exists, which lets pg_rewind's role request a checkpoint.
pub fn has_checkpoint_role(major: u32) -> bool {
    major >= 15
}

/// Whether a role can be a member of another one several times, and `REVOKE` must name each grantor.
pub fn has_several_grantors(major: u32) -> bool {
    major >= 16
}

/// The queries that begin and end a base backup of a session. The second returns its end, and its label.
pub fn backup_statements(major: u32, is_fast: bool) -> (String, &'static str) {
    if major >= 15 {
        let begin = format!("SELECT pg_backup_start('howdah', {is_fast})");
        (begin, "SELECT lsn, labelfile FROM pg_backup_stop(false)")
    } else {
        let begin = format!("SELECT pg_start_backup('howdah', {is_fast}, false)");
        (begin, "SELECT lsn, labelfile FROM pg_stop_backup(false, false)")
    }
}

/// Whether `promote_trigger_file` exists. Whatever creates that file promotes the server.
pub fn has_promote_trigger_file(major: u32) -> bool {
    major <= 15
}

/// Whether pg_rewind finds the timeline of data that has no checkpoint on this timeline yet.
pub fn rewinds_without_checkpoint(major: u32) -> bool {
    major >= 16
}

/// Whether `reserved_connections` and the role `pg_use_reserved_connections` exist.
pub fn has_reserved_connections(major: u32) -> bool {
    major >= 16
}

/// The parameter that limits the number of replication origins.
pub fn origins_parameter(major: u32) -> &'static str {
    if major >= 18 { "max_active_replication_origins" } else { "max_replication_slots" }
}

/// Whether `pg_ident_file_mappings` exists.
pub fn has_ident_view(major: u32) -> bool {
    major >= 15
}

/// Whether a standby can synchronize the logical slots of its primary.
pub fn has_slot_sync(major: u32) -> bool {
    major >= howdah_core::member::cascade::SYNC_SLOTS_SINCE
}

/// A logical slot can be created and used on a standby.
pub fn decodes_on_standby(major: u32) -> bool {
    major >= 16
}

/// Whether `transaction_timeout` and `event_triggers` exist.
pub fn has_login_triggers(major: u32) -> bool {
    major >= 17
}

/// Whether `db_user_namespace` exists.
pub fn has_user_namespace(major: u32) -> bool {
    major <= 16
}

/// Whether initdb enables data checksums by default.
pub fn checksums_by_default(major: u32) -> bool {
    major >= 18
}

/// Whether libpq compares an IP address with those in the server's certificate.
pub fn compares_ip_addresses(major: u32) -> bool {
    major >= 15
}

/// The size of an entry in a commit record's list of dropped statistics.
pub fn dropped_statistics_bytes(major: u32) -> usize {
    if major >= 18 { 16 } else { 12 }
}

/// `XLOG_DBASE_DROP`
pub fn drop_database_record(major: u32) -> u8 {
    if major >= 15 { 0x20 } else { 0x10 }
}

/// The flags of an image of a page in the WAL, of which one is set if it is compressed.
pub fn compressed_image_flags(major: u32) -> u8 {
    if major >= 15 { 0x1C } else { 0x02 }
}

/// Whether `pg_upgrade` carries over logical slots and the positions of subscriptions from this version.
pub fn upgrades_logical_replication(major: u32) -> bool {
    major >= 17
}

/// Whether `max_active_replication_origins` exists. In earlier versions, `max_replication_slots` is the limit.
pub fn limits_origins(major: u32) -> bool {
    major >= 18
}

/// Whether a database records the version of its default collation.
pub fn records_default_collation(major: u32) -> bool {
    major >= 15
}

/// Whether `pg_stat_checkpointer` exists.
pub fn has_checkpointer_view(major: u32) -> bool {
    major >= 17
}

/// Whether `pg_upgrade` carries over the statistics of tables to this version.
pub fn upgrades_statistics(major: u32) -> bool {
    major >= 18
}

/// Whether logical slots work with `wal_level = replica`. The first one then raises `effective_wal_level`.
pub fn decodes_on_demand(major: u32) -> bool {
    major >= 19
}

/// The slot that PostgreSQL itself creates for subscriptions with `retain_dead_tuples`.
pub fn conflict_slot(major: u32) -> Option<&'static str> {
    (major >= 19).then_some("pg_conflict_detection")
}

/// Whether `ssl_sni` exists, with which `pg_hosts.conf` replaces the server's certificates.
pub fn has_sni(major: u32) -> bool {
    major >= 19
}

/// Whether `wal_sender_shutdown_timeout` exists, which lets a primary stop before it has sent all WAL.
pub fn has_sender_shutdown_timeout(major: u32) -> bool {
    major >= 19
}

/// The default of `max_locks_per_transaction`. It gives the lock table about the same capacity in each version.
pub fn default_locks(major: u32) -> u32 {
    if major >= 19 { 128 } else { 64 }
}

/// `XLP_FIRST_IS_OVERWRITE_CONTRECORD` in WAL pages with this `XLOG_PAGE_MAGIC`. It is the highest flag of a page.
pub fn overwritten_record_flag(magic: u16) -> u16 {
    const MAGIC_OF_18: u16 = 0xD118;
    if magic > MAGIC_OF_18 { 4 } else { 8 }
}

/// Major version in the output of `postgres --version` or in a `PG_VERSION` file.
pub fn major_of(text: &str) -> Option<u32> {
    let word = text.split_whitespace().find(|w| w.starts_with(|c: char| c.is_ascii_digit()))?;
    let digits: String = word.chars().take_while(char::is_ascii_digit).collect();
    digits.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_major_versions() {
        for (text, major) in [
            ("postgres (PostgreSQL) 15.18 (Debian 15.18-0+deb12u1)", Some(15)),
            ("postgres (PostgreSQL) 18beta1", Some(18)),
            ("16\n", Some(16)),
            ("9.6\n", Some(9)),
            ("", None),
            ("no number", None),
        ] {
            assert_eq!(major_of(text), major, "{text:?}");
        }
        assert!(!supported(13) && supported(14) && supported(19) && !supported(20));
    }
}
