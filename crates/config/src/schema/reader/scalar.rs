//! Converts a scalar to the type that the schema gives its key, and checks its range.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use howdah_pgdata::hooks::Script;

use super::{Section, boolean};
use crate::schema::keys::{self, Kind};
use crate::schema::value::Value;
use crate::schema::{addresses, paths, units};

pub(crate) enum Scalar {
    Boolean(bool),
    Number(i64),
    Duration(Duration),
    Path(PathBuf),
    Listen(SocketAddr),
    Command(Script),
    Text(String),
}

pub(crate) trait FromScalar: Sized {
    fn from_scalar(scalar: Scalar) -> Option<Self>;
}

macro_rules! from_scalar {
    ($($variant:ident => $target:ty),*) => {$(
        impl FromScalar for $target {
            #[allow(clippy::useless_conversion, reason = "only numbers are converted")]
            fn from_scalar(scalar: Scalar) -> Option<Self> {
                if let Scalar::$variant(value) = scalar { value.try_into().ok() } else { None }
            }
        }
    )*};
}

from_scalar!(
    Boolean => bool, Duration => Duration, Path => PathBuf, Listen => SocketAddr, Command => Script, Text => String,
    Number => i32, Number => i64, Number => u16, Number => u32, Number => u64, Number => usize
);

impl Section<'_> {
    /// Reads a key of the schema. If it is missing or invalid, returns its fixed default.
    pub(crate) fn get<T: FromScalar>(&self, key: &str) -> Option<T> {
        self.get_as(key, keys::find(&self.path(key))?.kind)
    }

    /// Like [`Self::get`], for a key that has a fixed default or is required.
    pub(crate) fn value<T: FromScalar + Default>(&self, key: &str) -> T {
        self.get(key).unwrap_or_default()
    }

    /// Reads a key whose path is not in the schema, because the user has named its section.
    pub(crate) fn get_as<T: FromScalar>(&self, key: &str, kind: Kind) -> Option<T> {
        let written = self.parse(key, kind, &self.text(key)?);
        let scalar = written.or_else(|| self.parse(key, kind, self.default(key)?))?;
        match &scalar {
            Scalar::Boolean(value) => _ = self.resolved(key, value),
            Scalar::Number(value) => _ = self.resolved(key, value),
            Scalar::Duration(value) => _ = self.resolved(key, units::written(*value)),
            Scalar::Path(value) => _ = self.resolved(key, value.display()),
            Scalar::Listen(value) => _ = self.resolved(key, value),
            Scalar::Text(value) => _ = self.resolved(key, value),
            Scalar::Command(_) => {}
        }
        T::from_scalar(scalar)
    }

    /// Reads a size in a key whose default is not a size.
    pub(crate) fn size(&self, key: &str) -> Option<u64> {
        u64::from_scalar(self.parse(key, Kind::Size, &self.text(key)?)?)
            .map(|bytes| self.resolved(key, bytes))
    }

    fn parse(&self, key: &str, kind: Kind, text: &str) -> Option<Scalar> {
        // Earlier versions have accepted this, so a member can be called `on`.
        let is_boolean = self.node(key).is_some_and(|node| matches!(node.value, Value::Bool(_)));
        if is_boolean && matches!(kind, Kind::Name(_) | Kind::Command | Kind::Text("name")) {
            self.fail_check(
                key,
                format!("is a boolean, which is read as `{text}`"),
                "write it in quotes",
            );
        }
        let (scalar, remedy) = match kind {
            Kind::Boolean => (boolean(text).map(Scalar::Boolean), "write true or false"),
            Kind::Number(..) => (text.trim().parse().ok().map(Scalar::Number), "use only digits"),
            Kind::Millis(..) => (units::duration(text).map(Scalar::Duration), units::DURATION_HINT),
            Kind::Size => (
                units::bytes(text).map(|bytes| Scalar::Number(bytes.cast_signed())),
                "write bytes, or use a unit: 16kB, 1MB, 1GB",
            ),
            Kind::Choice(words) => return self.word(key, words, text).map(Scalar::Text),
            Kind::Name(max) => return Some(Scalar::Text(self.name(key, max, text))),
            Kind::Path => return Some(Scalar::Path(paths::absolute(self, key, text))),
            Kind::Pem => return paths::pem_file(self, key, text).map(Scalar::Path),
            Kind::Listen => return addresses::listen_address(self, key, text).map(Scalar::Listen),
            Kind::Command => return self.command(key, text).map(Scalar::Command),
            Kind::Text(_) => return Some(Scalar::Text(text.to_owned())),
        };
        let is_in_range = match (kind, &scalar) {
            (_, None) => {
                self.error(key, format!("invalid {} `{text}`", kind.name()), remedy);
                return None;
            }
            (Kind::Number(min, max), Some(Scalar::Number(number))) => (min..=max).contains(number),
            (Kind::Millis(min, max), Some(Scalar::Duration(span))) => {
                (Duration::from_millis(min)..=Duration::from_millis(max)).contains(span)
            }
            _ => true,
        };
        if !is_in_range {
            self.error(
                key,
                format!("`{text}` is out of range"),
                &format!("write {}", kind.range()),
            );
        }
        scalar.filter(|_| is_in_range)
    }

    /// Returns the first spelling of the word.
    fn word(&self, key: &str, words: &'static [&'static str], text: &str) -> Option<String> {
        let is_meant = |word: &&&str| {
            word.split('|').any(|spelling| text.trim().eq_ignore_ascii_case(spelling))
        };
        let found = words.iter().find(is_meant);
        if found.is_none() {
            let remedy = format!("write {}", Kind::Choice(words).range());
            self.error(key, format!("invalid value `{text}`"), &remedy);
        }
        found?.split('|').next().map(str::to_owned)
    }

    fn name(&self, key: &str, max: usize, text: &str) -> String {
        let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
        // A variable that is not set was reported already.
        let is_reported = text.contains("${")
            && self.report.errors.borrow().iter().any(|finding| finding.key == self.path(key));
        if !is_reported && (!text.chars().all(is_plain) || text.len() > max) {
            let remedy = format!("use {}", Kind::Name(max).range());
            self.error(key, format!("invalid name `{text}`"), &remedy);
        }
        text.to_owned()
    }

    /// Splits a command into words as a shell does, but expands nothing.
    fn command(&self, key: &str, text: &str) -> Option<Script> {
        let words = shlex::split(text);
        if words.is_none() {
            self.error(key, "has a quote that is not closed", "write a program and its arguments");
        }
        Script::new(words?)
    }
}
