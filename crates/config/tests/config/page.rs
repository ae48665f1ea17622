//! Generates the tables in docs/configuration.md from the schema. `UPDATE_GOLDENFILES=1` updates the page.

use std::fmt::Write as _;
use std::path::Path;

use howdah_config::schema::keys::patroni::{Advice, RENAMED, WITHOUT_EFFECT};
use howdah_config::schema::keys::{KEYS, Key, variable};

const BEGIN: &str = "<!-- keys: generated from crates/config/src/schema/keys/ -->\n";
const END: &str = "<!-- end of keys -->\n";

fn tables() -> String {
    let mut out = String::new();
    let mut section = None;
    for key in KEYS {
        let key_section = section_of(key.path);
        if section != Some(key_section) {
            section = Some(key_section);
            // The keys at the top level have no heading.
            if !key_section.is_empty() {
                writeln!(out, "\n### {key_section}").unwrap();
            }
            writeln!(
                out,
                "\n| key | type | range | default | layer | change requires | in Patroni | description |"
            )
            .unwrap();
            writeln!(out, "|---|---|---|---|---|---|---|---|").unwrap();
        }
        let name = key.path.strip_prefix(key_section).unwrap_or(key.path).trim_start_matches('.');
        let row = [
            format!("`{name}`<br>`{}`", variable(key.path)),
            key.kind.name().to_owned(),
            key.kind.range(),
            key.unset.to_string(),
            if key.is_cluster_wide() { "cluster" } else { "member" }.to_owned(),
            if key.is_cluster_wide() { "`edit-config`" } else { key.change_requires.as_str() }
                .to_owned(),
            name_in_patroni(key),
            key.meaning.to_owned(),
        ];
        writeln!(out, "| {} |", row.join(" | ")).unwrap();
    }
    out + &keys_without_effect() + "\n"
}

fn name_in_patroni(key: &Key) -> String {
    if !key.is_in_patroni {
        return "no".to_owned();
    }
    let other =
        |(old, new): &(&str, &str)| Some(format!(", or `{old}{}`", key.path.strip_prefix(new)?));
    format!("same name{}", RENAMED.iter().find_map(other).unwrap_or_default())
}

fn keys_without_effect() -> String {
    let mut out =
        "\n## Other keys of Patroni\n\n| key | result | reason |\n|---|---|---|\n".to_owned();
    for (path, advice) in WITHOUT_EFFECT {
        let (result, what) = match advice {
            Advice::NotNeeded { what, .. } => ("not needed", what),
            Advice::Warn { what, .. } => ("warning", what),
            Advice::Refuse { what, .. } => ("error", what),
        };
        writeln!(out, "| `{path}` | {result} | {what} |").unwrap();
    }
    out
}

fn section_of(path: &'static str) -> &'static str {
    for subsection in ["postgresql.authentication", "bootstrap.dcs"] {
        if path.starts_with(subsection) {
            return subsection;
        }
    }
    path.split_once('.').map_or("", |(section, _)| section)
}

#[test]
fn configuration_page_lists_all_keys() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/configuration.md");
    let page = std::fs::read_to_string(&path).unwrap();
    let (head, rest) = page.split_once(BEGIN).unwrap();
    let (_, tail) = rest.split_once(END).unwrap();
    let expected = format!("{head}{BEGIN}{}{END}{tail}", tables());
    if std::env::var_os("UPDATE_GOLDENFILES").is_some() {
        std::fs::write(&path, &expected).unwrap();
    }
    assert!(
        page == expected,
        "docs/configuration.md is out of date; UPDATE_GOLDENFILES=1 updates it"
    );
}
