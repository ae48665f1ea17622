//! The source of `howdah migrate`, as a URI or as keywords.

use howdah_pgdata::foreign::Conninfo;

use crate::text;

/// What is written for libpq is read as the same options. The string for a command line has no password.
pub fn conninfo(bytes: &[u8]) -> bool {
    let Ok(conninfo) = Conninfo::parse(&text(bytes)) else { return false };
    // Quotes and Howdah's own options can take a long string past the limit.
    if bytes.len() < 500 {
        let again = Conninfo::parse(&conninfo.text(true)).expect("a valid string");
        assert_eq!(again.text(true), conninfo.text(true));
        assert_eq!(
            Conninfo::parse(&conninfo.text(false)).expect("a valid string").get("password"),
            ""
        );
    }
    true
}
