//! Tracks a shared subscription member's outstanding pull requests.

use std::time::{Duration, Instant};

/// Expiry of a pull request. A link can lose requests and deliveries, so a busy member renews its requests sooner.
const IDLE_EXPIRY: Duration = Duration::from_secs(60);
const BUSY_EXPIRY: Duration = Duration::from_secs(5);
/// A request counts as lost this long after its expiry.
const EXPIRY_GRACE: Duration = Duration::from_secs(2);
/// Each outstanding request gets this fraction of the member's credit.
const MAX_REQUESTS: usize = 2;

/// Outstanding pull requests, oldest first.
#[derive(Debug, Default)]
pub(crate) struct OutstandingPulls {
    requests: Vec<OutstandingPull>,
    last_id: u64,
    /// Whether no message has arrived since the last request.
    is_idle: bool,
    /// The byte limit that the next message exceeds, or the last one did. Messages are then requested singly, without a limit.
    exceeded_bytes: Option<usize>,
}

#[derive(Debug)]
struct OutstandingPull {
    id: u64,
    /// Requested messages that have not arrived yet.
    remaining: u64,
    /// 0 means unlimited.
    max_bytes: usize,
    received_bytes: usize,
    expires_at: Instant,
}

/// A request to send.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct NewPull {
    pub(crate) id: u64,
    pub(crate) messages: u64,
    /// 0 means unlimited.
    pub(crate) max_bytes: usize,
    pub(crate) expiry: Duration,
}

impl OutstandingPulls {
    /// Drops lost requests, and returns the number of messages to request for a member that has room for `capacity`.
    pub(crate) fn wanted(&mut self, capacity: u64) -> u64 {
        self.requests
            .retain(|request| Instant::now() < request.expires_at + EXPIRY_GRACE);
        let expected: u64 = self.requests.iter().map(|request| request.remaining).sum();
        if self.exceeded_bytes.is_some() {
            u64::from(self.requests.is_empty())
        } else if self.requests.len() >= MAX_REQUESTS || expected * 2 > capacity {
            0
        } else {
            capacity - expected
        }
    }

    /// Records a request for `messages` more, by a member that has `credit_bytes`.
    pub(crate) fn add(&mut self, messages: u64, credit_bytes: usize) -> NewPull {
        let expiry = if self.is_idle { IDLE_EXPIRY } else { BUSY_EXPIRY };
        let max_bytes = if self.exceeded_bytes.is_some() {
            0
        } else {
            credit_bytes.div_ceil(MAX_REQUESTS)
        };
        self.last_id += 1;
        self.requests.push(OutstandingPull {
            id: self.last_id,
            remaining: messages,
            max_bytes,
            received_bytes: 0,
            expires_at: Instant::now() + expiry,
        });
        self.is_idle = true;
        NewPull {
            id: self.last_id,
            messages,
            max_bytes,
            expiry,
        }
    }

    /// Counts a message received for a request. After a leader change, more may arrive than were requested. `bytes` must be at least
    /// what the consumer has charged, because it sends no status for a request whose bytes are used up exactly.
    pub(crate) fn on_message(&mut self, id: u64, bytes: usize) {
        self.is_idle = false;
        self.exceeded_bytes.take_if(|limit| bytes <= *limit);
        self.requests.retain_mut(|request| {
            if request.id != id {
                return true;
            }
            request.remaining -= 1;
            request.received_bytes += bytes;
            request.remaining > 0 && request.received_bytes < request.max_bytes
        });
    }

    /// Removes a request that has ended. One that ends early and empty has met a message beyond its byte limit.
    pub(crate) fn finish(&mut self, id: u64) {
        for request in self.requests.extract_if(.., |request| request.id == id) {
            if request.max_bytes > 0 && request.received_bytes == 0 && Instant::now() < request.expires_at {
                self.exceeded_bytes = Some(request.max_bytes);
            }
        }
    }

    pub(crate) fn clear(&mut self) {
        self.requests.clear();
        self.is_idle = false;
    }
}

/// Parses the request ID from the last token of an inbox subject, or returns 0.
pub(crate) fn request_id(subject: &[u8]) -> u64 {
    let last = subject.rsplit(|byte| *byte == b'.').next().unwrap_or_default();
    let id = std::str::from_utf8(last).ok().and_then(|last| last.parse().ok());
    id.unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_end_when_fulfilled_or_finished() {
        let mut requests = OutstandingPulls::default();
        let first = requests.add(2, 1_000).id;
        let second = requests.add(5, 1_000).id;
        requests.on_message(first, 10);
        assert_eq!(requests.wanted(20), 0);
        requests.on_message(first, 10);
        // Messages for a finished request, or for an unknown one from an earlier leader, are ignored.
        requests.on_message(first, 10);
        requests.finish(first);
        requests.on_message(99, 10);
        assert_eq!(requests.wanted(20), 15);
        requests.on_message(second, 500);
        assert_eq!(requests.wanted(20), 20);
    }

    #[test]
    fn large_messages_are_requested_singly() {
        let mut requests = OutstandingPulls::default();
        let refused = requests.add(20, 1_000);
        assert_eq!(refused.max_bytes, 500);
        requests.finish(refused.id);
        for bytes in [900, 10] {
            assert_eq!(requests.wanted(20), 1);
            let single = requests.add(1, 1_000);
            assert_eq!((single.max_bytes, requests.wanted(20)), (0, 0));
            requests.on_message(single.id, bytes);
        }
        assert_eq!(requests.wanted(20), 20);
    }

    #[test]
    fn request_id_is_the_last_inbox_token() {
        assert_eq!(request_id(b"$MQTT.share.0f.7.0.12"), 12);
        assert_eq!(request_id(b"a.b"), 0);
    }
}
