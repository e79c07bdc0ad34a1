//! Decides which commits go to a blob.
//!
//! A commit in the WAL overwrites a recycled file, and is written again when its segment is flushed. In a blob it is written once.
//! That always pays if the blob overwrites a spare. If the blob must grow, its fsync also commits file system metadata, which pays
//! only from the *append threshold* on.

/// Commit size from which a segment gets a blob. Smaller commits fill segments so slowly that flushing those delays little.
pub const MIN_BLOB_BYTES: usize = 16 << 10;

/// The size from which appends stop losing on journaled ext4. It is the append threshold until that is measured.
pub const MAX_APPEND_THRESHOLD: usize = 384 << 10;

/// A file suits a segment if their sizes differ by at most the segment's limit divided by this.
pub const SLACK_DIVISOR: u64 = 8;

/// The segment that receives appends.
#[derive(Clone, Copy)]
pub struct ActiveSegment {
    pub number: u64,
    pub bytes: u64,
    /// The size at which it is closed.
    pub limit: u64,
}

impl ActiveSegment {
    pub fn slack(self) -> u64 {
        self.limit / SLACK_DIVISOR
    }
}

/// The commit sizes from which a blob is used.
pub struct Policy {
    /// A threshold that the operator has set for all blobs. No spares are prepared then.
    configured: Option<usize>,
    measured_threshold: Option<usize>,
    /// Bytes of the active segment's commits that suit a spare, but not a growing blob.
    medium_bytes: u64,
    /// Whether the last closed segment calls for a measurement or, after one, for a zero-filled spare.
    pub wants_prepared: bool,
}

impl Policy {
    pub fn new(configured: Option<usize>) -> Policy {
        Policy {
            configured,
            measured_threshold: None,
            medium_bytes: 0,
            wants_prepared: false,
        }
    }

    pub fn is_measured(&self) -> bool {
        self.measured_threshold.is_some()
    }

    pub fn set_measured_threshold(&mut self, bytes: usize) {
        self.measured_threshold = Some(bytes);
        // The commits so far were classified by the default threshold.
        if bytes < MAX_APPEND_THRESHOLD {
            (self.medium_bytes, self.wants_prepared) = (0, false);
        }
    }

    pub fn count_commit(&mut self, bytes: usize) {
        if self.may_take_spare(bytes) && !self.may_append(bytes) {
            self.medium_bytes += bytes as u64;
        }
    }

    pub fn may_take_spare(&self, bytes: usize) -> bool {
        bytes >= self.configured.unwrap_or(MIN_BLOB_BYTES)
    }

    /// Whether a commit may use the spare that its segment has taken. Even the smallest should: RocksDB shortens a WAL file that
    /// is hardly used, and would then append to it.
    pub fn may_overwrite(&self, bytes: usize) -> bool {
        bytes >= self.configured.unwrap_or(0)
    }

    pub fn may_append(&self, bytes: usize) -> bool {
        bytes
            >= self
                .configured
                .or(self.measured_threshold)
                .unwrap_or(MAX_APPEND_THRESHOLD)
    }

    /// Zero-filling a spare writes as much as flushing a segment, so it pays only if the WAL would take nearly all commits.
    /// A smaller share is enough for the measurement, which happens once.
    pub fn on_segment_closed(&mut self, segment: ActiveSegment) {
        let required_bytes = match self.measured_threshold {
            Some(_) => segment.limit / 4 * 3,
            None => segment.slack(),
        };
        self.wants_prepared = std::mem::take(&mut self.medium_bytes) > required_bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEGMENT: ActiveSegment = ActiveSegment {
        number: 1,
        bytes: 16 << 20,
        limit: 16 << 20,
    };

    /// Fills a segment with commits of the given sizes in turn, and returns whether the policy then wants a prepared spare.
    fn wants_prepared(policy: &mut Policy, sizes: &[usize]) -> bool {
        for _ in 0..SEGMENT.limit as usize / sizes.iter().sum::<usize>() {
            sizes.iter().for_each(|bytes| policy.count_commit(*bytes));
        }
        policy.on_segment_closed(SEGMENT);
        policy.wants_prepared
    }

    #[test]
    fn spares_are_prepared_only_for_commits_that_the_wal_would_take() {
        let mut policy = Policy::new(None);
        assert!(wants_prepared(&mut policy, &[128 << 10, 512 << 10]));
        policy.set_measured_threshold(64 << 10);
        assert!(!policy.wants_prepared);
        assert!(wants_prepared(&mut policy, &[16 << 10]));
        assert!(!wants_prepared(&mut policy, &[128 << 10]));
        assert!(!wants_prepared(&mut policy, &[60 << 10, 70 << 10]));
        assert!(!wants_prepared(&mut policy, &[12 << 10]));
    }

    #[test]
    fn configured_threshold_applies_to_every_blob() {
        let mut policy = Policy::new(Some(64 << 10));
        assert!(!wants_prepared(&mut policy, &[16 << 10]));
        for (bytes, expected) in [((64 << 10) - 1, false), (64 << 10, true)] {
            assert_eq!(policy.may_take_spare(bytes), expected);
            assert_eq!(policy.may_overwrite(bytes), expected);
            assert_eq!(policy.may_append(bytes), expected);
        }
    }
}
