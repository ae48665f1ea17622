//! Converts a configuration of Patroni, for `howdah import`.

mod as_before;
mod raft;
mod yaml;

use std::fmt::Write as _;

use crate::schema::error::FindingKind;
use crate::schema::error::{ConfigError, Finding};
use crate::schema::keys;
use crate::schema::reader::{Origin, Report, one_line};
use crate::schema::value::{Node, Place, Value};
use crate::sections::{self, Config};
use crate::sources::{SourceFile, Sources, translate};
use raft::PASSWORD_FILE;

/// A configuration for Howdah.
#[derive(Debug)]
pub struct Imported {
    /// YAML, with remarks as comments. It contains the passwords of the original.
    pub text: String,
    /// The number of remarks that must be followed before Howdah accepts it.
    pub errors: usize,
}

/// `partners` are the other members, as HOST or HOST:PORT.
///
/// # Errors
/// If the files are not valid YAML.
pub fn import(sources: &Sources, partners: &[String]) -> Result<Imported, ConfigError> {
    let new_report = || {
        let report = Report::new(sources.named.clone(), std::collections::BTreeMap::new());
        report.origin.set(Origin::Patroni);
        report
    };
    let first = sources.complete_tree(None, &new_report())?;
    let data_dir = first.at(&["postgresql", "data_dir"]).and_then(Node::text).unwrap_or_default();
    let dynamic = sources.settings_of_patroni(data_dir.as_ref())?;
    let mut report = new_report();
    let dynamic = dynamic.map(crate::sources::Replacement::OfPatroni);
    let mut root = sources.complete_tree(dynamic.as_ref(), &report)?;
    raft::add(&mut root, partners);
    replace_default_ttl(&mut root, &report);
    as_before::remove_ignored(&mut root, &report);
    let unchanged = sections::read(&sources.named, &root, &new_report());
    let running = if sources.ask_postgres { unchanged.running_server() } else { Ok(None) };
    as_before::remove_awaited_slots(&mut root, &unchanged, &report);
    let added =
        as_before::add(&mut root, &unchanged, running.as_ref().ok().and_then(Option::as_ref));
    if sources.ask_postgres {
        report.server_parameters = howdah_pgdata::conf::judge::parameter_names(
            &unchanged.postgresql.bin_dir,
            &unchanged.user,
        );
    }
    let config = sections::read(&sources.named, &root, &report);
    for (key, value) in report.corrections.take() {
        let path: Vec<&str> = key.split('.').collect();
        if root.at(&path).and_then(Node::text).is_some() {
            root.put(&path, text_node(&value));
        }
    }
    let (errors, warnings) = report.into_findings();
    let findings = [errors, warnings, config.compare(&running), as_before::of_rest(&config)];
    Ok(render(sources, &root, findings.concat(), added))
}

fn text_node(text: &str) -> Node {
    Node { place: Place::Whole, value: Value::Text(text.to_owned()) }
}

fn replace_default_ttl(root: &mut Node, report: &Report) {
    const TTL: [&str; 3] = ["bootstrap", "dcs", "ttl"];
    match root.at(&TTL) {
        Some(node) if node.text().as_deref() != Some("30") => return,
        Some(node) => {
            let what =
                "is 5 instead of Patroni's default, with which each failover would take 30 s";
            report.warn(
                &node.place,
                &TTL.join("."),
                what,
                "raise it if your network is often interrupted for seconds",
            );
        }
        None => {}
    }
    // With any key in this section, the settings that Patroni has stored no longer replace it.
    root.put(&TTL, text_node("5"));
}

fn remark(finding: &Finding) -> String {
    match &finding.place {
        Place::Env(name) if finding.key.is_empty() => format!("{name}: {}", finding.message()),
        _ if finding.kind == FindingKind::NotNeeded => format!("{}: {}", finding.key, finding.what),
        _ => finding.message(),
    }
}

/// What `howdah config check --static` would reject in the result.
fn errors_in(sources: &Sources, text: String) -> Vec<Finding> {
    let files = vec![SourceFile { path: sources.named.clone(), text, mode: 0o600 }];
    let result = Sources { files, ask_postgres: sources.ask_postgres, ..Sources::default() };
    let mut findings = match Config::from_sources(&result) {
        Ok((_, warnings)) => warnings,
        Err(ConfigError::Invalid { findings, warnings, .. }) => [findings, warnings].concat(),
        Err(_) => Vec::new(),
    };
    findings.retain(|finding| finding.fails_check);
    findings
}

fn render(sources: &Sources, root: &Node, findings: Vec<Finding>, added: Vec<String>) -> Imported {
    let (mut errors, warnings): (Vec<_>, Vec<_>) =
        findings.into_iter().partition(|finding| finding.fails_check);
    let (not_needed, others): (Vec<_>, Vec<_>) =
        warnings.into_iter().partition(|finding| finding.kind == FindingKind::NotNeeded);
    // Howdah rejects the keys that Patroni has ignored, so they must not stay.
    let is_ignored = |finding: &Finding| finding.kind == FindingKind::Ignored;
    let (ignored, kept): (Vec<_>, Vec<_>) = others.into_iter().partition(is_ignored);
    // Findings about a password name its key, but concern another one.
    let is_password = |key: &str| key.ends_with(".password") && keys::find(key).is_some();
    let lost = kept.iter().filter(|finding| finding.kind == FindingKind::Lost);
    let left_out =
        not_needed.iter().chain(&ignored).chain(lost).map(|finding| finding.key.as_str());
    let left_out = left_out.filter(|key| !is_password(key));
    let left_out: Vec<&str> = left_out.chain(translate::MARKS).collect();
    let mut body = String::new();
    yaml::write_section(&mut body, root.entries(), ("", 0), &left_out);
    for error in errors_in(sources, body.clone()) {
        if !errors.iter().any(|known| known.key == error.key) {
            errors.push(error);
        }
    }
    errors.retain(|finding| finding.key != "raft.password_file");

    let mut text = String::from(
        "# Converted by `howdah import`. Other users must not be able to read this file.\n",
    );
    if root.at(&["raft", "password_file"]).and_then(Node::text).as_deref() == Some(PASSWORD_FILE) {
        let _ = writeln!(
            text,
            "# All members need the same {PASSWORD_FILE}: head -c 32 /dev/urandom | base64"
        );
    }
    let remarks = |findings: &[Finding]| findings.iter().map(remark).collect::<Vec<_>>();
    let groups = [
        ("Correct this first", remarks(&errors)),
        ("You lose this, or should check it", remarks(&kept)),
        ("Added, so that it stays as it is", added),
        ("Left out, because Patroni has ignored it", remarks(&ignored)),
        ("Left out, because it is not needed", remarks(&not_needed)),
    ];
    for (heading, remarks) in groups.into_iter().filter(|(_, remarks)| !remarks.is_empty()) {
        let _ = writeln!(text, "#\n# {heading}:");
        text.extend(remarks.iter().map(|remark| format!("# - {}\n", one_line(remark))));
    }
    Imported { text: format!("{text}\n{body}"), errors: errors.len() }
}
