//! Prebuilt batches of publishes, encoded once and sent repeatedly.

/// A buffer of equally long PUB commands.
#[derive(Debug)]
pub struct Batch {
    bytes: Vec<u8>,
    message_len: usize,
}

/// Servers read at most this much at once, so larger batches gain nothing.
pub const MAX_BATCH_BYTES: usize = 64 << 10;

impl Batch {
    /// Builds a batch by repeating a round of one message per subject, as often as fits into `max_bytes` and at least once. All
    /// `subjects` must have the same length.
    #[must_use]
    pub fn new(subjects: &[String], payload_bytes: usize, max_bytes: usize) -> Self {
        let mut bytes = Vec::new();
        for subject in subjects {
            bytes.extend_from_slice(format!("PUB {subject} {payload_bytes}\r\n").as_bytes());
            bytes.resize(bytes.len() + payload_bytes, b'x');
            bytes.extend_from_slice(b"\r\n");
        }
        let message_len = bytes.len() / subjects.len();
        let bytes = bytes.repeat((max_bytes.min(MAX_BATCH_BYTES) / bytes.len()).max(1));
        Self { bytes, message_len }
    }

    /// Length of one command in bytes.
    #[must_use]
    pub fn message_len(&self) -> u64 {
        self.message_len as u64
    }

    /// Returns the next bytes to write, given `sent` bytes so far and a total of `limit`.
    #[must_use]
    pub fn next(&self, sent: u64, limit: u64) -> &[u8] {
        let len = self.bytes.len() as u64;
        let start = sent % len;
        let end = len.min(start + limit.saturating_sub(sent));
        // Both values are at most the buffer's length, so they fit a `usize`.
        #[allow(clippy::cast_possible_truncation)]
        &self.bytes[start as usize..end as usize]
    }
}

/// Size of a delivery on the wire: `MSG subject id size`, the payload and both line ends.
#[must_use]
pub fn delivery_len(subject: &str, id: usize, payload_bytes: usize) -> u64 {
    (format!("MSG {subject} {id} {payload_bytes}\r\n").len() + payload_bytes + 2) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_fills_its_bytes_with_whole_messages() {
        let batch = Batch::new(&["a".to_owned()], 2, 50);
        assert_eq!(batch.next(0, u64::MAX), b"PUB a 2\r\nxx\r\n".repeat(3));
        assert_eq!(batch.message_len(), 13);
        assert_eq!(Batch::new(&["a".to_owned()], 100, 1).next(0, u64::MAX).len(), 113);
        assert!(
            Batch::new(&["a".to_owned()], 16, usize::MAX)
                .next(0, u64::MAX)
                .len()
                <= MAX_BATCH_BYTES
        );
    }

    #[test]
    fn subjects_are_used_round_robin() {
        let batch = Batch::new(&["a".to_owned(), "b".to_owned()], 0, 50);
        assert_eq!(
            batch.next(0, u64::MAX),
            b"PUB a 0\r\n\r\nPUB b 0\r\n\r\n".repeat(2)
        );
        assert_eq!(batch.message_len(), 11);
    }

    #[test]
    fn next_wraps_around_and_stops_at_the_limit() {
        let batch = Batch::new(&["a".to_owned()], 2, 26);
        assert_eq!(batch.next(20, u64::MAX), b"2\r\nxx\r\n".split_at(1).1);
        assert_eq!(batch.next(26, u64::MAX).len(), 26);
        assert_eq!(batch.next(26, 39), b"PUB a 2\r\nxx\r\n");
        assert!(batch.next(39, 39).is_empty());
        assert!(batch.next(39, 13).is_empty());
    }

    #[test]
    fn the_length_of_a_delivery_is_exact() {
        assert_eq!(
            delivery_len("a.b", 1, 5),
            b"MSG a.b 1 5\r\nhello\r\n".len() as u64
        );
    }
}
