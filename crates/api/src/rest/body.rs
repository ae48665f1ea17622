//! The bodies of commands, which are validated before anything is changed. This module performs no
//! I/O.

use howdah_config::{DURATION_HINT, parse_duration};
use howdah_core::WallTime;
use howdah_core::ids::millis;
use serde_json::{Map, Value};

use super::answer::Answer;

/// The fields of a body. Each one is removed when it is read, so the remaining ones are unknown
/// fields.
#[derive(Debug)]
pub(super) struct Fields(Map<String, Value>);

impl Fields {
    /// Parses a body. An empty one has no fields.
    pub fn read(body: &[u8]) -> Result<Self, Answer> {
        if body.iter().all(u8::is_ascii_whitespace) {
            return Ok(Self(Map::new()));
        }
        match serde_json::from_slice(body) {
            Ok(Value::Object(fields)) => Ok(Self(fields)),
            Ok(_) => Err(Answer::bad("the body is not a JSON object", "send {\"name\": value}")),
            Err(why) => Err(Answer::bad(
                &format!("the body is not valid JSON: {why}"),
                "correct the syntax",
            )),
        }
    }

    /// Reads a string. `null` and an empty string mean that it is absent.
    pub fn text(&mut self, name: &str) -> Result<Option<String>, Answer> {
        match self.0.remove(name) {
            None | Some(Value::Null) => Ok(None),
            Some(Value::String(text)) if text.is_empty() => Ok(None),
            Some(Value::String(text)) => Ok(Some(text)),
            Some(other) => {
                Err(Answer::field(name, &format!("{other} is not a string"), "put it in quotes"))
            }
        }
    }

    /// Reads a boolean. The default is `false`.
    pub fn flag(&mut self, name: &str) -> Result<bool, Answer> {
        match self.0.remove(name) {
            None | Some(Value::Null) => Ok(false),
            Some(Value::Bool(flag)) => Ok(flag),
            // Patroni's clients send this, too.
            Some(Value::String(text)) if text.eq_ignore_ascii_case("true") => Ok(true),
            Some(other) => Err(Answer::field(
                name,
                &format!("{other} is not a boolean"),
                "write true or false",
            )),
        }
    }

    /// Reads a duration as in Patroni: a number of seconds, or a string such as 30s, 2min or 500ms.
    pub fn milliseconds(&mut self, name: &str) -> Result<Option<u64>, Answer> {
        let Some(value) = self.0.remove(name).filter(|value| !value.is_null()) else {
            return Ok(None);
        };
        let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        match parse_duration(&text) {
            Some(span) => Ok(Some(millis(span))),
            None => Err(Answer::field(name, &format!("{value} is not a duration"), DURATION_HINT)),
        }
    }

    /// Reads a time with its offset from UTC.
    pub fn time(&mut self, name: &str) -> Result<Option<WallTime>, Answer> {
        let Some(text) = self.text(name)? else { return Ok(None) };
        let Ok(time) = howdah_config::schema::time::parse(&text) else {
            let remedy = "write a time with its zone, such as 2030-05-01T02:00+02:00";
            return Err(Answer::field(name, &format!("{text} is not a time"), remedy));
        };
        Ok(Some(WallTime(time.as_millisecond().try_into().unwrap_or(0))))
    }

    pub fn has(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    /// The fields that have not been read.
    pub fn rest(self) -> Map<String, Value> {
        self.0
    }

    /// Fails if there is an unknown field.
    pub fn end(self) -> Result<(), Answer> {
        match self.0.keys().next() {
            None => Ok(()),
            Some(name) => Err(Answer::field(name, "unknown field", "remove it")),
        }
    }
}
