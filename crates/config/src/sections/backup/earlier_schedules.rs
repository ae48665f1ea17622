//! Cron expressions that versions up to 0.4.0 accept, and that the present parser refuses.

const NAMES: [(&str, &str); 20] = [
    ("-SUN", "-7"),
    ("SUN", "0"),
    ("MON", "1"),
    ("TUE", "2"),
    ("WED", "3"),
    ("THU", "4"),
    ("FRI", "5"),
    ("SAT", "6"),
    ("JAN", "1"),
    ("FEB", "2"),
    ("MAR", "3"),
    ("APR", "4"),
    ("MAY", "5"),
    ("JUN", "6"),
    ("JUL", "7"),
    ("AUG", "8"),
    ("SEP", "9"),
    ("OCT", "10"),
    ("NOV", "11"),
    ("DEC", "12"),
];

/// Corrects a list such as `1,15,`, whose meaning is clear.
pub(super) fn without_empty_entries(text: &str) -> String {
    let tidy = |field: &str| {
        let entries: Vec<_> = field.split(',').filter(|entry| !entry.is_empty()).collect();
        if entries.is_empty() { field.to_owned() } else { entries.join(",") }
    };
    text.split_whitespace().map(tidy).collect::<Vec<_>>().join(" ")
}

/// Rewrites the mistakes that those versions have read as something else. They replaced a name by its number in any field, so
/// that `0 0 * mon *` ran only in January.
pub(super) fn as_0_4_0_reads(text: &str) -> String {
    let mut text = text.to_uppercase();
    for (name, number) in NAMES {
        text = text.replace(name, number);
    }
    let fields: Vec<&str> = text.split_whitespace().collect();
    // With more than five fields, the first one has the seconds.
    let weekday = if fields.len() == 5 { 4 } else { 5 };
    let rewrite = |(index, field): (usize, &&str)| {
        let entries = field.split(',').filter(|entry| index != weekday || *entry != "L");
        entries.map(without_ignored_parts).collect::<Vec<_>>().join(",")
    };
    fields.iter().enumerate().map(rewrite).collect::<Vec<_>>().join(" ")
}

/// `15W5` was read as `15W`, and both `5#2L` and `5LL` as `5#L`.
fn without_ignored_parts(entry: &str) -> String {
    if let Some((day, _)) = entry.split_once('W') {
        return format!("{day}W");
    }
    match entry.split_once(['#', 'L']) {
        Some((weekday, rest)) if !weekday.is_empty() && rest.ends_with('L') => {
            format!("{weekday}#L")
        }
        _ => entry.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mistakes_keep_the_meaning_that_they_had() {
        for (written, read) in [
            ("0 0 * mon *", "0 0 * 1 *"),
            ("0 0 * * jan", "0 0 * * 1"),
            ("0 0 * * */fri", "0 0 * * */5"),
            ("0 0 L,15W5 * *", "0 0 L,15W * *"),
            ("0 0 0 * * 1,L,5#2L,6LL", "0 0 0 * * 1,5#L,6#L"),
        ] {
            assert_eq!(as_0_4_0_reads(written), read);
        }
    }
}
