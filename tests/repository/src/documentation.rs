//! Everything that the Markdown files refer to exists: pages, headings, files, names in the code, Make targets, and
//! commands with their options.

use std::collections::BTreeSet;
use std::path::Path;

use crate::{assert_none, files, is_name_character, read, root};

/// A line of a Markdown file.
struct Line {
    page: String,
    number: usize,
    text: String,
    is_code: bool,
}

impl Line {
    /// The parts in backticks, outside of code blocks.
    fn quoted(&self) -> impl Iterator<Item = &str> {
        self.text.split('`').skip(1).step_by(2).filter(|_| !self.is_code)
    }

    /// The words after `program` in each command that the line quotes or shows.
    fn commands(&self, program: &str) -> Vec<Vec<&str>> {
        let shown = self.text.trim().strip_prefix("$ ").filter(|_| self.is_code);
        let commands =
            self.quoted().chain(shown).filter_map(|it| it.strip_prefix(program)?.strip_prefix(' '));
        let is_end = |word: &&str| ["#", "|", "&&", ">", "--"].contains(word);
        commands
            .map(|it| it.split_whitespace().take_while(|word| !is_end(word)).collect())
            .collect()
    }
}

fn lines_of(page: &str) -> Vec<Line> {
    let mut is_code = false;
    let line = |(index, text): (usize, &str)| {
        let is_fence = text.trim().starts_with("```");
        is_code ^= is_fence;
        let (page, text) = (page.to_owned(), text.to_owned());
        Line { page, number: index + 1, text, is_code: is_code || is_fence }
    };
    read(page).lines().enumerate().map(line).collect()
}

/// `check` returns each reference in a line, and whether its target exists.
#[track_caller]
fn check_all(check: impl Fn(&Line) -> Vec<(String, bool)>) {
    let (mut count, mut faults) = (0, Vec::new());
    for line in files().iter().filter(|path| path.ends_with(".md")).flat_map(|page| lines_of(page))
    {
        for (reference, exists) in check(&line) {
            count += 1;
            faults.extend((!exists).then(|| format!("{}:{}: {reference}", line.page, line.number)));
        }
    }
    assert!(count > 20, "only {count} references were found");
    assert_none(&faults);
}

fn anchors(page: &str) -> Vec<String> {
    let anchor = |line: &Line| {
        let title =
            line.text.strip_prefix('#').filter(|_| !line.is_code)?.trim_start_matches(['#', ' ']);
        let kept = title.chars().filter(|c| c.is_alphanumeric() || "-_ ".contains(*c));
        Some(kept.collect::<String>().to_lowercase().replace(' ', "-"))
    };
    lines_of(page).iter().filter_map(anchor).collect()
}

#[test]
fn links_lead_to_pages_and_headings() {
    check_all(|line| {
        let exists = |link: &str| {
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let page = Path::new(&line.page);
            let target = if file.is_empty() { page.into() } else { page.with_file_name(file) };
            let has_anchor = || anchors(target.to_str().unwrap()).iter().any(|it| it == anchor);
            root().join(&target).exists() && (anchor.is_empty() || has_anchor())
        };
        let links = line.text.split("](").skip(1).filter_map(|rest| Some(rest.split_once(')')?.0));
        let relative = links.filter(|link| !line.is_code && !link.contains("://"));
        relative.map(|link| (link.to_owned(), exists(link))).collect()
    });
}

#[test]
fn examples_for_applications_are_parts_of_the_tested_programs() {
    let words = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
    let programs = files()
        .iter()
        .filter(|path| path.starts_with("tests/pools/"))
        .map(|path| read(path))
        .collect::<String>();
    let page = read("docs/drivers.md");
    let blocks = page.split("```").filter_map(|it| {
        ["python", "java", "ruby", "js", "go"].iter().find_map(|name| it.strip_prefix(name))
    });
    let found: Vec<bool> = blocks.map(|block| words(&programs).contains(&words(block))).collect();
    assert_eq!(found, [true; 7]);
}

