//! The ends of a member's logs, for `howdah logs` and `howdah report`. They are meant to be passed on, so secrets and the
//! text of SQL statements are removed.

mod public;

use std::collections::{HashMap, VecDeque};
use std::sync::LazyLock;

use howdah_config::{Config, Secret};
use howdah_core::ClusterState;
use howdah_node::NodeHandle;
use howdah_rpc::control::LogsResponse;
use parking_lot::Mutex;
use regex::bytes::Regex;
use tonic::Status;

pub use public::public_log;

/// The name of Howdah's log among those of PostgreSQL.
pub const OWN_LOG: &str = "howdah.log";
const KEPT_BYTES: usize = 128 << 10;
const REMOVED: &str = "[removed]";
/// A shorter password would also match ordinary words and numbers.
const MIN_SECRET_BYTES: usize = 4;
/// Each log has these words, so their removal would show that one of them is a password.
const ORDINARY_WORDS: [&str; 6] =
    ["postgres", "password", "admin", "howdah", "replicator", "replication"];
/// A shorter path of a webhook, such as `/howdah`, has no token, and would match the names of files.
const MIN_SECRET_PATH_BYTES: usize = 16;

/// The first group of each pattern is kept.
const PATTERNS: [&str; 13] = [
    // A password with the wrong quotes is a syntax error, or is taken for a name.
    r"(at or near ).*",
    r"(unrecognized role option |(?:NOTICE|WARNING):  identifier ).*",
    // Continuation lines, statements, and commands that a user has configured.
    r"(?m)(^\t).*",
    r"((?:STATEMENT:|QUERY:|statement:|SQL statement|command was:|process was running:) ).*",
    r"((?::|ms)  (?:[Pp]arameters|(?:execute|parse|bind) [^:\n]*): ).*",
    r#"("(?:statement|internal_query|detail|context)":")(?:\\.|[^"\n])*"#,
    // Parameters of extensions, such as `pgrst.jwt_secret`.
    r#"(?i)(\w\.\w*(?:secret|password|token|_key)\\?"?(?::| changed to| =) \\?"?)(?:\\.|[^"\n])*"#,
    r#"((?:_command|_conninfo|\.\w+)\\?"+ changed to ).*"#,
    r"()'(?:[^'\n]|'')*'\B",
    r"(?i)(\bpassword\s+)\$\w*\$.*",
    r#"(?i)((?:passw(?:or)?d|pass|secrets?|key|key_id|token|passphrase)=)(?:\\?"[^"\n]*"|[^\s"]+)"#,
    r"(://[^/\s:@]*:)[^/\s]*@",
    r"(\bBearer |\bSCRAM-SHA-256\$|\bhowdah_[\w.-]+_)[\w+/=$:.-]{32,}",
];

static RECENT: Mutex<VecDeque<u8>> = Mutex::new(VecDeque::new());

/// Keeps a line of this process's log, which goes to stderr, and cannot be read from there.
pub fn remember(line: &[u8]) {
    let mut recent = RECENT.lock();
    recent.extend(line);
    if let Some(surplus) = recent.len().checked_sub(KEPT_BYTES) {
        let rest_of_line = recent.range(surplus..).position(|byte| *byte == b'\n');
        let end = rest_of_line.map_or(recent.len(), |rest| surplus + rest + 1);
        recent.drain(..end);
    }
}

/// Removes these secrets, everything that looks like one, and the text of SQL statements.
pub fn redacted(text: &str, secrets: &[String]) -> String {
    static COMPILED: LazyLock<Vec<Regex>> = LazyLock::new(|| {
        let compile = |pattern: &str| {
            Regex::new(&format!("(?-u){pattern}")).expect("the patterns are tested")
        };
        PATTERNS.into_iter().map(compile).collect()
    });
    // The removal of one secret must not keep a pattern from finding another, so words are removed last.
    let known = secrets.iter().filter(|secret| {
        secret.len() >= MIN_SECRET_BYTES && !ORDINARY_WORDS.contains(&secret.as_str())
    });
    let (words, others): (Vec<_>, Vec<_>) =
        known.partition(|secret| secret.chars().all(char::is_alphabetic));
    let without = |text: String, secret: &String| text.replace(secret, REMOVED);
    let text = others.into_iter().fold(text.to_owned(), without);
    let replacement = format!("${{1}}{REMOVED}");
    let remove = |text: Vec<u8>, pattern: &Regex| {
        pattern.replace_all(&text, replacement.as_bytes()).into_owned()
    };
    let text = COMPILED.iter().fold(text.into_bytes(), remove);
    words.into_iter().fold(String::from_utf8_lossy(&text).into_owned(), without)
}

