//! Commands for tokens, passwords and the audit log.

use std::error::Error;

use howdah_core::cluster::command::{
    BeginAudit, EndAudit, GrantToken, RevokeToken, RotateSecrets, SetSecrets,
};
use howdah_core::cluster::history::Format1Text;
use howdah_core::cluster::operation::{AuditResult, Operation};
use howdah_core::{Audit, AuditEnd, Command, Secrets, Token, TokenRole, WallTime};

use super::parse::Args;
use super::world::World;

type Parsed = Result<Option<Command>, Box<dyn Error>>;

impl World {
    /// `token robot operator`, `revoke robot`, `secrets`, `rotate seen=0`,
    /// `operation 7 CALLER TEXT`, `operation-ended 7 done|not TEXT`. Returns `None` for other commands.
    pub(super) fn access_control(name: &str, args: &mut Args<'_>) -> Parsed {
        let at = WallTime(0);
        let mut word =
            |what: &str| args.word().map(str::to_owned).ok_or_else(|| format!("{what} is missing"));
        let secrets = || Secrets { replication: "a".into(), rewind: "b".into(), version: 0 };
        Ok(Some(match name {
            "token" => {
                let (name, word) = (word("a name")?, word("a role")?);
                let role = TokenRole::of(&word).ok_or_else(|| format!("no role {word}"))?;
                let hash = args.text("hash").unwrap_or("00").to_owned();
                let token = Token { role, hash, by: "alice".into(), made: at, expires: None };
                Command::from(GrantToken { name, token })
            }
            "revoke" => Command::from(RevokeToken { name: word("a name")?, at }),
            "secrets" => Command::from(SetSecrets { secrets: secrets() }),
            "rotate" => {
                let seen = args.number("seen")?.unwrap_or(0);
                Command::from(RotateSecrets { secrets: secrets(), seen, at })
            }
            "operation" => {
                let id = word("an id")?.parse()?;
                let (who, text) = (word("a caller")?, word("a text")?);
                let (from, through) = ("10.0.0.9:1".to_owned(), "n1".into());
                let operation = Operation::Format1(Format1Text(text));
                let audit = Audit { id, at, who, from, through, operation, end: None };
                Command::from(BeginAudit { audit, is_of_chart: false })
            }
            "operation-ended" => {
                let id = word("an id")?.parse()?;
                let done = word("`done` or `not`")? == "done";
                let result = AuditResult::Format1(Format1Text(word("a text")?));
                let end = AuditEnd { at, done, result };
                Command::from(EndAudit { id, end })
            }
            _ => return Ok(None),
        }))
    }
}
