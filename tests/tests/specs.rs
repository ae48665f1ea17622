//! The files in `tests/specs` whose subjects no other test covers. `make specs` runs all files.

use anyhow::Result;
use howdah_tests::spec;

#[tokio::test]
async fn cascading() -> Result<()> {
    spec::run("cascading").await.map(drop)
}

#[tokio::test]
async fn nostream() -> Result<()> {
    spec::run("nostream").await.map(drop)
}

#[tokio::test]
async fn methods() -> Result<()> {
    spec::run("methods").await.map(drop)
}

#[tokio::test]
async fn schedule() -> Result<()> {
    spec::run("schedule").await.map(drop)
}
