//! The leader's list of its cached pages.

use std::fs::File;
use std::time::Duration;

use anyhow::{Result, ensure};
use howdah_pgdata::session::SessionError;
use howdah_tests::TestEnv;
use howdah_transfer::cache::{self, Limits, Warming};

use super::server::Server;

#[tokio::test]
async fn the_list_has_the_shared_buffers_and_leaves_no_object() -> Result<()> {
    let env = TestEnv::new("cached-pages")?;
    let (server, major) = (Server::at(&env, 0), env.major()?);
    server.create(true)?;
    let objects = "SELECT (SELECT count(*) FROM pg_proc), (SELECT count(*) FROM pg_namespace)";
    let before = server.run("postgres", objects)?;
    let create = "CREATE TABLE hot AS SELECT generate_series(1, 2000) id\nSELECT pg_relation_filepath('hot')";
    let file = server.run("postgres", create)?;
    // With this file, not all data is in the kernel's cache.
    File::create(server.data.join("base/1/999999"))?.set_len(1 << 30)?;

    let refused = async { Err(SessionError::TimedOut(Duration::ZERO)) };
    let of_kernel = cache::survey(server.data.clone(), major, refused).await?;
    let session = server.session().await?;
    let mut of_buffers = cache::survey(server.data.clone(), major, async { Ok(session) }).await?;
    of_buffers.truncate(of_buffers.len().saturating_sub(of_kernel.len()));
    ensure!(server.run("postgres", objects)? == before, "an object has remained");

    // This standby has only the table, whose 9 pages it has not read.
    let standby = env.dir.join("standby");
    std::fs::create_dir_all(standby.join(&file).with_file_name(""))?;
    File::create(standby.join(&file))?.set_len(1 << 20)?;
    let limits = Limits { cached: u64::MAX, read: u64::MAX };
    let pages = Warming::plan(standby, of_buffers, limits).await?.total_bytes / 8192;
    ensure!((9..=32).contains(&pages), "{pages} pages of the table would be read");
    drop(server);
    Ok(std::fs::remove_dir_all(env.dir)?)
}
