//! The checks of the harness accept late clients, and detect two primaries.

// tier: basic

use std::time::{Duration, Instant};

use howdah_tests::Ack;
use howdah_tests::checks::{check_single_writer, turns};

/// Each write has its member, and the seconds at which it was sent and acknowledged.
fn acks(writes: &[(usize, u64, u64)]) -> Vec<Ack> {
    let start = Instant::now();
    let at = |seconds| start + Duration::from_secs(seconds);
    let ack = |(id, &(member, sent, acked))| Ack {
        id,
        member,
        session: 0,
        sent: at(sent),
        acked: at(acked),
    };
    (0..).zip(writes).map(ack).collect()
}

#[test]
fn an_answer_that_arrives_late_shows_no_second_primary() {
    let acks = acks(&[(0, 0, 1), (0, 2, 9), (1, 4, 5), (1, 6, 7), (1, 10, 11)]);
    assert!(check_single_writer(&acks).is_ok());
    assert_eq!(turns(&acks), [0, 1]);
}

#[test]
fn a_write_that_was_sent_after_the_answer_of_the_next_primary_is_detected() {
    let acks = acks(&[(0, 0, 1), (1, 4, 5), (0, 6, 7), (1, 8, 9)]);
    assert!(check_single_writer(&acks).is_err());
    assert_eq!(turns(&acks), [0, 1, 0, 1]);
}
