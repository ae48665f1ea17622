//! Lets PostgreSQL judge the user's parameters and access rules. What it refuses is left out of its files and reported,
//! because PostgreSQL would otherwise ignore the whole file, or not start.

use std::collections::{BTreeMap, BTreeSet};

use howdah_core::Problem;
use howdah_core::status::Detector;
use howdah_core::status::problem::{Refusal, Refusals};
use howdah_core::text::Diagnostic;
use howdah_pgdata::conf::hba::{HBA_FILE, IDENT_FILE};
use howdah_pgdata::conf::judge::{Judge, LeftOut};
use howdah_pgdata::conf::settings::{PgSettings, tls};
use howdah_pgdata::conf::trial;
use howdah_pgdata::session::{Session, SessionError};
use howdah_pgdata::{files, versions};

use super::Configuration;
use crate::error::RequestError;

const CERTIFICATE: [&str; 2] = ["ssl_cert_file", "ssl_key_file"];
/// Without a parameter that begins with one of these, the server gives the same answers.
const UNNOTICED: [&str; 4] = ["log_", "huge_page", "shared_buffers", "wal_buffers"];
const LEFT_OUT: &str = "# PostgreSQL refuses the line that was here.";

#[derive(Debug, Default)]
pub struct Refused {
    /// The parameters that were judged last.
    judged: Option<BTreeMap<String, String>>,
    parameters: Vec<LeftOut>,
    /// Lines of the HBA file and of the ident file, with the name of the user's list and PostgreSQL's message.
    lines: BTreeMap<(&'static str, String), String>,
    /// Directories for sockets that cannot be used, unreadable files, and values that the data does not permit.
    others: Vec<Refusal>,
    /// The parameters that name an unreadable file.
    unreadable: Vec<&'static str>,
    /// The member's own `pg_hba` lines that were in force before the last reload.
    previous_hba: Option<Vec<String>>,
    /// The member's certificate, with which the server starts because the user's cannot be read.
    spare_certificate: Option<howdah_pki::Paths>,
}

impl Refused {
    /// If all `configured` lines are refused, no client could connect. As in PostgreSQL, the previous ones then stay.
    fn own_hba(&self, configured: &[String]) -> Vec<String> {
        let mut rules =
            configured.iter().filter(|line| !line.is_empty() && !line.starts_with('#')).peekable();
        let is_useless = rules.peek().is_some()
            && rules.all(|line| self.lines.contains_key(&("pg_hba", line.clone())));
        self.previous_hba.as_deref().filter(|_| is_useless).unwrap_or(configured).to_vec()
    }

    pub fn leave_out_of(&self, parameters: &mut BTreeMap<String, String>) {
        for one in &self.parameters {
            if parameters.get(&one.name) == Some(&one.value) {
                parameters.remove(&one.name);
                parameters.extend(one.rest.clone().map(|rest| (one.name.clone(), rest)));
            }
        }
    }

    pub fn leave_out(&self, settings: &mut PgSettings) {
        self.leave_out_of(&mut settings.parameters);
        if let Some(paths) = &self.spare_certificate {
            let paths = howdah_pgdata::data::modes::with_private_key(paths, &settings.data_dir);
            let files = [paths.cert, paths.key].map(|path| path.display().to_string());
            settings.parameters.extend(CERTIFICATE.map(str::to_owned).into_iter().zip(files));
        }
        for (list, lines) in [("pg_hba", &mut settings.hba), ("pg_ident", &mut settings.ident)] {
            for line in
                lines.iter_mut().filter(|line| self.lines.contains_key(&(list, (*line).clone())))
            {
                LEFT_OUT.clone_into(line);
            }
        }
    }

