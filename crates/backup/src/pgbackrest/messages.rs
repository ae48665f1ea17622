//! Reads pgBackRest's log, and the report of its command `verify`.

use std::collections::VecDeque;

/// An error with an HTTP request and its answer has about 30 lines.
const KEPT_LINES: usize = 200;
const WRONG_KEY: &str = "cannot decrypt the archive: check backup.encryption and backup.encryption_key_file, which \
    must be those with which the archive was created";
const OTHER_VERSION: &str =
    "the members have different versions of pgBackRest; install the same one on all";

/// The last warnings and errors.
#[derive(Default)]
pub struct Messages(VecDeque<String>);

impl Messages {
    pub fn add(&mut self, line: &str) {
        if line.starts_with("DETAIL: ") || line.starts_with("INFO: ") {
            return;
        }
        tracing::debug!(line, "pgBackRest");
        if self.0.len() == KEPT_LINES {
            self.0.pop_front();
        }
        self.0.push_back(line.to_owned());
    }

    pub fn cause(&mut self) -> Option<String> {
        (!self.0.is_empty()).then(|| cause(&self.0.make_contiguous().join("\n")))
    }
}

/// The innermost error in pgBackRest's output, in one line.
pub fn cause(output: &str) -> String {
    let (mut before, mut error) = output.rsplit_once("ERROR: ").unwrap_or(("", output));
    // `expire` logs the cause, and ends with the number of errors.
    if let Some(earlier) =
        before.rsplit_once("ERROR: ").filter(|_| error.contains("command encountered"))
    {
        (before, error) = earlier;
    }
    // `archive-get` and `backup` log the cause as a warning.
    let is_summary = error.trim_end().ends_with("unable to find a valid repository")
        || error.contains("unable to find primary cluster");
    let error =
        before.rsplit_once("WARN: ").filter(|_| is_summary).map_or(error, |(_, warning)| warning);
    let text = match error.split_once("HTTP request failed with ") {
        Some((_, http)) => http_error(http),
        None if is_wrong_key(error) => WRONG_KEY.to_owned(),
        None if error.contains("for greeting key 'version'") => OTHER_VERSION.to_owned(),
        None => innermost(error),
    };
    text.replace(char::is_control, " ")
}

fn innermost(error: &str) -> String {
    let error =
        error.split_once("]: ").filter(|(code, _)| code.len() == 4).map_or(error, |(_, text)| text);
    // Most hints concern options that Howdah sets.
    let lines = error.lines().map(str::trim).take_while(|line| !line.starts_with("HINT:"));
    // Lines with a bracket count the retries.
    let last = lines.filter(|line| !line.starts_with('[')).last();
    let hint =
        if error.contains("forbids dots") { "; use a bucket without dots in its name" } else { "" };
    format!("{}{hint}", last.unwrap_or(error))
}

/// With a wrong key, a file is decrypted to random bytes, which fail in one of several ways.
fn is_wrong_key(error: &str) -> bool {
    let is_unreadable = error.contains("unable to load info file") && error.contains("FormatError");
    is_unreadable || error.contains("CryptoError")
}

/// The status is in the first line. The request, the headers and the body of the answer follow.
fn http_error(text: &str) -> String {
    let status = text.lines().next().unwrap_or_default().trim_end_matches(':');
    let body = text.split_once("*** Response Content ***:").map_or("", |(_, body)| body);
    let between = |open: &str, close: &str| Some(body.split_once(open)?.1.split_once(close)?.0);
    // XML from S3 and Azure, JSON from Google.
    let details = [
        between("<Code>", "<"),
        between("<Message>", "<").or_else(|| between("\"message\": \"", "\"")),
    ];
    let details = details.into_iter().flatten().filter_map(|detail| detail.lines().next());
    let details: String = details.flat_map(|detail| [": ", detail.trim_end_matches('.')]).collect();
    let hint = match status.get(..3) {
        Some("401" | "403") => "; check the credentials and their permissions",
        Some("404") => "; check backup.destination_path, and create the bucket",
        Some("400") if body.contains("Content-MD5") => {
            "; a locked bucket needs pgBackRest 2.55.1 or later"
        }
        Some("301" | "307" | "400") => "; check backup.region, endpoint_url and uri_style",
        _ => "",
    };
    format!("the store has answered {status}{details}{hint}")
}

/// The progress in a line such as `DETAIL: backup file /data/base/1/2 (8KB, 12.34%) checksum …`.
pub fn percent(line: &str) -> Option<f64> {
    let number = line.split_once("DETAIL: ")?.1.rsplit_once("%)")?.0.rsplit(' ').next()?;
    number.parse().ok().filter(|percent| (0.0..=100.0).contains(percent))
}

/// The file in a warning about its pages. pgBackRest also expects pages in files that are not those of a relation.
pub fn damaged_file(line: &str) -> Option<&str> {
    if let Some(rest) = line.strip_prefix("WARN: invalid page checksum") {
        return Some(rest.split_once(" found in file ")?.1);
    }
    let file = line.strip_prefix("WARN: page misalignment in file ")?.rsplit_once(": ")?.0;
    is_relation(file).then_some(file)
}

pub fn is_relation(file: &str) -> bool {
    let name = file.rsplit('/').next().and_then(|name| name.split('.').next()).unwrap_or(file);
    let fork = name.trim_start_matches(|c: char| c.is_ascii_digit());
    fork != name && ["", "_fsm", "_vm", "_init"].contains(&fork)
}

/// A segment of which `verify` complains.
#[derive(Debug, PartialEq, Eq)]
pub struct BadSegment {
    pub name: String,
    /// Otherwise, the store may only have failed for a moment.
    pub is_damaged: bool,
}

