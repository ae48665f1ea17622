//! When backups and drills run, and how long backups are kept.

use std::collections::BTreeMap;
use std::time::Duration;

use croner::Cron;
use howdah_core::WallTime;
use howdah_core::cluster::settings::BackupSettings;
use jiff::Timestamp;
use jiff::tz::TimeZone;

use crate::schema::reader::Section;

const KEYS: [&str; 5] = ["schedule", "full_schedule", "drill", "time_zone", "retention_policy"];
const SCHEDULES: [&str; 3] = ["schedule", "full_schedule", "drill"];
/// Instead of an optional schedule. It lets the cluster-wide settings override one in the files.
const NEVER: &str = "never";

type Texts = BTreeMap<String, String>;

#[derive(Clone, Debug)]
pub struct Calendar {
    pub full: Schedule,
    pub incremental: Option<Schedule>,
    pub drill: Option<Schedule>,
    pub retention: Duration,
    texts: Texts,
}

#[derive(Clone, Debug)]
pub struct Schedule {
    cron: Cron,
    zone: TimeZone,
}

impl Calendar {
    fn parse(texts: Texts) -> Option<Self> {
        // The member that has accepted a cluster-wide zone may know more zones than this one.
        let zone = TimeZone::get(texts.get("time_zone")?).unwrap_or(TimeZone::UTC);
        let [usual, full, drill] = SCHEDULES.map(|key| Schedule::parse(texts.get(key)?, &zone));
        Some(Self {
            incremental: usual.clone().filter(|_| full.is_some()),
            full: full.or(usual)?,
            drill,
            retention: retention(texts.get("retention_policy")?)?,
            texts,
        })
    }

    pub(super) fn overridden_by(&self, settings: &BackupSettings) -> Self {
        // An earlier version can have accepted a schedule with a mistake. That of the member's file then applies. The other
        // keys must stay in force, because the retention of the member's file may be shorter.
        let is_readable = |(key, text): &(String, String)| {
            !SCHEDULES.contains(&key.as_str())
                || text == NEVER
                || Schedule::parse(text, &TimeZone::UTC).is_some()
        };
        let readable = settings.0.clone().into_iter().filter(is_readable);
        let merged = || self.texts.clone().into_iter().chain(readable).collect();
        let overridden = if settings.is_empty() { None } else { Self::parse(merged()) };
        overridden.unwrap_or_else(|| self.clone())
    }

    pub fn next_backup(&self, after: WallTime) -> Option<WallTime> {
        let schedules = self.incremental.iter().chain([&self.full]);
        schedules.filter_map(|schedule| schedule.next(after)).min()
    }
}

impl Schedule {
    /// Reads a key of a section that has the key `time_zone`, and reports invalid values.
    pub(crate) fn read(section: &Section<'_>, key: &str) -> Option<Self> {
        let text = section.text(key)?;
        let zone = section.value::<String>("time_zone");
        check(section, key, &text);
        check(section, "time_zone", &zone);
        Self::parse(&text, &TimeZone::get(&zone).unwrap_or(TimeZone::UTC))
    }

    fn parse(text: &str, zone: &TimeZone) -> Option<Self> {
        let schedule = Self { cron: without_empty_entries(text).parse().ok()?, zone: zone.clone() };
        // A schedule such as February 30 never applies.
        schedule.next(WallTime(0)).map(|_| schedule)
    }

    /// The last scheduled time that is not after `now`.
    pub fn last(&self, now: WallTime) -> Option<WallTime> {
        wall(&self.cron.find_previous_occurrence(&self.zoned(now)?, true).ok()?)
    }

    pub fn next(&self, after: WallTime) -> Option<WallTime> {
        wall(&self.cron.find_next_occurrence(&self.zoned(after)?, false).ok()?)
    }

    fn zoned(&self, at: WallTime) -> Option<jiff::ZonedDateTime> {
        Some(
            Timestamp::from_second((at.0 / 1000).cast_signed())
                .ok()?
                .to_zoned_datetime(self.zone.clone()),
        )
    }
}

