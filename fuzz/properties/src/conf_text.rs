//! Values that are written to PostgreSQL's configuration files and connection strings.

use howdah_core::{DataId, MemberName};
use howdah_pgdata::conf::file::ConfFile;
use howdah_pgdata::conf::settings::{
    application_name, conninfo_value, parse_application_name, parse_sync_names, quote, sync_names,
};

use crate::text;

/// Parameters that Howdah sets and `postgresql.auto.conf` must not.
const MANAGED: [&str; 3] = ["primary_conninfo", "port", "synchronous_standby_names"];

/// No value can leave its quotes. Parameters that Howdah sets are removed from
/// `postgresql.auto.conf`. Application names and `synchronous_standby_names` are read as they were
/// written.
pub fn conf_text(bytes: &[u8]) -> bool {
    let text = text(bytes);
    let quoted =
        quote("a setting", &text).inspect(|quoted| assert_eq!(unquoted(quoted), text)).is_ok();
    assert_eq!(quoted, !text.contains(['\n', '\r', '\0']));
    if let Ok(written) = quote("a setting", &text) {
        assert_eq!(howdah_config::schema::conf_syntax::value(&written), text);
    }
    // What operators paste must cause no panic.
    drop((
        howdah_config::schema::conf_syntax::parameters(&text),
        howdah_config::schema::time::parse(&text),
    ));
    // No client gains by its own address, whatever the lines of `pg_hba` are.
    let rules = howdah_config::client_rules(text.lines().take(20), Vec::new(), false);
    let address = [10, 0, 0, 1].into();
    assert!(rules.gain(address, address).is_none());
    let _ = rules.gain_of_admitted(address);
    check_connection_string(&text);
    check_configuration_files(bytes);
    let first = text.lines().next().unwrap_or_default();
    check_names(first) || quoted
}

/// Reads a value as PostgreSQL's scanner does (`DeescapeQuotedString` in guc-file.l).
fn unquoted(quoted: &str) -> String {
    let inside =
        quoted.strip_prefix('\'').and_then(|rest| rest.strip_suffix('\'')).expect("quotes");
    let (mut out, mut chars) = (String::new(), inside.chars().peekable());
    while let Some(c) = chars.next() {
        match c {
            '\\' => out.push(chars.next().filter(|c| "\\'".contains(*c)).expect("an escape")),
            '\'' => {
                assert_eq!(chars.next(), Some('\''), "the value ends before the end of {quoted}");
                out.push('\'');
            }
            other => out.push(other),
        }
    }
    out
}

/// Reads a connection string with the parser of tokio-postgres.
fn check_connection_string(value: &str) {
    if value.contains('\0') {
        return;
    }
    let string = format!("user=a application_name={} host=b", conninfo_value(value));
    let config: tokio_postgres::Config =
        string.parse().unwrap_or_else(|why| panic!("{string}: {why}"));
    assert_eq!(config.get_application_name(), Some(value));
    assert_eq!((config.get_user(), config.get_hosts().len()), (Some("a"), 1), "{string}");
}

fn check_configuration_files(bytes: &[u8]) {
    let mut file = ConfFile::new(bytes);
    assert!(file.bytes().starts_with(bytes));
    let removed = file.remove(&MANAGED);
    assert!(removed.iter().all(|name| MANAGED.contains(&name.as_str())));
    assert!(file.settings().all(|(name, _)| !MANAGED.contains(&name.as_str())));
    let kept = String::from_utf8_lossy(&file.bytes()).to_ascii_lowercase();
    let sets = |line: &str, name: &str| {
        line.trim_ascii_start()
            .strip_prefix(name)
            .is_some_and(|rest| rest.starts_with([' ', '=', '\t']))
    };
    assert!(!kept.lines().any(|line| MANAGED.iter().any(|name| sets(line, name))), "{kept}");
    file.include_howdah_last();
    assert!(file.bytes().ends_with(b"include 'howdah.conf'\n"));
    let mut again = ConfFile::new(&file.bytes());
    again.include_howdah_last();
    assert_eq!(again, file);
}

fn check_names(line: &str) -> bool {
    let name = parse_application_name(line);
    if let Some((member, data_id)) = &name {
        assert_eq!(format!("{member}-{data_id}"), with_lower_case_id(line, member));
        if let Ok(written) = application_name(member, *data_id) {
            assert_eq!(parse_application_name(&written), Some((member.clone(), *data_id)));
        }
    }
    if let Ok(written) = application_name(&MemberName::from(line), DataId(7)) {
        assert_eq!(parse_application_name(&written), Some((MemberName::from(line), DataId(7))));
        assert!(written.len() <= 63);
    }
    let quorum = parse_sync_names(line);
    if let Some(quorum) = &quorum
        && let Ok(written) = sync_names(quorum)
        && (quorum.is_meaningful() || quorum.acks == 0)
    {
        let again = parse_sync_names(&written).expect("a setting that Howdah wrote");
        assert_eq!(again.acks, quorum.acks);
        assert!(quorum.acks == 0 || again == *quorum, "{quorum:?} is written as {written}");
    }
    name.is_some() || quorum.is_some()
}

/// Data ids are accepted in upper and lower case, and written in lower case.
fn with_lower_case_id(line: &str, member: &MemberName) -> String {
    let (name, id) = line.split_at(member.0.len());
    format!("{name}{}", id.to_ascii_lowercase())
}
