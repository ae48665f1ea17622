//! Runs the named files in `tests/specs`, or all of them.

use anyhow::{Result, ensure};
use howdah_tests::spec;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let mut names: Vec<String> = std::env::args().skip(1).collect();
    if names.is_empty() {
        for entry in std::fs::read_dir(spec::dir())? {
            let name = entry?.file_name().to_string_lossy().into_owned();
            names.extend(name.strip_suffix(".spec").map(str::to_owned));
        }
        names.sort();
    }
    let (mut passed, mut failed) = (0, Vec::new());
    for name in names {
        match spec::run(&name).await {
            Ok(scenarios) => passed += scenarios,
            Err(why) => {
                println!("FAILED: {why:#}");
                failed.push(name);
            }
        }
    }
    println!("{passed} scenarios have passed");
    ensure!(failed.is_empty(), "these files have failed: {}", failed.join(", "));
    Ok(())
}
