//! Limits the memory that committed entries take while they wait to be applied.
//!
//! Openraft reads a thousand entries or more ahead of the state machine, whatever their size. Beyond a byte limit it gets
//! entries without their data, and the applier reads each of those again when its turn comes.

use openraft::EntryPayload;
use parking_lot::Mutex;

use crate::types::{Data, Entry};

/// Bytes of unapplied entries beyond which further entries wait without their payload. Reached only if the state machine lags.
const MAX_BYTES: usize = 16 << 20;

/// The payload bytes of one group's committed entries that wait to be applied.
#[derive(Debug, Default)]
pub struct ReadAhead(Mutex<usize>);

impl ReadAhead {
    /// Counts an entry that is queued for apply, or drops its payload if the memory limit is reached.
    pub fn admit(&self, mut entry: Entry) -> Entry {
        if let EntryPayload::Normal(data) = &mut entry.payload {
            let mut bytes = self.0.lock();
            if *bytes < MAX_BYTES {
                *bytes += data.bytes.len();
            } else {
                *data = Data::default();
            }
        }
        entry
    }

    /// Stops counting an entry that is about to be applied. Returns `None` if its payload must be read from the log again.
    pub fn release(&self, entry: Entry) -> Option<Entry> {
        if let EntryPayload::Normal(data) = &entry.payload {
            if data.bytes.is_empty() {
                return None;
            }
            let mut bytes = self.0.lock();
            // The byte count must not underflow: it never included the entries that are replayed at startup.
            *bytes = bytes.saturating_sub(data.bytes.len());
        }
        Some(entry)
    }
}

#[cfg(test)]
mod tests {
    use openraft::entry::RaftEntry;

    use super::*;
    use crate::types::{LeaderId, LogId};

    fn entry(payload: EntryPayload<Data, crate::types::Membership>) -> Entry {
        Entry::new(LogId::new(LeaderId { term: 1, node_id: 1 }, 1), payload)
    }

    #[test]
    fn entries_beyond_the_limit_wait_without_their_data() {
        let large = entry(EntryPayload::Normal(
            bytes::Bytes::from(vec![7; MAX_BYTES / 2]).into(),
        ));
        let read_ahead = ReadAhead::default();
        for _ in 0..2 {
            let waiting = [(); 3].map(|()| read_ahead.admit(large.clone()));
            let blank = read_ahead.admit(entry(EntryPayload::Blank));
            let kept = waiting.map(|entry| read_ahead.release(entry).is_some_and(|entry| entry == large));
            assert_eq!(kept, [true, true, false]);
            assert!(read_ahead.release(blank).is_some());
        }
    }
}
