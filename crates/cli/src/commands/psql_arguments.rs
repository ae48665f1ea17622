//! The arguments that `howdah psql` passes on. psql gets the server and the database as a connection string, beside which it would
//! ignore those among its arguments.

use crate::failure::Failure;

/// psql's options that take a value.
const WITH_VALUE: [(char, &str); 14] = [
    ('c', "command"),
    ('d', "dbname"),
    ('f', "file"),
    ('F', "field-separator"),
    ('h', "host"),
    ('L', "log-file"),
    ('o', "output"),
    ('p', "port"),
    ('P', "pset"),
    ('R', "record-separator"),
    ('T', "table-attr"),
    ('U', "username"),
    ('v', "set"),
    ('v', "variable"),
];

#[derive(Debug, Default, PartialEq)]
pub(super) struct Arguments {
    pub database: Option<String>,
    pub names_role: bool,
    /// All except the database.
    pub for_psql: Vec<String>,
}

impl Arguments {
    pub fn read(args: &[String]) -> Result<Self, Failure> {
        let mut read = Self::default();
        let mut args = args.iter();
        while let Some(arg) = args.next() {
            if arg == "--" {
                args.try_for_each(|name| read.set_database(name))?;
            } else if !arg.starts_with('-') {
                read.set_database(arg)?;
            } else if let Some(option) = ValueOption::in_argument(arg) {
                let next = if option.value.is_none() { args.next() } else { None };
                match (option.letter, option.value.or(next.map(String::as_str))) {
                    ('h' | 'p', _) => return Err(server_is_ignored()),
                    ('d', Some(name)) => {
                        read.set_database(name)?;
                        if !option.flags.is_empty() {
                            read.for_psql.push(format!("-{}", option.flags));
                        }
                    }
                    (letter, _) => {
                        read.names_role |= letter == 'U';
                        read.for_psql.push(arg.clone());
                        read.for_psql.extend(next.cloned());
                    }
                }
            } else {
                read.for_psql.push(arg.clone());
            }
        }
        Ok(read)
    }

    fn set_database(&mut self, name: &str) -> Result<(), Failure> {
        if name.contains('=')
            || name.starts_with("postgres://")
            || name.starts_with("postgresql://")
        {
            return Err(server_is_ignored());
        }
        match self.database.replace(name.to_owned()) {
            None => Ok(()),
            Some(first) => Err(Failure::Usage(format!(
                "the arguments for psql name two databases, \"{first}\" and \"{name}\"; name a role with -U, and put a statement in quotes"
            ))),
        }
    }
}

fn server_is_ignored() -> Failure {
    let text = "the arguments for psql cannot contain a connection string, a host or a port; \
                before `--`, choose the server with -m or -r, and the database with -d";
    Failure::Usage(text.to_owned())
}

struct ValueOption<'a> {
    /// The short options before it in the same argument, such as `At` in `-Atc`.
    flags: &'a str,
    letter: char,
    /// `None` if the value is the next argument.
    value: Option<&'a str>,
}

impl<'a> ValueOption<'a> {
    fn in_argument(arg: &'a str) -> Option<Self> {
        if let Some(long) = arg.strip_prefix("--") {
            let (name, value) =
                long.split_once('=').map_or((long, None), |(name, value)| (name, Some(value)));
            // A long option can be abbreviated.
            let &(letter, _) = WITH_VALUE.iter().find(|(_, full)| full.starts_with(name))?;
            return Some(Self { flags: "", letter, value });
        }
        let short = arg.strip_prefix('-')?;
        let letter = short.chars().find(|c| WITH_VALUE.iter().any(|(letter, _)| letter == c))?;
        let (flags, value) = short.split_once(letter)?;
        Some(Self { flags, letter, value: (!value.is_empty()).then_some(value) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `|` separates the arguments.
    fn read(line: &str) -> Result<Arguments, Failure> {
        Arguments::read(&Vec::from_iter(line.split('|').map(str::to_owned)))
    }

    #[test]
    fn the_database_is_taken_in_each_form() {
        for line in [
            "-At|-d|shop|-c|x",
            "-Atdshop|-c|x",
            "-Atd|shop|-c|x",
            "-At|--dbname=shop|-c|x",
            "-At|--db|shop|-c|x",
            "-At|shop|-c|x",
            "-At|-c|x|--|shop",
        ] {
            let read = read(line).unwrap();
            assert_eq!(read.database.as_deref(), Some("shop"), "{line}");
            assert_eq!(read.for_psql, ["-At", "-c", "x"], "{line}");
        }
    }

    #[test]
    fn what_psql_would_ignore_is_refused() {
        for line in [
            "user=app dbname=app",
            "dbname = app",
            "--no-psqlrc|dbname=app",
            "--csv|postgresql:///app",
            "--set=ON_ERROR_STOP=1|port=1",
            "--field-separator-zero|host=a",
            "-d|postgres://a",
            "-h|a",
            "-Atp5433",
            "--host=a",
            "shop|alice",
        ] {
            assert!(matches!(read(line), Err(Failure::Usage(_))), "{line}");
        }
    }

    #[test]
    fn the_values_of_other_options_are_passed_on() {
        for line in [
            "-v|host=a",
            "-Atf|host=a.sql",
            "--set|dbname=a",
            "-cdrop table t",
            "-c|-d",
            "-cUPDATE t",
            "--help=options",
            "-Fé",
            "-d",
        ] {
            let for_psql = line.split('|').map(str::to_owned).collect();
            assert_eq!(read(line).unwrap(), Arguments { for_psql, ..Arguments::default() });
        }
    }

    #[test]
    fn a_role_is_noticed() {
        for line in ["-U|app", "-AtUapp", "--username=app"] {
            assert!(read(line).unwrap().names_role, "{line}");
        }
    }
}
