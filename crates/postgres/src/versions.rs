//! Differences between the supported major versions of PostgreSQL.
//!
//! In this crate, only this file decides what depends on the version.

pub const OLDEST: u32 = 14;
pub const NEWEST: u32 = 18;

pub fn supported(major: u32) -> bool {
    (OLDEST..=NEWEST).contains(&major)
}

/// Whether the role `pg_checkpoint` exists, which lets pg_rewind's role request a checkpoint.
pub fn has_checkpoint_role(major: u32) -> bool {
    major >= 15
}

/// Whether a role can be a member of another one several times, and `REVOKE` must name each grantor.
pub fn has_several_grantors(major: u32) -> bool {
    major >= 16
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

/// Whether `pg_ident_file_mappings` exists.
pub fn has_ident_view(major: u32) -> bool {
    major >= 15
}

/// Whether a standby can synchronize the logical slots of its primary.
pub fn has_slot_sync(major: u32) -> bool {
    major >= 17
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

/// Whether `pg_upgrade` carries over logical slots and the positions of subscriptions from this version.
pub fn upgrades_logical_replication(major: u32) -> bool {
    major >= 17
}

/// Whether `max_active_replication_origins` exists. In earlier versions, `max_replication_slots` is the limit.
pub fn limits_origins(major: u32) -> bool {
    major >= 18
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
        assert!(!supported(13) && supported(14) && supported(18) && !supported(19));
    }
}
