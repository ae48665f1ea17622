//! The scenarios in `tests/specs`: one test for each file.

// tier: deploy

use std::collections::BTreeSet;

use anyhow::Result;
use howdah_tests::spec;

macro_rules! specs {
    ($($name:ident),* $(,)?) => {
        const NAMES: &[&str] = &[$(stringify!($name)),*];
        $(
            #[tokio::test]
            async fn $name() -> Result<()> {
                spec::run(stringify!($name)).await
            }
        )*
    };
}

specs! {
    cascading,
    crashes,
    failover_priority,
    lease,
    logical_slot,
    methods,
    nostream,
    // tier: gate deploy
    quorum,
    replication,
    rest,
    schedule,
    slots,
    sync_priority,
}

// tier: gate deploy
#[test]
fn each_file_has_a_test() -> Result<()> {
    let mut files = BTreeSet::new();
    for entry in std::fs::read_dir(spec::dir())? {
        let name = entry?.file_name();
        files.extend(name.to_string_lossy().strip_suffix(".spec").map(str::to_owned));
    }
    assert_eq!(files, NAMES.iter().map(ToString::to_string).collect());
    Ok(())
}
