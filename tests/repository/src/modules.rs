//! The top-level modules of a crate, each with its folder, do not depend on each other in a cycle.

use std::collections::{BTreeMap, BTreeSet};

use crate::{files, is_name_character, read};

type Graph = BTreeMap<String, BTreeSet<String>>;

/// The first name of each path that follows `prefix`, including those in a group such as `{a, b::{c, d}}`.
fn names_after(prefix: &str, code: &str) -> Vec<String> {
    let first_name =
        |path: &str| path.trim().chars().take_while(|c| is_name_character(*c)).collect();
    let mut names = Vec::new();
    for rest in code.split(prefix).skip(1) {
        names.push(first_name(rest.strip_prefix('{').unwrap_or(rest)));
        let mut depth = 0;
        for (at, c) in rest.char_indices() {
            depth += i32::from(c == '{') - i32::from(c == '}');
            match (depth, c) {
                (..=0, _) => break,
                (1, ',') => names.push(first_name(&rest[at + 1..])),
                _ => {}
            }
        }
    }
    names
}

/// `sources` contains the path of each file below `src/`, and its text.
fn graph(sources: &[(String, String)]) -> Graph {
    let mut graph = Graph::new();
    for (path, text) in sources.iter().filter(|(path, _)| path != "lib.rs") {
        let parts: Vec<&str> =
            path.trim_end_matches(".rs").trim_end_matches("/mod").split('/').collect();
        let product = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
        let code: String = product.lines().filter(|line| !line.trim().starts_with("//")).collect();
        let to_root = "super::".repeat(parts.len());
        let used = names_after("crate::", &code).into_iter().chain(names_after(&to_root, &code));
        graph.entry(parts[0].to_owned()).or_default().extend(used.filter(|it| it != parts[0]));
    }
    graph
}

/// The modules that are part of a cycle, or depend on one.
fn in_cycles(mut graph: Graph) -> Vec<String> {
    loop {
        let remaining: BTreeSet<String> = graph.keys().cloned().collect();
        graph.retain(|_, used| !used.is_disjoint(&remaining));
        if graph.len() == remaining.len() {
            return remaining.into_iter().collect();
        }
    }
}

fn graph_of(name: &str) -> Graph {
    let source = |path: &String| {
        Some((path.strip_prefix(&format!("crates/{name}/src/"))?.to_owned(), read(path)))
    };
    graph(&files().iter().filter_map(source).collect::<Vec<_>>())
}

#[test]
fn core_agent_and_api_have_no_cycles() {
    for name in ["core", "agent", "api"] {
        let graph = graph_of(name);
        assert!(graph.len() > 5, "{name}: {graph:?}");
        assert_eq!(in_cycles(graph.clone()), [""; 0], "{name}: {graph:#?}");
    }
}

/// A name that `lib.rs` re-exports is in no layer, so it cannot hide a direction.
#[test]
fn core_imports_only_downwards_in_the_picture_of_its_layers() {
    let page = read("docs/architecture.md");
    let rows = page.lines().filter_map(|line| line.strip_prefix("│ ")?.split('│').next());
    let layer =
        |module: &str| rows.clone().position(|row| row.split([',', ' ']).any(|it| it == module));
    for (module, used) in graph_of("core") {
        assert!(layer(&module).is_some(), "the picture lacks {module}");
        let above = used.iter().find(|it| layer(it) < layer(&module));
        assert_eq!(above, None, "{module} imports this from above, or through lib.rs");
    }
}

#[test]
fn cycle_is_found_however_it_is_written() {
    for (file, text, has_cycle) in [
        ("b.rs", "use crate::a::A;", true),
        ("b.rs", "use crate::{c::{x, y}, a};", true),
        ("b/mod.rs", "use super::a;", true),
        ("b/x.rs", "fn f() { super::super::a::g() }", true),
        ("b/x.rs", "use super::a;", false),
        ("b.rs", "use crate::c::{x, a};", false),
        ("b.rs", "// See crate::a.", false),
    ] {
        let sources = [("a.rs", "use crate::b;"), ("c.rs", ""), (file, text)];
        let found = in_cycles(graph(&sources.map(|(path, text)| (path.into(), text.into()))));
        assert_eq!(!found.is_empty(), has_cycle, "{file}: {text}");
    }
}
