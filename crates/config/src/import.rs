//! Converts a configuration of Patroni, for `howdah import`.

use std::fmt::Write as _;

use crate::reader::{Origin, Report, one_line};
use crate::shared::RAFT_PORT;
use crate::value::{Entry, Node, Place, Value, joined};
use crate::{ConfigError, Finding, HostPort, Sources, sections};

const PASSWORD_FILE: &str = "/etc/howdah/raft.password";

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
    let (dynamic, report) = (sources.settings_of_patroni(data_dir.as_ref())?, new_report());
    let mut root = sources.complete_tree(dynamic.as_ref(), &report)?;
    add_raft(&mut root, partners);
    let ttl =
        root.at(&["bootstrap", "dcs", "ttl"]).filter(|node| node.text().as_deref() == Some("30"));
    if let Some(place) = ttl.map(|node| node.place.clone()) {
        root.remove(&["bootstrap", "dcs", "ttl"]);
        let what = "with Patroni's default of 30, each failover would take 30 s instead of 5";
        report.not_needed(&place, "bootstrap.dcs.ttl", what, "remove it");
    }
    let config = sections::read(&sources.named, &root, &report);
    if config.postgresql.data_dir.is_absolute() {
        let path = config.postgresql.data_dir.display().to_string();
        root.put(&["postgresql", "data_dir"], text_node(&path));
    }
    let (mut errors, warnings) = report.into_findings();
    errors.retain(|finding| finding.key != "raft.password_file");
    Ok(render(&root, &errors, warnings))
}

fn text_node(text: &str) -> Node {
    Node { place: Place::Whole, value: Value::Text(text.to_owned()) }
}

/// Adds what is missing in the section `raft`.
fn add_raft(root: &mut Node, partners: &[String]) {
    let with_port = |host: &str| match HostPort::parse(host) {
        Some(at) => at.to_string(),
        None => HostPort { host: host.to_owned(), port: RAFT_PORT }.to_string(),
    };
    let host_in = |section| HostPort::parse(&root.at(&[section, "connect_address"])?.text()?);
    let own = host_in("restapi").or_else(|| host_in("postgresql")).map(|at| with_port(&at.host));
    let partners =
        partners.iter().map(|host| with_port(host)).filter(|it| Some(it) != own.as_ref());
    let partners = Value::List(partners.map(|address| text_node(&address)).collect());
    let has_secret =
        [&["raft", "password"][..], &["tls"]].iter().any(|path| root.at(path).is_some());
    for (key, node) in [
        ("data_dir", Some(text_node("/var/lib/howdah/raft"))),
        ("self_addr", own.as_deref().map(text_node)),
        ("partner_addrs", Some(Node { place: Place::Whole, value: partners })),
        ("password_file", (!has_secret).then(|| text_node(PASSWORD_FILE))),
    ] {
        // Patroni's own Raft has another format, so its directory cannot be used.
        if let Some(node) = node.filter(|_| key == "data_dir" || root.at(&["raft", key]).is_none())
        {
            root.put(&["raft", key], node);
        }
    }
}

fn render(root: &Node, errors: &[Finding], warnings: Vec<Finding>) -> Imported {
    let mut text = String::from(
        "# Converted by `howdah import`. Other users must not be able to read this file.\n",
    );
    if root.at(&["raft", "password_file"]).and_then(Node::text).as_deref() == Some(PASSWORD_FILE) {
        let _ = writeln!(
            text,
            "# All members need the same {PASSWORD_FILE}: head -c 32 /dev/urandom | base64"
        );
    }
    let (not_needed, others): (Vec<_>, Vec<_>) = warnings.into_iter().partition(|it| it.not_needed);
    // Howdah rejects the keys that Patroni has ignored, so they must not stay.
    let is_ignored = |it: &Finding| {
        it.what.ends_with("ignored, as in Patroni") || it.what.ends_with("left out, as in Patroni")
    };
    let (ignored, kept): (Vec<_>, Vec<_>) = others.into_iter().partition(is_ignored);
    let groups = [
        ("Correct this first", errors),
        ("You lose this, or should check it", &kept),
        ("Left out, because Patroni has ignored it", &ignored),
        ("Left out, because it is not needed", &not_needed),
    ];
    for (heading, findings) in groups.into_iter().filter(|(_, findings)| !findings.is_empty()) {
        let _ = writeln!(text, "#\n# {heading}:");
        for finding in findings {
            let is_left_out = finding.not_needed;
            let remark = if is_left_out {
                format!("{}: {}", finding.key, finding.what)
            } else {
                finding.message()
            };
            let _ = writeln!(text, "# - {}", one_line(&remark));
        }
    }
    // Findings about a password name its key, but concern another one.
    let left_out = not_needed.iter().chain(&ignored).filter(|it| !it.key.ends_with(".password"));
    let left_out: Vec<&str> = left_out.map(|finding| finding.key.as_str()).collect();
    text.push('\n');
    write_section(&mut text, root.entries(), ("", 0), &left_out);
    Imported { text, errors: errors.len() }
}

fn write_section(
    text: &mut String,
    entries: &[Entry],
    (section, depth): (&str, usize),
    left_out: &[&str],
) {
    let indent = "  ".repeat(depth);
    for Entry { key, node, .. } in entries {
        let (path, key) = (joined(section, key), scalar(key));
        // Writing to a string cannot fail.
        let _ = match &node.value {
            Value::Null if !section.ends_with("slots") => continue,
            _ if left_out.contains(&path.as_str()) => continue,
            Value::Map(entries) if !entries.is_empty() => {
                let _ = writeln!(text, "{indent}{key}:");
                write_section(text, entries, (&path, depth + 1), left_out);
                continue;
            }
            Value::List(items) if !items.is_empty() => {
                let items: String =
                    items.iter().map(|it| format!("\n{indent}  - {}", inline(it))).collect();
                writeln!(text, "{indent}{key}:{items}")
            }
            _ => writeln!(text, "{indent}{key}: {}", inline(node)),
        };
    }
}

fn inline(node: &Node) -> String {
    let entry = |entry: &Entry| format!("{}: {}", scalar(&entry.key), inline(&entry.node));
    match &node.value {
        Value::Null => "null".to_owned(),
        Value::Bool(value) => value.to_string(),
        Value::Text(text) => scalar(text),
        Value::List(items) => {
            format!("[{}]", items.iter().map(inline).collect::<Vec<_>>().join(", "))
        }
        Value::Map(entries) => {
            format!("{{{}}}", entries.iter().map(entry).collect::<Vec<_>>().join(", "))
        }
    }
}

/// A string in JSON's form is valid YAML.
fn scalar(text: &str) -> String {
    let is_plain = text.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '/')
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "_-./".contains(c))
        && !["true", "false", "null"].contains(&text.to_ascii_lowercase().as_str());
    if is_plain { text.to_owned() } else { serde_json::Value::from(text).to_string() }
}