/// Corrects a list such as `1,15,`, whose meaning is clear.
fn without_empty_entries(text: &str) -> String {
    let tidy = |field: &str| {
        let entries: Vec<_> = field.split(',').filter(|entry| !entry.is_empty()).collect();
        if entries.is_empty() { field.to_owned() } else { entries.join(",") }
    };
    text.split_whitespace().map(tidy).collect::<Vec<_>>().join(" ")
}

fn wall(at: &jiff::ZonedDateTime) -> Option<WallTime> {
    at.timestamp().as_millisecond().try_into().ok().map(WallTime)
}

fn retention(text: &str) -> Option<Duration> {
    let in_days = |(unit, days): (char, u64)| {
        Some(u64::from(text.strip_suffix(unit)?.parse::<u16>().ok()?) * days)
    };
    let days = [('d', 1), ('w', 7), ('m', 31)].into_iter().find_map(in_days)?;
    (days > 0).then(|| Duration::from_secs(days * 86_400))
}

pub(super) fn retention_in(settings: &BackupSettings) -> Option<Duration> {
    retention(settings.0.get("retention_policy")?)
}

pub(super) fn read(backup: &Section<'_>) -> Option<Calendar> {
    Calendar::parse(texts(backup))
}

pub(crate) fn read_cluster_wide(dcs: &Section<'_>) -> BackupSettings {
    BackupSettings(texts(&dcs.section("backup")))
}

/// The keys that are written in this section.
pub(super) fn keys_set(section: &Section<'_>) -> Vec<&'static str> {
    KEYS.into_iter().filter(|key| section.has(key)).collect()
}

/// Reads the keys, and reports invalid values.
pub(super) fn texts(section: &Section<'_>) -> Texts {
    let read = |key: &str| Some((key.to_owned(), section.text(key)?));
    let texts: Texts = KEYS.into_iter().filter_map(read).collect();
    for (key, text) in texts.iter().filter(|(key, _)| section.has(key)) {
        check(section, key, text);
    }
    texts
}

fn check(section: &Section<'_>, key: &str, text: &str) {
    let (what, remedy) = match key {
        "time_zone" if TimeZone::get(text).is_ok() || !section.has(key) => return,
        "time_zone" => {
            ("this machine does not know the time zone".to_owned(), "correct it, or install tzdata")
        }
        "retention_policy" if retention(text).is_some() => return,
        "retention_policy" => {
            (format!("invalid period `{text}`"), "write days, weeks or months, for example 30d")
        }
        "full_schedule" | "drill" if text == NEVER => return,
        _ if Schedule::parse(text, &TimeZone::UTC).is_some() => return,
        _ => (
            format!("invalid schedule `{text}`"),
            "write MINUTE HOUR DAY MONTH WEEKDAY in quotes, for example '0 2 * * *'",
        ),
    };
    section.error(key, what, remedy);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_schedule_of_the_cluster_does_not_shorten_its_retention() {
        let texts = |schedule: &str, period: &str| -> Texts {
            let all = [("schedule", schedule), ("retention_policy", period), ("time_zone", "UTC")];
            all.map(|(key, text)| (key.to_owned(), text.to_owned())).into()
        };
        let own = Calendar::parse(texts("0 2 * * *", "7d")).unwrap();
        let calendar = own.overridden_by(&BackupSettings(texts("0 0 * mon *", "12m")));
        assert_eq!(Some(calendar.retention), retention("12m"));
        assert_eq!(calendar.next_backup(WallTime(0)), own.next_backup(WallTime(0)));
    }

    #[test]
    fn empty_entries_of_a_list_are_ignored_but_an_empty_field_is_refused() {
        let first = |text| Schedule::parse(text, &TimeZone::UTC)?.next(WallTime(0));
        assert_eq!(first("0 ,2,,14, * * *"), Some(WallTime(2 * 3_600_000)));
        assert_eq!(first("0 , 2 * * *"), None);
    }
}