    fn refusals(&self) -> Option<Refusals> {
        let parameters = self.parameters.iter().map(|one| Refusal {
            place: format!("the parameter {}", one.name),
            cause: Diagnostic(one.cause.clone()),
        });
        let lines =
            self.lines.iter().map(|((list, line), cause)| refusal_of_line(list, line, cause));
        Refusals::of(parameters.chain(lines).chain(self.others.clone()))
    }
}

/// Options can contain passwords, so they are not shown, and neither is what PostgreSQL quotes from them.
fn refusal_of_line(list: &str, line: &str, cause: &str) -> Refusal {
    let words: Vec<&str> = line.split_whitespace().take_while(|word| !word.contains('=')).collect();
    let has_secret =
        ["passw", "secret"].iter().any(|word| line.to_ascii_lowercase().contains(word));
    let cause = cause.split([':', '"']).next().filter(|_| has_secret).unwrap_or(cause);
    Refusal {
        place: format!("the {list} line `{}`", words.join(" ")),
        cause: Diagnostic(cause.trim().to_owned()),
    }
}

impl Configuration {
    /// What is left out now.
    pub fn refusals(&self) -> Option<Refusals> {
        self.refused.lock().refusals()
    }

    /// The configured parameters and lists whose absence clients would notice; `None` until PostgreSQL has judged them.
    pub(crate) fn refused_names(&self) -> Option<BTreeSet<String>> {
        let configured = self.configured_parameters();
        let in_use = self.parameters();
        let replaced = configured.keys().filter(|name| configured.get(*name) != in_use.get(*name));
        let refused = self.refused.lock();
        refused.judged.as_ref()?;
        let parameters =
            refused.parameters.iter().map(|one| &one.name).chain(replaced).map(String::as_str);
        let all = parameters
            .chain(refused.unreadable.clone())
            .chain(refused.lines.keys().map(|(list, _)| *list));
        let is_noticed =
            |name: &&str| !UNNOTICED.iter().any(|beginning| name.starts_with(beginning));
        Some(all.filter(is_noticed).map(str::to_owned).collect())
    }

    fn report_refusals(&self) {
        self.context.problems.set(Detector::LeftOut, self.refusals().map(Problem::LeftOut));
    }

    /// The member's own `pg_hba` lines that apply.
    pub(crate) fn own_hba(&self) -> Vec<String> {
        let config = self.context.current_config();
        self.refused.lock().own_hba(&config.postgresql.pg_hba)
    }

    /// Lets PostgreSQL judge everything again, because an operator may have removed a cause.
    pub(crate) fn forget_refusals(&self, previous_hba: Vec<String>) {
        let mut refused = self.refused.lock();
        (refused.judged, refused.lines) = (None, BTreeMap::new());
        refused.previous_hba = Some(previous_hba);
    }

    /// Lets the installed server judge the parameters, unless it has accepted the same ones before.
    pub(crate) async fn judge_parameters(&self) -> Result<(), RequestError> {
        self.judge_values().await?;
        let data_dir = self.context.data_dir();
        let configured = self.configured_parameters();
        let mut left_out: Vec<String> =
            self.refused.lock().parameters.iter().map(|left_out| left_out.name.clone()).collect();
        if !tls::unreadable_files(&configured, &data_dir).is_empty() {
            // The trial would fail because of a file, which has a remedy of its own.
            left_out.extend(configured.into_keys().filter(|name| name.starts_with("ssl")));
        }
        self.try_parameters(&left_out).await;
        // The directory of the last start can be gone, too.
        let parameters = self.parameters();
        let cause = trial::unusable_log_directory(&parameters, &data_dir);
        if let Some((cause, (name, value))) = cause.zip(parameters.get_key_value("log_directory")) {
            let name = name.clone();
            let value = value.clone();
            self.refused.lock().parameters.push(LeftOut { name, value, rest: None, cause });
        }
        self.report_refusals();
        Ok(())
    }