/// A path can be given from any of the folders above it, such as `rest/mod.rs`.
#[test]
fn source_files_and_folders_exist() {
    let all: Vec<String> = files().iter().map(|path| format!("/{path}/")).collect();
    let is_source = |text: &&str| {
        let has_placeholder = text.contains(['*', ' ', '<']) || text.contains(char::is_uppercase);
        let folders =
            ["crates/", "docs/", "tools/", "tests/", "jepsen/", "fuzz/", "benches/", "proto/"];
        (text.ends_with(".rs") || folders.iter().any(|it| text.starts_with(it))) && !has_placeholder
    };
    check_all(|line| {
        let exists = |path: &str| {
            let part = format!("/{}/", path.trim_end_matches('/'));
            all.iter().any(|file| file.contains(&part))
        };
        line.quoted().filter(is_source).map(|path| (path.to_owned(), exists(path))).collect()
    });
}

/// Names of functions, types, tests, golden scripts, keys and metrics: all words with `_`, `::` or an inner capital.
#[test]
fn names_in_the_pages_about_internals_exist() {
    let mut sources = files();
    sources.retain(|path| !path.ends_with(".md") && !path.starts_with("tests/repository/"));
    let texts = sources.iter().filter_map(|path| std::fs::read_to_string(root().join(path)).ok());
    let texts: Vec<String> = texts.chain(sources.iter().cloned()).collect();
    let known: BTreeSet<&str> =
        texts.iter().flat_map(|it| it.split(|c| !is_name_character(c))).collect();
    let is_name = |text: &&str| {
        let has_inner_capital = text.chars().skip(1).any(char::is_uppercase);
        text.chars().all(|c| is_name_character(c) || c == ':')
            && (text.contains('_') || text.contains("::") || has_inner_capital)
    };
    check_all(|line| {
        let pages = [
            "CONTRIBUTING.md",
            "/README.md",
            "/architecture.md",
            "/protocol.md",
            "/safety.md",
            "/testing.md",
        ];
        let is_internal = pages.iter().any(|page| line.page.ends_with(page));
        let exists =
            |name: &str| name.split(':').all(|part| part.is_empty() || known.contains(part));
        let names = line.quoted().filter(is_name).filter(|_| is_internal);
        names.map(|name| (name.to_owned(), exists(name))).collect()
    });
}

#[test]
fn make_targets_and_long_runs_exist() {
    let (makefile, long) = (read("Makefile"), read("tools/long"));
    check_all(|line| {
        let exists = |words: &[&str]| {
            let mut runs = words.iter().filter_map(|word| word.strip_prefix("RUN="));
            makefile.contains(&format!("\n{}:", words[0]))
                && runs.all(|run| run == "NAME" || long.contains(&format!("\n  {run}) ##")))
        };
        let commands = line.commands("make").into_iter();
        commands.map(|words| (format!("make {}", words.join(" ")), exists(&words))).collect()
    });
}

#[test]
fn commands_and_their_options_exist() {
    let reference = read("docs/cli.md");
    let (common, sections) = reference.split_once("\n## howdah ").unwrap();
    let sections: Vec<_> =
        sections.split("\n## howdah ").filter_map(|it| it.split_once('\n')).collect();
    let exists = |words: &[&str]| {
        // A group of commands, such as `howdah pki`, can be named alone.
        let names = words.iter().take_while(|word| word.starts_with(char::is_lowercase));
        let agrees =
            |title: &str| title.split(' ').zip(names.clone()).all(|(one, other)| one == *other);
        let options = words.iter().filter(|word| word.starts_with("--"));
        let options = options.map(|word| word.split('=').next().unwrap_or_default());
        let accepts = |text: &str| {
            options.clone().all(|it| {
                let is_listed = |page: &str| {
                    page.contains(&format!("{it}`")) || page.contains(&format!("`{it} "))
                };
                it == "--version" || is_listed(text) || is_listed(common)
            })
        };
        words[0] == "agent" || sections.iter().any(|(title, text)| agrees(title) && accepts(text))
    };
    check_all(|line| {
        let commands = line.commands("howdah").into_iter();
        commands.map(|words| (format!("howdah {}", words.join(" ")), exists(&words))).collect()
    });
}
