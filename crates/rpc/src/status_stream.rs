//! Both ends of the stream on which one member sends its status to another.
//!
//! Each member has a stream to each other one. The leader's status lists all members, so it would cause traffic that grows
//! with the square of their number. Long lists are therefore sent less often, and an unchanged status is not repeated.

use std::sync::Arc;
use std::time::{Duration, Instant};

use howdah_core::status::MemberStatus;
use howdah_core::{MemberName, WallTime};
use tonic::Streaming;

use crate::convert::{Part, encode_status};
use crate::peer::{Status, WatchRequest};

/// Lists up to this length are part of each status. Longer ones are sent at this rate, in entries per interval.
const SHORT_LIST: usize = 10;

/// Creates the messages of one stream.
#[derive(Debug)]
pub struct StatusSender {
    receiver: MemberName,
    accepts_parts: bool,
    /// The longest time between two messages.
    pub every: Duration,
    /// The last status, if the receiver has all of it.
    known: Option<Arc<MemberStatus>>,
    lists_due: Option<Instant>,
}

impl StatusSender {
    pub fn new(request: &WatchRequest) -> Self {
        Self {
            receiver: MemberName(request.member.clone()),
            accepts_parts: request.accepts_parts,
            every: Duration::from_millis(u64::from(request.every_ms.clamp(50, 10_000))),
            known: None,
            lists_due: None,
        }
    }

    pub fn encode(&mut self, status: &Arc<MemberStatus>, now: Instant) -> Status {
        if self.accepts_parts && self.known.as_ref().is_some_and(|known| Arc::ptr_eq(known, status))
        {
            return Status { is_unchanged: true, ..Status::default() };
        }
        let length = status.wal_senders.len().max(status.slot_positions.len());
        let is_long = self.accepts_parts && length > SHORT_LIST;
        let lacks_lists = is_long && self.lists_due.is_some_and(|due| now < due);
        if !lacks_lists {
            let pause = self.every.mul_f64(length as f64 / SHORT_LIST as f64);
            self.lists_due = is_long.then(|| now + pause);
        }
        self.known = (!lacks_lists).then(|| status.clone());
        let receiver = self.accepts_parts.then_some(&self.receiver);
        encode_status(status, Part { receiver, lacks_lists })
    }
}

/// The status of another member, whenever it sends one.
pub struct StatusStream {
    messages: Streaming<Status>,
    last: Option<Arc<MemberStatus>>,
}

impl StatusStream {
    pub(crate) fn new(messages: Streaming<Status>) -> Self {
        Self { messages, last: None }
    }

    /// The status, and when it was sent, by the sender's clock. `None` if the stream has ended or is broken.
    pub async fn next(&mut self) -> Option<(Arc<MemberStatus>, Option<WallTime>)> {
        let message = self.messages.message().await.ok()??;
        let sent_at = (message.sent_at_ms != 0).then_some(WallTime(message.sent_at_ms));
        self.last = decode(message, self.last.take());
        Some((self.last.clone()?, sent_at))
    }
}

fn decode(message: Status, last: Option<Arc<MemberStatus>>) -> Option<Arc<MemberStatus>> {
    if message.is_unchanged {
        return last;
    }
    let lacks_lists = message.lacks_lists;
    let mut status = MemberStatus::from(message);
    if lacks_lists {
        let last = last?;
        status.wal_senders.clone_from(&last.wal_senders);
        status.slot_positions.clone_from(&last.slot_positions);
    }
    Some(Arc::new(status))
}

#[cfg(test)]
mod tests {
    use howdah_core::Lsn;

    use super::*;

    fn leader(members: u64, lsn: u64) -> Arc<MemberStatus> {
        let slot_positions = (0..members).map(|n| (format!("n{n}"), Lsn(lsn))).collect();
        Arc::new(MemberStatus { slot_positions, oldest_wal: Some(Lsn(lsn)), ..Default::default() })
    }

    /// Sends one status a second. Returns the position in the received lists each time.
    fn received(accepts_parts: bool, statuses: &[Arc<MemberStatus>]) -> Vec<u64> {
        let request = WatchRequest { every_ms: 1000, accepts_parts, ..WatchRequest::default() };
        let (mut sender, began, mut last) = (StatusSender::new(&request), Instant::now(), None);
        let receive = |(status, second)| {
            let message = sender.encode(status, began + Duration::from_secs(second));
            assert!(accepts_parts || !message.is_unchanged);
            last = decode(message, last.take());
            let got = last.as_ref().unwrap();
            assert_eq!(got.oldest_wal, status.oldest_wal);
            got.slot_positions["n0"].0
        };
        statuses.iter().zip(0..).map(receive).collect()
    }

    #[test]
    fn only_long_lists_are_delayed_and_they_arrive_even_if_nothing_else_changes() {
        for (members, accepts_parts, expected) in [
            (10, true, [1, 2, 3, 3, 3, 3]),
            (40, true, [1, 1, 1, 1, 3, 3]),
            (40, false, [1, 2, 3, 3, 3, 3]),
        ] {
            let mut statuses = vec![leader(members, 1), leader(members, 2)];
            statuses.resize(6, leader(members, 3));
            assert_eq!(received(accepts_parts, &statuses), expected);
        }
    }
}