impl std::fmt::Display for BadSegment {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let what = if self.is_damaged { "is damaged" } else { "cannot be read" };
        write!(f, "the segment {} {what}", self.name)
    }
}

/// Reads a line such as `INFO: invalid checksum '15-1/0000000100000000/000000010000000000000005-9f.zst'`.
pub fn bad_segment(line: &str) -> Option<BadSegment> {
    let (kind, rest) = line.split_once("INFO: invalid ")?.1.split_once(' ')?;
    let (path, error) = rest.split_once(": ").unwrap_or((rest, ""));
    let (name, _) = path.rsplit('/').next()?.split_once('-')?;
    let is_segment = name.len() == 24 && name.bytes().all(|byte| byte.is_ascii_hexdigit());
    // These are the codes of `FormatError` and `CryptoError`.
    let is_damaged = kind != "result" || error.starts_with("[29]") || error.starts_with("[95]");
    is_segment.then(|| BadSegment { name: name.to_owned(), is_damaged })
}

/// What the report of `verify` says about a backup that is not valid.
pub fn fault_of_backup(report: &str, label: &str) -> String {
    let own = faults(report).into_iter().find(|fault| fault.contains(&format!("{label},")));
    own.unwrap_or_else(|| {
        format!("the backup {label} has no files, no list of them, or damaged WAL")
    })
}

pub fn is_valid(report: &str, label: &str) -> bool {
    report.contains(&format!("backup: {label}, status: valid,"))
}

/// What `verify` has found. It does not miss a backup whose directory is gone.
pub fn faults(report: &str) -> Vec<String> {
    let lines: Vec<&str> = report.lines().map(str::trim).collect();
    if lines.contains(&"status: ok") {
        return Vec::new();
    }
    let is_fault = |line: &str| {
        line.contains("invalid: ") && line.contains(|c: char| ('1'..='9').contains(&c))
    };
    let faults = lines.windows(2).filter(|pair| is_fault(pair[1])).map(|pair| pair.join(", "));
    let faults: Vec<String> = faults.collect();
    if faults.is_empty() {
        vec![lines.into_iter().take(4).collect::<Vec<_>>().join(", ")]
    } else {
        faults
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cause_is_found_among_requests_retries_and_hints() {
        let http = |status: &str, body: &str| {
            format!(
                "ERROR: [039]: HTTP request failed with {status}:\n*** Path/Query ***:\nGET /b/?x=1\n\
                 *** Response Headers ***:\ndate: Sun, 27 Dec 2026\n{body}"
            )
        };
        let xml = "*** Response Content ***:\n<Error>\n<Code>NoSuchBucket</Code>\n<Message>No bucket.</Message>\n</Error>";
        for (output, expected) in [
            (http("403 (Forbidden)", ""), "the store has answered 403 (Forbidden); check the credentials"),
            (http("404 (Not Found)", xml), "the store has answered 404 (Not Found): NoSuchBucket: No bucket; check"),
            (
                "unable to load info file 'a' or 'b':\nFormatError: key/value found outside of section: \u{1}".to_owned(),
                "cannot decrypt the archive",
            ),
            (
                "WARN: repo1: [FileOpenError] unable to load info file 'a':\nFileOpenError: Permission denied\n\
                 HINT: has a stanza-create been performed?\nERROR: [103]: unable to find a valid repository"
                    .to_owned(),
                "FileOpenError: Permission denied",
            ),
            (
                "ERROR: [061]: repo1: unable to remove 'a'\nERROR: [104]: expire command encountered 1 error(s)".to_owned(),
                "repo1: unable to remove 'a'",
            ),
            (
                "ERROR: [064]: No space left\n[RETRY DETAIL OMITTED]".to_owned(),
                "No space left",
            ),
        ] {
            assert!(cause(&output).starts_with(expected), "{}", cause(&output));
        }
    }

    #[test]
    fn the_last_line_of_a_detailed_log_is_not_the_cause() {
        let mut messages = Messages::default();
        for line in
            ["ERROR: [101]: TLS error", "INFO: backup command end: aborted with exception [101]"]
        {
            messages.add(line);
        }
        assert_eq!(messages.cause().as_deref(), Some("TLS error"));
    }

    #[test]
    fn a_file_of_another_program_has_no_pages_to_damage() {
        for (name, is_damaged) in
            [("16384.1", true), ("16384_vm", true), ("16384_other", false), ("notes", false)]
        {
            let line = format!(
                "WARN: page misalignment in file /d/base/1/{name}: file size 1 is not divisible"
            );
            assert_eq!(damaged_file(&line).is_some(), is_damaged, "{name}");
        }
    }

    #[test]
    fn a_segment_is_damaged_only_if_its_contents_were_read() {
        let (name, dir) = ("000000010000000000000005", "15-1/0000000100000000");
        for (line, is_damaged) in [
            (format!("INFO: invalid checksum '{dir}/{name}-9f.zst'"), Some(true)),
            (format!("INFO: invalid result {dir}/{name}-9f.zst: [29] unexpected eof"), Some(true)),
            (
                format!("INFO: invalid result {dir}/{name}-9f.zst: [39] HTTP request failed"),
                Some(false),
            ),
            ("INFO: invalid checksum '20300501-020812F/bundle/1'".to_owned(), None),
        ] {
            let expected =
                is_damaged.map(|is_damaged| BadSegment { name: name.to_owned(), is_damaged });
            assert_eq!(bad_segment(&line), expected, "{line}");
        }
    }

    #[test]
    fn only_the_lines_about_files_have_a_percentage() {
        let line = "DETAIL: backup file /it's 5%)/base/1/2 (bundle 1/0, 8KB, 12.50%) checksum 9f";
        assert_eq!(percent(line), Some(12.5));
        assert_eq!(percent("WARN: file (1, 12.50%) is bad"), None);
    }
}
