//! The command that puts a changed configuration in force.

/// The guard reads these keys and sections, and it continues to run when the agent restarts.
const OF_GUARD: [&str; 11] = [
    "scope",
    "name",
    "witness",
    "profile",
    "user",
    "stop_timeout",
    "handover_timeout",
    "vip",
    "raft",
    "postgresql.data_dir",
    "postgresql.config_dir",
];

fn is_of_guard(key: &str) -> bool {
    let section = key.split_once('.').map_or(key, |(section, _)| section);
    OF_GUARD.contains(&key) || OF_GUARD.contains(&section)
}

/// What to run if these keys need a restart of Howdah, and parameters may need one of PostgreSQL. `None` if nothing remains.
pub fn restart_advice(keys: &[String], restarts_postgres: bool) -> Option<&'static str> {
    if keys.iter().any(|key| is_of_guard(key)) {
        return Some(
            "on one member at a time, run `systemctl restart howdah && howdah ready --wait 120`",
        );
    }
    match (keys.is_empty(), restarts_postgres) {
        (true, false) => None,
        (true, true) => Some("run `howdah restart --pending --rolling`"),
        (false, false) => Some("run `howdah restart --agents`"),
        (false, true) => {
            Some("run `howdah restart --agents && howdah restart --pending --rolling`")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_the_smallest_restart_that_is_enough() {
        let advice = |keys: &[&str], restarts_postgres| {
            let keys: Vec<String> = keys.iter().map(ToString::to_string).collect();
            restart_advice(&keys, restarts_postgres).and_then(|text| text.split('`').nth(1))
        };
        assert_eq!(advice(&[], false), None);
        assert_eq!(advice(&[], true), Some("howdah restart --pending --rolling"));
        assert_eq!(
            advice(&["backup", "postgresql.listen"], false),
            Some("howdah restart --agents")
        );
        assert_eq!(
            advice(&["notifications"], true),
            Some("howdah restart --agents && howdah restart --pending --rolling")
        );
        for key in ["vip", "vip.address", "postgresql.data_dir"] {
            let service = Some("systemctl restart howdah && howdah ready --wait 120");
            assert_eq!(advice(&["backup", key], true), service);
        }
    }
}
