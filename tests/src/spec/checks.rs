//! The steps that send a request, and compare the response with what is expected.

use anyhow::{Context, Result, bail, ensure};

use super::Run;
use crate::Member;
use crate::clients::rest::{self, Request};
use crate::cluster::printed;

/// `expected` is a part of the text, or `not` and something that it must not contain.
fn contains(text: &str, expected: &str) -> Result<()> {
    let (part, wanted) = expected.strip_prefix("not ").map_or((expected, true), |it| (it, false));
    ensure!(text.contains(part) == wanted, "the result is: {text}");
    Ok(())
}

fn equals(text: &str, expected: &str) -> Result<()> {
    ensure!(text == expected, "the result is: {text}");
    Ok(())
}

/// Joins names as the steps do.
fn or_none(names: &str) -> &str {
    if names.is_empty() { "none" } else { names }
}

impl Run {
    pub(super) fn member(&self, name: &str) -> Result<&Member> {
        Ok(&self.cluster.members[self.cluster.index(name)?])
    }

    pub(super) async fn check(&self, step: &str, expected: &str) -> Result<()> {
        let words: Vec<&str> = step.split(' ').collect();
        let member = |name: &str| self.member(name.trim_end_matches(':'));
        match words[..] {
            ["sql", name, ref sql @ ..] => {
                let result = member(name)?.psql(&sql.join(" "))?;
                if expected.is_empty() { Ok(()) } else { equals(&result, expected) }
            }
            ["shell:", ref command @ ..] => {
                let mut shell = self.cluster.test_env.postgres_command("/bin/sh");
                shell.current_dir(&self.cluster.test_env.dir).arg("-ec").arg(command.join(" "));
                contains(&printed(&mut shell)?, expected)
            }
            ["howdah", ref args @ ..] => {
                match (self.cluster.howdah(args), expected.strip_prefix("fails: ")) {
                    (Ok(text), None) => contains(&text, expected),
                    (Err(why), Some(expected)) => contains(&why.to_string(), expected),
                    (Ok(text), Some(_)) => bail!("it has succeeded: {text}"),
                    (Err(why), None) => Err(why),
                }
            }
            [method @ ("GET" | "POST" | "PATCH" | "DELETE"), name, path, ref body @ ..] => {
                let (body, authorization) = (&body.join(" "), Some(rest::BASIC));
                let request = Request { method, path, body, authorization };
                let (code, text) = rest::send(member(name)?, None, request).await?;
                let (wanted, part) = expected.split_once(' ').unwrap_or((expected, ""));
                ensure!(code.to_string() == wanted, "the response is {code} {text}");
                contains(&text, part)
            }
            ["the", "log", "of", name] => contains(&member(name)?.log(), expected),
            ["the", "synchronous", "standbys", "are", ref names @ ..] => {
                let status = self.cluster.status().await?;
                let found = status.members.iter().filter(|it| it.role.ends_with("Standby"));
                let found: Vec<&str> = found.map(|it| it.name.as_str()).collect();
                equals(or_none(&found.join(" ")), &names.join(" "))
            }
            _ => self.check_servers(&words).await,
        }
    }

    async fn check_servers(&self, words: &[&str]) -> Result<()> {
        let sql = |name: &str, sql: &str| self.member(name)?.psql(sql);
        match *words {
            [name, "is", "the", "primary"] | [name, "is", "a", "standby"] => {
                let is_primary = words[3] == "primary";
                let path = if is_primary { "/primary" } else { "/health" };
                let (code, text) = rest::send(self.member(name)?, None, rest::get(path)).await?;
                ensure!(code == 200, "{path}: {text}");
                equals(
                    &sql(name, "SELECT pg_is_in_recovery()")?,
                    if is_primary { "f" } else { "t" },
                )
            }
            [name, "streams", "from", upstream] => {
                let query =
                    "SELECT application_name FROM pg_stat_replication WHERE state = 'streaming'";
                contains(&sql(upstream, query)?, &format!("{name}-"))
            }
            ["a", "write", "on", from, "reaches", ref others @ ..] => {
                let table = format!("line_{}", self.line);
                sql(from, &format!("CREATE TABLE IF NOT EXISTS {table} ()"))?;
                others.iter().try_for_each(|name| sql(name, &format!("TABLE {table}")).map(drop))
            }
            [name, "has", "the", "slots", ref names @ ..] => {
                let query = "SELECT string_agg(slot_name, ' ' ORDER BY slot_name) FROM pg_replication_slots";
                equals(or_none(&sql(name, query)?), &names.join(" "))
            }
            ["the", "slot", slot, "is", "equal", "on", first, ref others @ ..] => {
                let query = format!(
                    "SELECT coalesce(confirmed_flush_lsn, restart_lsn) FROM pg_replication_slots \
                     WHERE slot_name = '{slot}'"
                );
                let position = Some(sql(first, &query)?).filter(|it| !it.is_empty());
                let position = position.with_context(|| format!("{first} has no such slot"))?;
                others.iter().try_for_each(|name| equals(&sql(name, &query)?, &position))
            }
            _ => bail!("unknown step"),
        }
    }
}
