//! Resource versions, with which an [actor](crate::Actor::expecting) detects a concurrent edit.

use sha2::{Digest as _, Sha256};

/// The version of a resource that does not exist.
pub const ABSENT: u64 = 0;

/// Computes a version from the encoded parts of a resource. It is never [`ABSENT`]. Nodes compare each other's versions, so the
/// function must not change.
pub fn digest(parts: &[&[u8]]) -> u64 {
    let mut hasher = Sha256::new();
    for part in parts {
        hasher.update((part.len() as u64).to_be_bytes());
        hasher.update(part);
    }
    let first = hasher.finalize().first_chunk().copied().unwrap_or_default();
    u64::from_be_bytes(first).max(ABSENT + 1)
}
