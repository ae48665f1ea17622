//! The logs that the releases have stored give the states that these releases have calculated.

// tier: gate
// needs: compat

use std::path::Path;
use std::process::Command;

use openraft::storage::RaftStateMachine;

use super::open;
use super::tests::entries;

/// The fixture below `tests/compat`, and the checksum that its own release calculates after the last entry of n1.
const LOGS: &[(&str, u32)] = &[
    ("654b183/fixtures/async", 1527312779),
    ("654b183/fixtures/quorum", 3132631703),
    ("6b2bed83/fixtures/async", 57236318),
    ("6b2bed83/fixtures/quorum", 3997864141),
    ("4ad74821/fixtures/async", 2055962483),
    ("4ad74821/fixtures/quorum", 2551760462),
    ("45ae98b6/fixtures/async", 3915215861),
    ("45ae98b6/fixtures/quorum", 1000059688),
    ("45ae98b6/fixtures/sites", 4162946419),
    ("45ae98b6/fixtures/standby", 2650299655),
    ("bceb48d0/fixtures/async", 3887974798),
    ("bceb48d0/fixtures/quorum", 48625110),
    ("bceb48d0/fixtures/standby", 3703603564),
    ("bceb48d0/fixtures/stores", 178500772),
    ("99c4a3ad/fixtures/async", 3122334671),
    ("99c4a3ad/fixtures/migration", 3407058758),
    ("99c4a3ad/fixtures/quorum", 3489878207),
    ("99c4a3ad/fixtures/standby", 3703047849),
    ("99c4a3ad/fixtures/stores", 3317654642),
];

async fn replayed_checksum(fixture: &Path) -> u32 {
    let dir = tempfile::tempdir().unwrap();
    let mut tar = Command::new("tar");
    tar.args(["--use-compress-program=zstd --long=27", "--no-same-owner", "-C"]).arg(dir.path());
    assert!(tar.arg("-xf").arg(fixture.join("raft.tar.zst")).status().unwrap().success());

    let mut opened = open(&dir.path().join("n1/raft"), "shop", "n1").unwrap();
    let (in_snapshot, _) = opened.machine.applied_state().await.unwrap();
    let rest = entries(&mut opened.log, in_snapshot.map_or(0, |id| id.index + 1)..).await;
    assert!(!rest.is_empty(), "{} has no entry after its snapshot", fixture.display());
    let stream = futures::stream::iter(rest.into_iter().map(|entry| Ok((entry, None))));
    opened.machine.apply(stream).await.unwrap();
    let applied = opened.machine.applied().borrow().clone();
    applied.checksum().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn each_stored_log_gives_the_checksum_of_its_release() {
    let compat = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/compat");
    let mut replayed = Vec::new();
    for (fixture, _) in LOGS {
        replayed.push((*fixture, replayed_checksum(&compat.join(fixture)).await));
    }
    assert_eq!(replayed, LOGS);
    for release in std::fs::read_to_string(compat.join("RELEASES")).unwrap().lines() {
        assert!(LOGS.iter().any(|(fixture, _)| fixture.starts_with(release)), "{release}");
    }
}
