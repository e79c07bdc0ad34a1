//! Subscription interest, at two levels.
//!
//! [`NodeInterest`] maps a subject to the interested workers and peers; it is a persistent trie that is read without a lock.
//! [`LocalInterest`] maps it to one worker's subscriptions, and is single-threaded. Both are sharded by the first token, so that
//! churn in one shard (mostly inboxes) leaves the cached routes of others valid.

mod children;
pub(crate) mod destinations;
mod exchange;
mod local;
mod members;
mod node;
mod trie;

pub use destinations::{Destinations, MAX_PEERS, MAX_WORKERS};
pub(crate) use exchange::InterestChange;
pub use local::{LocalInterest, LocalMatch};
pub use members::Members;
pub use node::{Interest, NodeInterest, QueueInterest};
pub use trie::{Trie, Value};

/// The shard of filters that start with a wildcard, which can match any subject.
pub const WILDCARD_SHARD: usize = 0;
/// The shard of first tokens with a leading underscore (`_INBOX`), which changes constantly.
const INBOX_SHARD: usize = 1;
const FIRST_HASHED_SHARD: usize = 2;
/// Shards of one account's interest.
pub const SHARDS: usize = 16;

/// Returns the shard of a filter or subject, by its first token.
pub fn shard_of(filter: &[u8]) -> usize {
    let first = filter.split(|&byte| byte == b'.').next().unwrap_or_default();
    match first {
        b"*" | b">" => WILDCARD_SHARD,
        [b'_', ..] => INBOX_SHARD,
        _ => FIRST_HASHED_SHARD + (children::hash(first) % (SHARDS - FIRST_HASHED_SHARD) as u64) as usize,
    }
}
