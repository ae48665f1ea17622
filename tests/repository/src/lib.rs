//! Checks the repository itself: the dependencies between crates and between modules, and the links and names in the
//! documentation.

// tier: gate

#![cfg(test)]

mod cluster;
mod crates;
mod documentation;
mod modules;

use std::path::{Path, PathBuf};
use std::process::Command;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// The paths of all files that Git does not ignore, relative to the root.
fn files() -> Vec<String> {
    let arguments = ["ls-files", "--cached", "--others", "--exclude-standard"];
    let listed = Command::new("git").args(arguments).current_dir(root()).output().unwrap();
    assert!(listed.status.success(), "{}", String::from_utf8_lossy(&listed.stderr));
    let paths = String::from_utf8(listed.stdout).unwrap();
    paths.lines().filter(|path| root().join(path).exists()).map(str::to_owned).collect()
}

fn read(path: &str) -> String {
    std::fs::read_to_string(root().join(path)).unwrap_or_else(|why| panic!("{path}: {why}"))
}

fn is_name_character(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

#[track_caller]
fn assert_none(faults: &[String]) {
    assert!(faults.is_empty(), "\n{}", faults.join("\n"));
}

/// The names of the crates that are part of the program.
fn product_crates() -> std::collections::BTreeSet<String> {
    let name =
        |path: &String| Some(path.strip_prefix("crates/")?.strip_suffix("/Cargo.toml")?.to_owned());
    files().iter().filter_map(name).filter(|name| name != "testkit" && name != "model").collect()
}

/// The lines of the picture below this heading in docs/architecture.md.
fn picture(heading: &str) -> Vec<String> {
    let page = read("docs/architecture.md");
    let (_, section) = page.split_once(&format!("\n## {heading}\n")).unwrap();
    section.split("```").nth(1).unwrap().lines().map(str::to_owned).collect()
}
