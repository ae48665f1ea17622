//! The parts of `tests/compat/run`: one test for each.

// needs: compat pgbackrest

use std::collections::BTreeSet;
use std::process::Command;

use anyhow::{Result, ensure};
use howdah_tests::cluster::printed;
use howdah_tests::skip;

const RUN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/compat/run");
/// The exit code if the machine lacks something that some checks need.
const NOT_PERFORMED: i32 = 2;

fn part(test: &str) -> String {
    test.replace('_', "-")
}

fn run(test: &str) -> Result<()> {
    let mut command = Command::new(RUN);
    command.arg(part(test)).envs(std::env::var_os("HOWDAH_TEST_BINARY").map(|it| ("HOWDAH", it)));
    let status = command.status()?;
    if status.code() == Some(NOT_PERFORMED) {
        return skip("some checks were not performed");
    }
    ensure!(status.success(), "{command:?}: {status}");
    Ok(())
}

macro_rules! parts {
    ($($name:ident),* $(,)?) => {
        const TESTS: &[&str] = &[$(stringify!($name)),*];
        $(
            #[test]
            fn $name() -> Result<()> {
                run(stringify!($name))
            }
        )*
    };
}

parts! {
    lint,
    self_test,
    interface_syntax,
    interface_cluster,
    interface_operations,
    stored_data_654b183,
    // tier: deploy
    stored_data_6b2bed83,
    // tier: deploy
    stored_data_4ad74821,
    // tier: deploy
    stored_data_45ae98b6,
    // tier: deploy
    stored_data_bceb48d0,
    stored_data_99c4a3ad,
    program,
    // tier: gate deploy
    // prepares: release-99c4a3ad
    upgrade,
    // tier: deploy
    // prepares: release-bceb48d0
    refused_upgrade,
}

#[test]
fn each_part_has_a_test() -> Result<()> {
    let listed = printed(Command::new(RUN).args(["--list", ""]))?;
    let parts: BTreeSet<String> = listed.lines().map(str::to_owned).collect();
    assert_eq!(parts, TESTS.iter().copied().map(part).collect());
    Ok(())
}
