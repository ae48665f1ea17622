//! Generates the secrets that the members share.

use howdah_core::Secrets;

/// 192 random bits, in hexadecimal digits.
pub fn password() -> String {
    let words: [u64; 3] = rand::random();
    words.map(|word| format!("{word:016x}")).concat()
}

/// The passwords for replication and rewinding. The replicated log assigns their version.
pub fn generate() -> Secrets {
    Secrets { replication: password(), rewind: password(), version: 0 }
}
