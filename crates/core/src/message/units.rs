//! Durations, sizes and sentences.

use std::time::Duration;

use crate::ids::MemberName;

/// `41 s`, `4 min`, `31 h`, `6 days`
pub fn duration(span: Duration) -> String {
    match span.as_secs() {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ 120..7200 => format!("{} min", seconds / 60),
        seconds @ 7200..172_800 => format!("{} h", seconds / 3600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

/// Like [`duration`].
pub(crate) fn seconds(count: u64) -> String {
    duration(Duration::from_secs(count))
}

/// `0.42 s`, `5.3 s`, `4 min 10 s`, `2 h 5 min`
pub fn precise_duration(ms: u64) -> String {
    match ms / 1000 {
        0 => format!("{:.2} s", ms as f64 / 1000.0),
        1..120 => format!("{:.1} s", ms as f64 / 1000.0),
        seconds @ 120..7200 => format!("{} min {} s", seconds / 60, seconds % 60),
        seconds => format!("{} h {} min", seconds / 3600, seconds / 60 % 60),
    }
}

/// `248 B`, `8.0 kB`, `252 GB`, in powers of 1024 as in PostgreSQL.
pub fn size(bytes: u64) -> String {
    let units = [(40, "TB"), (30, "GB"), (20, "MB"), (10, "kB")];
    let Some((bits, unit)) = units.into_iter().find(|(bits, _)| bytes >> bits > 0) else {
        return format!("{bytes} B");
    };
    let value = bytes as f64 / (1_u64 << bits) as f64;
    format!("{value:.*} {unit}", usize::from(value < 10.0))
}

/// `n1, n2 or n3`, with `or` as the word.
pub(crate) fn joined(members: &[MemberName], word: &str) -> String {
    match members {
        [] => String::new(),
        [only] => only.to_string(),
        [first @ .., last] => format!("{} {word} {last}", super::list(first)),
    }
}

/// Makes a sentence of a reason. The name of a member or a parameter at its beginning stays as it is.
pub(crate) fn sentence<'a>(
    text: &str,
    mut members: impl Iterator<Item = &'a MemberName>,
) -> String {
    let first = text.split([' ', ',', ':']).next().unwrap_or_default();
    let is_word =
        first.chars().all(|c| c.is_ascii_alphabetic()) && members.all(|name| name.0 != first);
    let mut sentence = format!("{text}.");
    if let Some(letter) = sentence.get_mut(..1).filter(|_| is_word) {
        letter.make_ascii_uppercase();
    }
    sentence
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units_fit_the_value() {
        assert_eq!(
            [420, 5349, 250_000, 7_500_000].map(precise_duration),
            ["0.42 s", "5.3 s", "4 min 10 s", "2 h 5 min"]
        );
        assert_eq!([0, 1023, 8192, 252 << 30].map(size), ["0 B", "1023 B", "8.0 kB", "252 GB"]);
        assert_eq!(duration(Duration::from_secs(31 * 3600)), "31 h");
    }

    #[test]
    fn names_are_never_capitalized() {
        let members = [MemberName::from("alpha")];
        let texts = ["alpha leads", "the leader", "archive_command fails", "ärger", ""];
        let expected = ["alpha leads.", "The leader.", "archive_command fails.", "ärger.", "."];
        assert_eq!(texts.map(|text| sentence(text, members.iter())), expected);
    }
}
