//! Splits a line into fields in the same way as PostgreSQL's `next_token` in hba.c.

use super::{Mistake, error};

/// One value of a field, without its quotes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Token {
    pub(crate) text: String,
    /// It begins with a quote, so it is not a keyword or the name of a file.
    pub(super) quoted: bool,
}

/// Values that are separated by commas. There is at least one.
pub(crate) type Field = Vec<Token>;

pub(crate) fn fields(line: &str) -> Result<Vec<Field>, Mistake> {
    if line.ends_with('\\') {
        return error("a line must not end with a backslash", "write the whole line as one item");
    }
    if line.contains(['\n', '\r', '\0']) {
        let remedy = "write each line as a separate item of the list";
        return error("a line must not contain a line break", remedy);
    }
    let mut fields = Vec::new();
    let mut field = Field::new();
    let mut token = None::<Token>;
    let mut in_quotes = false;
    let mut chars = line.chars().peekable();
    while let Some(c) = chars.next() {
        match c {
            '"' if in_quotes && chars.next_if_eq(&'"').is_some() => {
                token.get_or_insert_default().text.push(c);
            }
            '"' => {
                in_quotes = !in_quotes;
                token.get_or_insert(Token { text: String::new(), quoted: true });
            }
            '#' if !in_quotes => break,
            ',' if !in_quotes => field.extend(token.take()),
            // White space after a comma does not end the field, but white space before it does.
            ' ' | '\t' if !in_quotes => {
                if let Some(token) = token.take() {
                    field.push(token);
                    fields.push(std::mem::take(&mut field));
                }
            }
            _ => token.get_or_insert_default().text.push(c),
        }
    }
    if in_quotes {
        return error(format!("unterminated quote in `{line}`"), "add the closing quote");
    }
    field.extend(token);
    fields.extend((!field.is_empty()).then_some(field));
    Ok(fields)
}

/// The values of a field, separated by commas.
pub(crate) fn joined(field: &[Token]) -> String {
    field.iter().map(|token| token.text.as_str()).collect::<Vec<_>>().join(",")
}

/// Returns the line as the user has probably meant it: with ordinary spaces, and without spaces before commas.
pub(super) fn tidied(line: &str) -> String {
    let line = line.replace(|c: char| c.is_whitespace() && !matches!(c, '\n' | '\r'), " ");
    line.split(',').map(|part| part.trim_end_matches(' ')).collect::<Vec<_>>().join(",")
}
