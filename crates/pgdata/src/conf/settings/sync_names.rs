//! Converts a commit quorum to the value of `synchronous_standby_names` and back.

use howdah_core::cluster::sync::{CommitQuorum, Standby};

use super::{SettingsError, application_name, parse_application_name};

/// Blocks all commits: no standby has this name, because the names of standbys end in a data id.
/// Other versions of Howdah recognize this name, too, so it must not change.
const ABSENT_STANDBY: &str = "howdah: nobody";

/// The value for a commit quorum. Fails if PostgreSQL would truncate or change a member's name.
pub fn sync_names(quorum: &CommitQuorum) -> Result<String, SettingsError> {
    if quorum.acks == 0 {
        return Ok(String::new());
    }
    if quorum.is_blocked() {
        return Ok(format!("ANY 1 (\"{ABSENT_STANDBY}\")"));
    }
    let quoted = |standby: &Standby| {
        let name = application_name(&standby.member, standby.data_id)?;
        Ok(format!("\"{}\"", name.replace('"', "\"\"")))
    };
    let names: Result<Vec<String>, SettingsError> = quorum.standbys.iter().map(quoted).collect();
    Ok(format!("ANY {} ({})", quorum.acks, names?.join(", ")))
}

/// The commit quorum in a value. `None` if Howdah did not write the value.
pub fn parse_sync_names(text: &str) -> Option<CommitQuorum> {
    let text = text.trim();
    if text.is_empty() {
        return Some(CommitQuorum::none());
    }
    let (acks, list) = text.strip_prefix("ANY ")?.strip_suffix(')')?.split_once(" (")?;
    let acks = acks.parse().ok()?;
    // The names of standbys contain no spaces, so they cannot contain the separator.
    let names: Vec<&str> = list.strip_prefix('"')?.strip_suffix('"')?.split("\", \"").collect();
    if names == [ABSENT_STANDBY] {
        return Some(CommitQuorum::blocked());
    }
    let standby = |name: &&str| {
        let (member, data_id) = parse_application_name(&name.replace("\"\"", "\""))?;
        Some(Standby { member, data_id })
    };
    let standbys = names.iter().map(standby).collect::<Option<_>>()?;
    Some(CommitQuorum { acks, standbys })
}

#[cfg(test)]
mod tests {
    use howdah_core::DataId;

    use super::*;

    #[test]
    fn written_values_are_read_back() {
        let standby = |name: &str, id| Standby { member: name.into(), data_id: DataId(id) };
        let all = [standby("n2", 7), standby("a\"b", 8), standby("x-1", u64::MAX)];
        for (quorum, text) in [
            (CommitQuorum::none(), ""),
            (CommitQuorum::blocked(), "ANY 1 (\"howdah: nobody\")"),
            (
                CommitQuorum { acks: 1, standbys: all[..1].iter().cloned().collect() },
                "ANY 1 (\"n2-0000000000000007\")",
            ),
            (
                CommitQuorum { acks: 2, standbys: all.iter().cloned().collect() },
                "ANY 2 (\"a\"\"b-0000000000000008\", \"n2-0000000000000007\", \
                 \"x-1-ffffffffffffffff\")",
            ),
        ] {
            assert_eq!(sync_names(&quorum).expect("fits"), text);
            assert_eq!(parse_sync_names(text), Some(quorum), "{text}");
        }
    }

    #[test]
    fn values_of_other_origin_are_not_parsed() {
        for text in ["*", "n2", "FIRST 1 (n2)", "ANY 1 (n2)", "ANY 1 (*)", "ANY 1 (\"n2\")"] {
            assert_eq!(parse_sync_names(text), None, "{text}");
        }
    }
}