    async fn judge_values(&self) -> Result<(), RequestError> {
        let mut parameters = howdah_pgdata::conf::adopted_values::kept(&self.context.data_dir());
        parameters.extend(self.configured_parameters());
        let is_known = {
            let refused = self.refused.lock();
            refused.judged.as_ref() == Some(&parameters) && refused.parameters.is_empty()
        };
        let sockets = parameters.get("unix_socket_directories").map_or("", String::as_str);
        let mut others = howdah_pgdata::sockets::usable(
            sockets,
            &self.context.data_dir(),
            self.context.config.postgresql.port,
        )
        .1;
        let needs = howdah_pgdata::create::needs::unmet(
            &self.context.data_dir(),
            self.context.install().major,
            &parameters,
        )
        .into_iter();
        let mut unreadable = tls::unreadable_files(&parameters, &self.context.data_dir());
        let client_ca =
            self.client_ca().and_then(|file| howdah_pki::foreign::certificates_in(&file).err());
        unreadable.extend(client_ca.map(|why| (super::client_ca::PARAMETER, why.to_string())));
        self.refused.lock().unreadable = unreadable.iter().map(|(name, _)| *name).collect();
        let lacks_certificate = unreadable.iter().any(|(name, _)| CERTIFICATE.contains(name));
        // A running server keeps the certificate that it has loaded.
        let is_stopped =
            lacks_certificate && matches!(self.server.find_postmaster().await, Ok(None));
        self.refused.lock().spare_certificate =
            self.context.config.tls.clone().filter(|_| is_stopped);
        others.extend(needs.map(|need| (need.name, need.cause)).chain(unreadable).map(
            |(name, cause)| Refusal {
                place: format!("the parameter {name}"),
                cause: Diagnostic(cause),
            },
        ));
        self.refused.lock().others = others;
        let bin_dir = self.context.install().bin_dir.clone();
        let data_dir = self.context.data_dir();
        let user = self.context.os_user.clone();
        let judge = move || {
            let judge = Judge { bin_dir: &bin_dir, user: &user };
            let all =
                parameters.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
            let mut left_out = if is_known { Ok(Vec::new()) } else { judge.refused_values(&all) }
                .unwrap_or_else(|why| {
                    tracing::warn!(%why, "PostgreSQL cannot check the parameters");
                    Vec::new()
                });
            if !is_known {
                left_out.extend(judge.without_memory(&all));
            }
            // A library can be removed at any time.
            left_out.extend(judge.missing_preloaded(&all, &data_dir));
            (Some(parameters), left_out)
        };
        let judged = howdah_os::spawn_blocking(judge).await?;
        let refused = &mut *self.refused.lock();
        (refused.judged, refused.parameters) = judged;
        Ok(())
    }

    /// Asks the server whether it accepts the HBA file and the ident file. If not, they are written and reloaded without
    /// the lines that it refuses. Fails if PostgreSQL refuses them nevertheless.
    pub(crate) async fn check_access_rules(&self, session: &Session) -> Result<(), RequestError> {
        // Only a superuser may ask.
        for _ in (0..3).filter(|_| session.is_superuser) {
            let (mut lines, of_ident) = tokio::try_join!(
                self.refused_lines(session, "pg_hba"),
                self.refused_lines(session, "pg_ident")
            )?;
            lines.extend(of_ident);
            let is_accepted = lines.is_empty();
            self.refused.lock().lines.extend(lines);
            self.report_refusals();
            if is_accepted {
                return Ok(());
            }
            self.rewrite_files().await?;
        }
        let refused = self.refusals().filter(|_| session.is_superuser);
        refused.map_or(Ok(()), |lines| {
            Err(RequestError::Refused(format!("PostgreSQL refuses {lines}")))
        })
    }

