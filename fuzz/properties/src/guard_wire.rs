//! Messages between guard and agent, and the guard's lease.

use std::time::Duration;

use howdah_core::{BootInstant, Epoch};
use howdah_guard::fuzzing::request;
use howdah_guard::lease::Lease;
use howdah_guard::terms::Armed;
use howdah_guard::wire::{Frames, FromAgent, FromGuard, Request, encode};
use howdah_os::clock::Reading;

/// Input: messages as JSON, one per line; or a byte with the length of the pieces, and a raw
/// stream.
///
/// The result does not depend on how a stream is split, and messages are decoded as they were
/// encoded. The response to an unknown request has its id. Only the armed epoch has authority, and
/// only before its deadline. The deadline does not move without a request, and is not extended
/// after it has passed.
pub fn guard_wire(bytes: &[u8]) -> bool {
    if bytes.first() != Some(&b'{') {
        let Some((piece, stream)) = bytes.split_first() else { return false };
        let whole = bodies(stream, stream.len().max(1));
        assert_eq!(bodies(stream, 1 + usize::from(*piece)), whole);
        // `count` checks all bodies; `any` would stop at the first message.
        return whole.0.iter().filter(|body| check_response(body)).count() > 0;
    }
    let mut requests = Vec::new();
    let mut accepted = false;
    for line in bytes.split(|byte| *byte == b'\n') {
        accepted |= check_response(line);
        let Ok(value) = serde_json::from_slice(line) else { continue };
        match request(&value) {
            Ok((id, Ok(request))) => {
                let message = FromAgent { id, request };
                assert_eq!(encode_and_decode(&message), message);
                requests.push(message);
            }
            Ok((id, Err(why))) => {
                assert!(!why.is_empty() && value["id"].as_u64() == Some(id));
            }
            Err(why) => assert!(!why.is_empty()),
        }
    }
    check_lease(&requests);
    accepted || !requests.is_empty()
}

/// Whether the body is a message of the guard. Encoding and decoding it must give the same message.
fn check_response(body: &[u8]) -> bool {
    let Ok(message) = serde_json::from_slice::<FromGuard>(body) else { return false };
    assert_eq!(encode_and_decode(&message), message);
    true
}

fn encode_and_decode<T: serde::Serialize + serde::de::DeserializeOwned>(message: &T) -> T {
    let mut frames = Frames::default();
    frames.push(&encode(message).expect("messages can be encoded"));
    let read = frames.decode().expect("a valid frame").expect("a complete frame");
    assert!(frames.next_body().is_ok_and(|more| more.is_none()), "bytes after the frame");
    read
}

/// The bodies in a stream that arrives in pieces, and whether an invalid frame ended it.
fn bodies(stream: &[u8], piece: usize) -> (Vec<Vec<u8>>, bool) {
    let (mut frames, mut bodies) = (Frames::default(), Vec::new());
    for chunk in stream.chunks(piece) {
        frames.push(chunk);
        loop {
            match frames.next_body() {
                Ok(Some(body)) => bodies.push(body.to_vec()),
                Ok(None) => break,
                Err(_) => return (bodies, true),
            }
        }
    }
    (bodies, false)
}

/// The expected state of the lease in this incarnation.
#[derive(Default)]
struct Expected {
    armed: Option<Armed>,
    expired: bool,
}

/// Applies the requests to a lease. Their ids are used as the time between them, in milliseconds.
fn check_lease(messages: &[FromAgent]) {
    let (mut lease, mut expected) = (Lease::new(), Expected::default());
    let mut now = Reading { boot: BootInstant(0), suspended: Duration::ZERO };
    for FromAgent { id, request } in messages {
        now.boot.0 = now.boot.0.saturating_add((id % 100_000) * 1_000_000);
        match request {
            Request::Arm { epoch, renewals, deadline, cut, .. } => {
                let new = Armed { epoch: *epoch, renewals: *renewals, deadline: *deadline };
                if lease.arm(new, *cut, now).is_ok() {
                    check_armed(&expected, new, *cut);
                    expected.armed = Some(new);
                }
            }
            Request::Disarm { epoch, renewals, .. }
                if lease.disarm(*epoch, *renewals, now).is_ok() =>
            {
                assert!(!expected.expired, "disarmed after the deadline");
                expected.armed = None;
            }
            // Simulates that the machine is suspended. The process id gives the duration.
            Request::Signal { pid, .. } => {
                now.suspended += Duration::from_millis(u64::from(pid.unsigned_abs() % 1000));
            }
            Request::Status => {
                if let Some(lost) = lease.expire(now) {
                    assert!(!expected.expired, "the lease expired twice");
                    assert_eq!(Some(lost.epoch), expected.armed.map(|armed| armed.epoch));
                    expected = Expected { armed: None, expired: true };
                }
            }
            Request::KillPostgres => {
                lease.reset();
                expected = Expected::default();
            }
            _ => {}
        }
        assert_eq!(lease.armed(), expected.armed);
        check_authority(&lease, &expected, now);
    }
}

fn check_armed(expected: &Expected, new: Armed, cut: bool) {
    assert!(!expected.expired, "armed after the deadline");
    let Some(before) = expected.armed else { return };
    assert!(
        (new.epoch, new.renewals) >= (before.epoch, before.renewals),
        "an older lease was armed"
    );
    assert!(new.deadline >= before.deadline || cut, "the deadline was reduced without a request");
}

fn check_authority(lease: &Lease, expected: &Expected, now: Reading) {
    let Some(armed) = expected.armed else {
        assert!(lease.authority(Default::default(), now).is_err());
        return;
    };
    if lease.authority(armed.epoch, now).is_ok() {
        assert!(now.boot < armed.deadline, "authority after the deadline");
    }
    let other = Epoch(armed.epoch.0 ^ 1);
    assert!(lease.authority(other, now).is_err(), "authority for another epoch");
}
