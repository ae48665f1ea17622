//! The output of PostgreSQL's programs: `pg_waldump`, `pg_dump`, `pg_restore`, `pg_basebackup`, `postgres --version` and
//! `postgres --describe-config`; the log of pgBackRest; and the messages of a copy.

use howdah_backup::pgbackrest::messages;
use howdah_core::Lsn;
use howdah_pgdata::fuzzing::{has_tls, progress, source_identity, transaction};
use howdah_pgdata::versions::major_of;

use crate::text;

/// All values that are read from a line occur in it.
pub fn tool_output(bytes: &[u8]) -> bool {
    let text = text(bytes);
    // Errors are assigned to objects by the numbers of their lines.
    let (objects, script) = howdah_migration::read_dump(bytes);
    assert_eq!(crate::text(&script).matches('\n').count(), text.matches('\n').count() + 1);
    let mut accepted = !objects.is_empty();
    accepted |= howdah_transfer::is_valid_answer(bytes.to_vec());
    assert!(howdah_objects::read_list(&text) <= text.lines().count());
    assert!(!messages::cause(&text).contains(char::is_control));
    assert!(messages::faults(&text).iter().all(|fault| !fault.contains('\n')));
    assert!(source_identity(&text).is_none_or(|it| text.contains(&it.to_string())));
    for line in text.lines() {
        assert!(messages::bad_segment(line).is_none_or(|it| it.name.len() == 24));
        assert!(messages::percent(line).is_none_or(|it| (0.0..=100.0).contains(&it)));
        if let Some(one) = transaction(line) {
            accepted = true;
            assert!(line.contains(&one.xid.to_string()), "{one:?}");
            for part in [&one.lsn, &one.kind, &one.detail] {
                assert!(line.contains(part.as_str()) && !part.contains('\n'), "{one:?}");
            }
            assert!(!one.kind.contains(' ') && !one.lsn.contains([' ', ',']), "{one:?}");
            check_position(&one.lsn);
        }
        if let Some((done, total)) = progress(line) {
            accepted = true;
            assert!(done.is_multiple_of(1024) && total.is_multiple_of(1024));
            assert!(line.contains(&(done / 1024).to_string()), "{done} is not in {line:?}");
        }
        if let Some(major) = major_of(line) {
            accepted = true;
            assert!(line.contains(&major.to_string()), "{major} is not in {line:?}");
        }
        // Only the line about `ssl_ciphers` shows whether the server supports TLS.
        accepted |= has_tls(line);
        assert!(!has_tls(line) || line.starts_with("ssl_ciphers\t"));
    }
    accepted
}

/// A valid position consists of two hexadecimal numbers with 32 bits, and is printed as the same
/// numbers.
fn check_position(text: &str) {
    let Ok(lsn) = text.parse::<Lsn>() else { return };
    assert_eq!(lsn.to_string().parse(), Ok(lsn));
    let (high, low) = text.split_once('/').expect("a position has a slash");
    let without_zeros = |part: &str| {
        assert!(
            part.bytes().all(|byte| byte.is_ascii_hexdigit()),
            "`{text}` was accepted as a position"
        );
        let digits = part.trim_start_matches('0').to_ascii_uppercase();
        if digits.is_empty() { "0".to_owned() } else { digits }
    };
    assert_eq!(lsn.to_string(), format!("{}/{}", without_zeros(high), without_zeros(low)));
}
