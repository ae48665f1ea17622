//! Beats and answers as UDP datagrams. Both have the same size, so that an answer amplifies nothing.

use std::time::Duration;

use howdah_core::{BootInstant, ClusterId, Epoch, Incarnation, NodeId};
use ring::hmac;
use serde::{Deserialize, Serialize};

use super::promise::Beat;

/// The first field names the format and the direction.
const BEAT: u64 = u64::from_be_bytes(*b"HWDHBT01");
const ANSWER: u64 = u64::from_be_bytes(*b"HWDHAN01");
const GRACE_BEAT: u64 = u64::from_be_bytes(*b"HWDHGB01");
const GRACE_ANSWER: u64 = u64::from_be_bytes(*b"HWDHGA01");
const OVERLOADED_ANSWER: u64 = u64::from_be_bytes(*b"HWDHGO01");
const FIELDS: usize = 7;
/// The fields, and their HMAC.
pub const SIZE: usize = FIELDS * 8 + 32;

/// Authenticates the datagrams of one Raft group.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Key(Vec<u8>);

impl std::fmt::Debug for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Key(hidden)")
    }
}

impl Key {
    /// `secret` is known to all members, and cannot be calculated from the key.
    pub fn derive(secret: &str, group: ClusterId) -> Self {
        let key = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
        Self(hmac::sign(&key, format!("howdah beats {}", group.0).as_bytes()).as_ref().to_vec())
    }

    fn for_hmac(&self) -> hmac::Key {
        hmac::Key::new(hmac::HMAC_SHA256, &self.0)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Datagram {
    pub beat: Beat,
    /// The supporter. Its address proves nothing: two names can lead to one guard, and an answer can come from another one.
    pub node: NodeId,
    pub kind: Kind,
}

/// `Answer` has the incarnation of the guard that sends it. A guard that is too old for grace ignores the last two.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Beat,
    Answer(Incarnation),
    GraceBeat,
    GraceAnswer { is_overloaded: bool },
}

impl Datagram {
    pub fn encode(&self, key: &Key) -> Vec<u8> {
        let Beat { epoch, renewals, sent, promise } = self.beat;
        let (kind, incarnation) = match self.kind {
            Kind::Beat => (BEAT, 0),
            Kind::Answer(by) => (ANSWER, by.0),
            Kind::GraceBeat => (GRACE_BEAT, 0),
            Kind::GraceAnswer { is_overloaded: false } => (GRACE_ANSWER, 0),
            Kind::GraceAnswer { is_overloaded: true } => (OVERLOADED_ANSWER, 0),
        };
        let promise_ns = (BootInstant(0) + promise).0;
        let fields: [u64; FIELDS] =
            [kind, epoch.0, renewals, sent.0, promise_ns, self.node.0, incarnation];
        let mut bytes = fields.map(u64::to_be_bytes).concat();
        bytes.extend(hmac::sign(&key.for_hmac(), &bytes).as_ref());
        bytes
    }

    /// `None` unless a guard with this key has sent it.
    pub fn decode(bytes: &[u8], key: &Key) -> Option<Self> {
        let (body, tag) = bytes.split_at_checked(FIELDS * 8)?;
        hmac::verify(&key.for_hmac(), body, tag).ok()?;
        let fields: &[[u8; 8]; FIELDS] = body.as_chunks().0.try_into().ok()?;
        let [kind, epoch, renewals, sent, promise_ns, node, incarnation] =
            fields.map(u64::from_be_bytes);
        let by = Incarnation(incarnation);
        let kind = match kind {
            BEAT => Kind::Beat,
            ANSWER => Kind::Answer(by),
            GRACE_BEAT => Kind::GraceBeat,
            GRACE_ANSWER => Kind::GraceAnswer { is_overloaded: false },
            OVERLOADED_ANSWER => Kind::GraceAnswer { is_overloaded: true },
            _ => return None,
        };
        let beat = Beat {
            epoch: Epoch(epoch),
            renewals,
            sent: BootInstant(sent),
            promise: Duration::from_nanos(promise_ns),
        };
        Some(Self { beat, node: NodeId(node), kind })
    }
}
