//! Only `src/timings.rs` calculates time limits from `ttl`.

use std::fs;
use std::path::{Path, PathBuf};

/// Directories of `crates/` that are not part of the product.
const FOR_TESTS: [&str; 2] = ["model", "testkit"];

fn source_files(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).expect("the directory can be read");
    let paths = entries.map(|entry| entry.expect("the entry can be read").path());
    paths
        .flat_map(|path| if path.is_dir() { source_files(&path) } else { vec![path] })
        .filter(|path| path.extension().is_some_and(|it| it == "rs") && !path.ends_with("tests.rs"))
        .collect()
}

/// The code of a file without its unit tests, its comments and its one-line strings, on one line.
fn product_code(source: &str) -> String {
    let product = source.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    let lines = product.lines().map(|line| {
        let code: String = line.split('"').step_by(2).collect();
        code.split("//").next().unwrap_or_default().trim().to_owned()
    });
    lines.collect::<Vec<_>>().join(" ").replace(" .", ".")
}

/// The places at which a `ttl` or `ttl_ms` is multiplied or divided. rustfmt puts spaces around operators.
fn multiples_of_ttl(source: &str) -> Vec<String> {
    let code = product_code(source);
    let words: Vec<&str> = code.split_whitespace().collect();
    let is_ttl = |word: &str| {
        let mut names = word.split(|c: char| !c.is_alphanumeric() && c != '_');
        names.any(|name| name == "ttl" || name == "ttl_ms")
    };
    let is_operator = |word: &str| ["*", "/", "*=", "/="].contains(&word);
    let calls_method =
        |word: &str| ["_mul(", "_div(", ".mul_f", ".div_f"].iter().any(|it| word.contains(it));
    let scales = |pair: &&[&str]| {
        is_ttl(pair[0]) && (is_operator(pair[1]) || calls_method(pair[0]))
            || is_operator(pair[0]) && is_ttl(pair[1])
    };
    words.windows(2).filter(scales).map(|pair| pair.join(" ")).collect()
}

#[test]
fn no_other_file_multiplies_or_divides_ttl() {
    let crates = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("core is in crates/");
    let mut scaling = Vec::new();
    for entry in fs::read_dir(crates).expect("crates/ can be read") {
        let dir = entry.expect("the entry can be read").path();
        if FOR_TESTS.iter().any(|name| dir.ends_with(name)) || !dir.join("src").is_dir() {
            continue;
        }
        for file in source_files(&dir.join("src")) {
            let found = multiples_of_ttl(&fs::read_to_string(&file).expect("the file can be read"));
            if !found.is_empty() {
                scaling.push((file, found));
            }
        }
    }
    let (own, others): (Vec<_>, Vec<_>) =
        scaling.into_iter().partition(|(file, _)| file.ends_with("core/src/timings.rs"));
    assert!(others.is_empty(), "add fields to `Timings` for these limits: {others:#?}");
    assert_eq!(own.len(), 1, "the search must find the limits in timings.rs");
}

#[test]
fn the_search_finds_multiples_only_in_code() {
    for code in [
        "let limit = api.ttl() * 14;",
        "sleep(2 * view.timings.ttl);",
        "let half = record.ttl_ms\n    / 2;",
        "let limit = ttl\n    .saturating_mul(3);\n}",
    ] {
        assert_eq!(multiples_of_ttl(code).len(), 1, "{code}");
    }
    for code in ["// ttl * 2", "warn(\"every ttl / 5\");", "let end = now + ttl;", "settle * 2"] {
        assert_eq!(multiples_of_ttl(code), [""; 0], "{code}");
    }
}