/// The passwords and keys that a member knows.
pub fn secrets(config: &Config, state: &ClusterState) -> Vec<String> {
    let roles = &config.postgresql.authentication;
    let roles = [&roles.superuser, &roles.replication, &roles.rewind, &config.pgbouncer.role]
        .into_iter()
        .chain(&roles.monitoring);
    let paths = config.webhook.iter().map(|webhook| &webhook.path);
    let configured = roles
        .filter_map(|role| role.password.as_ref())
        .chain(&config.raft.password)
        .chain(config.restapi.authentication.iter().map(|credentials| &credentials.password))
        .chain(config.webhook.iter().flat_map(|webhook| &webhook.authorization))
        .chain(paths.filter(|path| path.reveal().len() >= MIN_SECRET_PATH_BYTES))
        .map(Secret::reveal);
    let generated =
        state.secrets.iter().flat_map(|secrets| [&*secrets.replication, &*secrets.rewind]);
    configured
        .chain(generated)
        .chain(state.backups.key.iter().map(|key| &*key.0))
        .map(str::to_owned)
        .collect()
}

/// The log has colors if stderr is a terminal.
fn without_colors(text: &str) -> String {
    let mut parts = text.split("\u{1b}[");
    let first = parts.next().unwrap_or_default();
    parts.fold(first.to_owned(), |text, part| {
        text + part.split_once('m').map_or(part, |(_, rest)| rest)
    })
}

/// The names and the ends of the logs of the local PostgreSQL, as they are.
pub fn of_postgres(config: &Config) -> Vec<(String, String)> {
    howdah_pgdata::server::server_log::log_tails(&config.postgresql.data_dir)
}

pub(crate) async fn answer(node: &NodeHandle) -> Result<LogsResponse, Status> {
    let config = node.configured();
    let secrets = secrets(&config, &node.state());
    let read = move || {
        let own = without_colors(&String::from_utf8_lossy(RECENT.lock().make_contiguous()));
        let logs = of_postgres(&config).into_iter().chain([(OWN_LOG.to_owned(), own)]);
        logs.map(|(name, text)| (name, redacted(&text, &secrets))).collect::<HashMap<_, _>>()
    };
    let logs =
        howdah_os::spawn_blocking(read).await.map_err(|why| Status::internal(why.to_string()))?;
    Ok(LogsResponse { logs })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_removed_in_each_form() {
        let token = howdah_pki::token::generate("main").unwrap();
        for line in [
            "STATEMENT:  ALTER ROLE a\n\tPASSWORD\n\t$x$hunter2$x$",
            "LOG:  duration: 1 ms  execute <unnamed>: SELECT hunter2",
            "DETAIL:  parameters: $1 = hunter2",
            r#"ERROR:  syntax error at or near ""hunter2"" at character 30"#,
            r#"ERROR:  unterminated quoted string at or near "'hunter2" at character 30"#,
            r#"ERROR:  unrecognized role option "hunter2" at character 30"#,
            r#"2026,"ERROR","CREATE USER a PASSWORD 'it''s hunter2'",,"#,
            r#"{"statement":"alter role a password $$hunter2$$"}"#,
            "LOG:  parameter \"archive_command\" changed to \"upload -p hunter2\"",
            "DETAIL:  The failed archive command was: upload -p hunter2",
            r#"{"statement":"select \"a\", hunter2"}"#,
            "DETAIL:  Process 1 waits for a lock.\n\tProcess 1: UPDATE hunter2",
            "LOG:  parameter \"pgrst.jwt_secret\" changed to \"hunter2\"",
            "LOG:  parameter \"anon.salt\" changed to \"hunter2\"",
            "postgresql.parameters.app.jwt_secret: hunter2",
            r#""app.api_key": "a\"hunter2","#,
            "host=a password=hunter2 port=1",
            "ldapbindpasswd=\"my hunter2\"",
            "AWS_SECRET_ACCESS_KEY=hunter2",
            "postgres://a:hunter2@b/c",
            "the known one: correct horse",
            &token,
        ] {
            let shown = redacted(line, &["correct horse", "secret"].map(str::to_owned));
            let leaks = ["hunter2", "horse", &token[token.len() - 8..]]
                .iter()
                .any(|secret| shown.contains(secret));
            assert!(!leaks && shown.contains(REMOVED), "{shown}");
        }
    }

    #[test]
    fn ordinary_messages_stay() {
        let text = "INFO the leader's lease; n2's größe\nFATAL:  password authentication failed for user \"a\"\n\
                    LOG:  could not bind IPv4 address \"::\": in use\nINFO parameters have changed\n";
        assert_eq!(redacted(text, &["a", "password"].map(str::to_owned)), text);
    }

    #[test]
    fn only_the_last_complete_lines_are_kept() {
        (0..KEPT_BYTES).for_each(|number| remember(format!("line {number}\n").as_bytes()));
        let kept = String::from_utf8(RECENT.lock().iter().copied().collect()).unwrap();
        assert!(
            kept.len() <= KEPT_BYTES && kept.starts_with("line ") && kept.ends_with("131071\n")
        );
    }
}
