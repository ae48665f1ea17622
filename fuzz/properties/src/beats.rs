//! The datagrams that the guards exchange.

use howdah_core::{BootInstant, ClusterId};
use howdah_guard::support::Support;
use howdah_guard::support::datagram::{Datagram, Key, Kind, SIZE};
use howdah_guard::support::promise::Beat;

/// Input: a datagram. Its first bytes are also used as the fields of one that has a valid HMAC.
///
/// A datagram is accepted only unchanged, and only with the key of its group. No value in it makes a guard panic.
pub fn beats(bytes: &[u8]) -> bool {
    let [key, other] = [1, 2].map(|group| Key::derive("secret", ClusterId(group)));
    let field = |nth: usize| bytes.as_chunks().0.get(nth).copied().map_or(0, u64::from_be_bytes);
    let promise = std::time::Duration::from_nanos(field(4));
    let beat = Beat {
        epoch: howdah_core::Epoch(field(1)),
        renewals: field(2),
        sent: BootInstant(field(3)),
        promise,
    };
    let by = howdah_core::Incarnation(field(6));
    let kind = match field(0) % 4 {
        0 => Kind::Beat,
        1 => Kind::Answer(by),
        2 => Kind::GraceBeat,
        _ => Kind::GraceAnswer { is_overloaded: by.0.is_multiple_of(2) },
    };
    let datagram = Datagram { beat, node: howdah_core::NodeId(field(5)), kind };
    let mut encoded = datagram.encode(&key);
    assert_eq!(
        (Datagram::decode(&encoded, &key), Datagram::decode(&encoded, &other)),
        (Some(datagram), None)
    );
    encoded[usize::from(bytes.last().copied().unwrap_or(0)) % SIZE] ^= 1;
    assert_eq!(Datagram::decode(&encoded, &key), None);

    let (mut support, now) = (Support::default(), BootInstant(field(0)));
    support.receive_beat(&beat, now);
    support.receive_answer(&"n2".into(), by, &beat, now);
    support.tick(None, now);
    Datagram::decode(bytes, &key).is_some()
}
