//! Finds a PgBouncer that has published faults in its login.

use std::time::Duration;

use howdah_config::PgbouncerConfig;
use howdah_core::Problem;
use howdah_core::text::plain;

use super::consoles::{Consoles, RESPONSE_LIMIT};

const FIRST_REPAIRED: [u32; 3] = [1, 26, 2];
/// PgBouncer logs each login to its console.
const INTERVAL: Duration = Duration::from_secs(600);
const RETRY_PAUSE: Duration = Duration::from_secs(10);

/// Calls `report` whenever the result changes. It never returns.
pub async fn watch(config: &PgbouncerConfig, report: impl Fn(Option<Problem>)) {
    let mut last = None;
    loop {
        let mut versions = Vec::new();
        for address in &config.addresses {
            // The task that pauses PgBouncer reports one that does not answer.
            if let Ok(console) = Consoles::at(address, config).open().await {
                versions.extend(console.version(RESPONSE_LIMIT).await);
            }
        }
        let affected = versions.iter().find(|version| is_affected(version));
        let problem = affected.map(|version| Problem::OldPgBouncer { version: plain(version) });
        if problem != last {
            last.clone_from(&problem);
            report(problem);
        }
        let has_all = versions.len() == config.addresses.len();
        tokio::time::sleep(if has_all { INTERVAL } else { RETRY_PAUSE }).await;
    }
}

fn is_affected(version: &str) -> bool {
    let numbers = version.split(|c: char| !c.is_ascii_digit()).map_while(|part| part.parse().ok());
    Vec::<u32>::from_iter(numbers).as_slice() < FIRST_REPAIRED.as_slice()
}

#[cfg(test)]
mod tests {
    #[test]
    fn versions_are_compared_by_their_numbers() {
        let versions = ["1.9.0", "1.24.1", "1.26.1", "1.26.2", "1.100.0-dev", "2.0"];
        assert_eq!(versions.map(super::is_affected), [true, true, true, false, false, false]);
    }
}
