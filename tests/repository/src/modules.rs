//! The top-level modules of a crate, each with its folder, do not depend on each other in a cycle.

use std::collections::{BTreeMap, BTreeSet};

use crate::{assert_none, files, is_name_character, picture, product_crates, read};

type Graph = BTreeMap<String, BTreeSet<String>>;

/// The first name of each path that follows `prefix`, including those in a group such as `{a, b::{c, d}}`.
pub fn names_after(prefix: &str, code: &str) -> Vec<String> {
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

/// The text without its comments and its unit tests.
pub fn product_code(text: &str) -> String {
    let product = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    product.lines().filter(|line| !line.trim().starts_with("//")).collect()
}

/// The module behind each name that `lib.rs` re-exports.
fn exported_names(root: &str) -> BTreeMap<String, String> {
    let mut modules = BTreeMap::new();
    for statement in root.split("\npub use ").skip(1).filter_map(|rest| rest.split(';').next()) {
        let mut names = statement.split(|c| !is_name_character(c)).filter(|name| !name.is_empty());
        let module = names.next().unwrap_or_default();
        let types = names.filter(|name| name.starts_with(char::is_uppercase));
        modules.extend(types.map(|name| (name.to_owned(), module.to_owned())));
    }
    modules
}

/// `sources` contains the path of each file below `src/`, and its text.
fn graph(sources: &[(String, String)]) -> Graph {
    let mut graph = Graph::new();
    let root = sources.iter().find(|(path, _)| path == "lib.rs");
    let exported = root.map(|(_, text)| exported_names(text)).unwrap_or_default();
    let is_module = |path: &str| path.ends_with(".rs") && !["lib.rs", "main.rs"].contains(&path);
    for (path, text) in sources.iter().filter(|(path, _)| is_module(path)) {
        let parts: Vec<&str> =
            path.trim_end_matches(".rs").trim_end_matches("/mod").split('/').collect();
        let code = product_code(text);
        let to_root = "super::".repeat(parts.len());
        let used = names_after("crate::", &code).into_iter().chain(names_after(&to_root, &code));
        let used = used.map(|name| exported.get(&name).cloned().unwrap_or(name));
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
fn no_crate_of_the_product_has_a_cycle() {
    assert!(graph_of("agent").len() > 5);
    for name in product_crates() {
        let graph = graph_of(&name);
        assert_eq!(in_cycles(graph.clone()), [""; 0], "{name}: {graph:#?}");
    }
}

#[test]
fn each_type_in_core_has_its_own_name() {
    let mut sources = files();
    sources.retain(|path| path.starts_with("crates/core/src/") && !path.ends_with("tests.rs"));
    let (mut names, mut repeated) = (BTreeSet::new(), Vec::new());
    for path in sources {
        // Indented types are local to a function or a test.
        for line in read(&path).lines().filter(|line| !line.starts_with([' ', '/'])) {
            let mut words = line.split(|c| !is_name_character(c));
            let is_type =
                words.any(|word| word == "struct" || word == "enum") && !line.contains('!');
            if is_type && !names.insert(words.next().unwrap().to_owned()) {
                repeated.push(format!("{path}: {line}"));
            }
        }
    }
    assert!(names.contains("ClusterState"));
    assert_none(&repeated);
}

#[test]
fn core_imports_only_downwards_in_the_picture_of_its_layers() {
    let picture = picture("The layers of core");
    let rows = picture.iter().filter_map(|line| line.strip_prefix("│ ")?.split('│').next());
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
        ("b.rs", "use crate::A;", true),
        ("b.rs", "// See crate::a.", false),
    ] {
        let sources = [
            ("a.rs", "use crate::b;"),
            ("c.rs", ""),
            ("lib.rs", "\npub use a::{A, B};"),
            (file, text),
        ];
        let found = in_cycles(graph(&sources.map(|(path, text)| (path.into(), text.into()))));
        assert_eq!(!found.is_empty(), has_cycle, "{file}: {text}");
    }
}