    async fn refused_lines(
        &self,
        session: &Session,
        list: &'static str,
    ) -> Result<Vec<((&'static str, String), String)>, RequestError> {
        let path = self.context.config.postgresql.data_dir.join(if list == "pg_hba" {
            HBA_FILE
        } else {
            IDENT_FILE
        });
        let before = files::read_if_there(&path)?;
        let text = String::from_utf8_lossy(before.as_deref().unwrap_or_default());
        let errors = match list {
            "pg_hba" => errors_in(session, "pg_hba_file_rules", "type").await?,
            _ if versions::has_ident_view(self.context.install().major) => {
                errors_in(session, "pg_ident_file_mappings", "map_name").await?
            }
            _ => ident_errors(session, &text).await?,
        };
        // The numbers of the lines may be those of a newer file. The next check reads that one.
        if errors.is_empty() || files::read_if_there(&path)? != before {
            return Ok(Vec::new());
        }
        let lines: Vec<&str> = text.lines().collect();
        let mut refused = Vec::new();
        for (number, cause) in errors {
            // PostgreSQL does not say through which line it has included a file.
            let includes = lines
                .iter()
                .filter(|line| number.is_none() && line.trim_start().starts_with("include"));
            let own = number.and_then(|number| lines.get(number.checked_sub(1)?));
            refused.extend(
                includes.chain(own).map(|line| ((list, (*line).to_owned()), cause.clone())),
            );
        }
        Ok(refused)
    }
}

/// The number of each refused line, unless the line is in an included file, and PostgreSQL's message. Some refused lines
/// have no message, and some accepted lines have one; but only refused lines lack a value in `column`.
async fn errors_in(
    session: &Session,
    view: &str,
    column: &str,
) -> Result<Vec<(Option<usize>, String)>, SessionError> {
    // The column `file_name` exists only in version 16 and later.
    let sql = format!(
        "SELECT CASE WHEN coalesce(to_jsonb(r) ->> 'file_name' IN (current_setting('hba_file'), \
         current_setting('ident_file')), true) THEN line_number END, coalesce(error, 'see PostgreSQL''s log') \
         FROM {view} r WHERE {column} IS NULL"
    );
    let rows = session.rows(&sql).await?.concat();
    rows.iter()
        .map(|row| Ok((row.maybe(0, "a line")?, row.text(1, "a line")?.to_owned())))
        .collect()
}

/// Like [`errors_in`], for a server without a view of the ident file: a line needs three fields, and the second one can
/// be a regular expression.
async fn ident_errors(
    session: &Session,
    text: &str,
) -> Result<Vec<(Option<usize>, String)>, SessionError> {
    let mut errors = Vec::new();
    for (line, number) in text.lines().zip(1..) {
        let mut in_quotes = false;
        let fields = line.split(|c: char| {
            in_quotes ^= c == '"';
            c.is_whitespace() && !in_quotes
        });
        let fields =
            fields.filter(|field| !field.is_empty()).take_while(|field| !field.starts_with('#'));
        let cause = match fields.map(|field| field.trim_matches('"')).collect::<Vec<_>>()[..] {
            [_] | [_, _] => "missing entry at end of line".to_owned(),
            [_, name, ..] if name.starts_with('/') => {
                match session.query("SELECT '' ~ substr($1, 2)", &[&name]).await {
                    Err(SessionError::Statement { code, message, .. }) if code == "2201B" => {
                        message
                    }
                    other => other.map(|_| String::new())?,
                }
            }
            _ => continue,
        };
        errors.extend((!cause.is_empty()).then_some((Some(number), cause)));
    }
    Ok(errors)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_about_a_line_contains_no_password() {
        let line = "host all all all ldap ldapbindpasswd=two words";
        let refusal = refusal_of_line(
            "pg_hba",
            line,
            "authentication option not in name=value format: words",
        );
        assert_eq!(refusal.place, "the pg_hba line `host all all all ldap`");
        assert_eq!(refusal.cause.0, "authentication option not in name=value format");
        assert_eq!(
            refusal_of_line("pg_hba", "host all", "invalid: \"x\"").cause.0,
            "invalid: \"x\""
        );
    }
}
