//! Prepares the queries that a session repeats. Parsing and planning one on PostgreSQL's views costs many times as much as
//! running it.

use std::collections::HashMap;

use tokio::sync::Mutex;

use super::{Session, SessionError};

#[derive(Default)]
pub(super) struct Statements(Mutex<Known>);

#[derive(Default)]
struct Known {
    /// The queries that have run, with their numbers if they are prepared.
    numbers: HashMap<String, Option<u32>>,
    /// A number is never used again, because an attempt that has timed out can have succeeded.
    last_number: u32,
}

impl Session {
    /// The text that runs these queries. Each must be a single statement without parameters, and one of a fixed set. It is
    /// prepared when it is used for the second time, so that a short session does no further work.
    pub async fn repeated(&self, queries: &[&str]) -> Result<String, SessionError> {
        let mut known = self.statements.0.lock().await;
        let mut texts = Vec::new();
        for query in queries {
            let number = match known.numbers.get(*query).copied() {
                None => {
                    known.numbers.insert((*query).to_owned(), None);
                    texts.push((*query).to_owned());
                    continue;
                }
                Some(Some(number)) => number,
                Some(None) => {
                    known.last_number += 1;
                    let number = known.last_number;
                    self.execute(&format!("PREPARE howdah_{number} AS {query}")).await?;
                    known.numbers.insert((*query).to_owned(), Some(number));
                    number
                }
            };
            texts.push(format!("EXECUTE howdah_{number}"));
        }
        Ok(texts.join("; "))
    }
}
