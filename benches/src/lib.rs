//! Functions that the benchmarks share. Each benchmark is a program of its own.

// tier: gate

pub mod demo;
pub mod limit;
pub mod usage;

use std::path::PathBuf;

use anyhow::{Context, Result};

/// `cargo test --benches` starts the benchmarks, too, but only `cargo bench` passes `--bench`.
pub fn is_started_by_cargo_bench() -> bool {
    std::env::args().any(|arg| arg == "--bench")
}

/// The program to measure.
///
/// # Errors
/// If `tools/with-test-root` has not named it.
pub fn binary() -> Result<PathBuf> {
    let path = std::env::var_os("HOWDAH_TEST_BINARY");
    Ok(path.context("HOWDAH_TEST_BINARY is not set; start benchmarks with `make long`")?.into())
}

/// The value of an environment variable, or `default` if it is not set.
///
/// # Errors
/// If the value is not a number.
pub fn number_from_env(variable: &str, default: u64) -> Result<u64> {
    match std::env::var(variable) {
        Ok(text) => text.parse().with_context(|| format!("{variable} is not a number")),
        Err(_) => Ok(default),
    }
}

/// The directory with the programs of the newest PostgreSQL from Debian's packages.
///
/// # Errors
/// If none is installed.
pub fn newest_bin() -> Result<PathBuf> {
    let mut found: Vec<(u32, PathBuf)> = std::fs::read_dir("/usr/lib/postgresql")
        .context("PostgreSQL from Debian's packages is not installed")?
        .flatten()
        .filter_map(|e| Some((e.file_name().to_str()?.parse().ok()?, e.path().join("bin"))))
        .collect();
    found.sort();
    Ok(found.pop().context("there is no PostgreSQL in /usr/lib/postgresql")?.1)
}
