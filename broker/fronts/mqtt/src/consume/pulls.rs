//! Tracks a shared subscription member's outstanding pull requests.

use std::time::{Duration, Instant};

/// Expiry of a pull request. A link can lose requests and deliveries, so a busy member renews its requests sooner.
const IDLE_EXPIRY: Duration = Duration::from_secs(60);
const BUSY_EXPIRY: Duration = Duration::from_secs(5);
/// A request counts as lost this long after its expiry.
const EXPIRY_GRACE: Duration = Duration::from_secs(2);

/// Outstanding pull requests, oldest first.
#[derive(Debug, Default)]
pub(crate) struct OutstandingPulls {
    requests: Vec<OutstandingPull>,
    last_id: u64,
    /// Whether no message has arrived since the last request.
    is_idle: bool,
}

#[derive(Debug)]
struct OutstandingPull {
    id: u64,
    /// Requested messages that have not arrived yet.
    remaining: u64,
    lost_at: Instant,
}

impl OutstandingPulls {
    /// Drops lost requests, and returns the number of messages still expected.
    pub(crate) fn expected_messages(&mut self) -> u64 {
        self.requests.retain(|request| Instant::now() < request.lost_at);
        self.requests.iter().map(|request| request.remaining).sum()
    }

    /// The expiry of the next request.
    pub(crate) fn expiry(&self) -> Duration {
        if self.is_idle { IDLE_EXPIRY } else { BUSY_EXPIRY }
    }

    /// Records a request for `messages` more, and returns its ID.
    pub(crate) fn add(&mut self, messages: u64) -> u64 {
        self.last_id += 1;
        self.requests.push(OutstandingPull {
            id: self.last_id,
            remaining: messages,
            lost_at: Instant::now() + self.expiry() + EXPIRY_GRACE,
        });
        self.is_idle = true;
        self.last_id
    }

    /// Counts a message received for a request. After a leader change, more may arrive than were requested.
    pub(crate) fn on_message(&mut self, id: u64) {
        self.is_idle = false;
        if let Some(request) = self.requests.iter_mut().find(|request| request.id == id) {
            request.remaining -= 1;
            if request.remaining == 0 {
                self.finish(id);
            }
        }
    }

    /// Removes a request that has ended.
    pub(crate) fn finish(&mut self, id: u64) {
        self.requests.retain(|request| request.id != id);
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
        let first = requests.add(2);
        let second = requests.add(5);
        requests.on_message(first);
        assert_eq!(requests.expected_messages(), 6);
        requests.on_message(first);
        // Messages for a finished request, or for an unknown one from an earlier leader, are ignored.
        requests.on_message(first);
        requests.finish(first);
        requests.on_message(99);
        assert_eq!(requests.expected_messages(), 5);
        requests.finish(second);
        assert_eq!(requests.expected_messages(), 0);
    }

    #[test]
    fn request_id_is_the_last_inbox_token() {
        assert_eq!(request_id(b"$MQTT.share.0f.7.0.12"), 12);
        assert_eq!(request_id(b"a.b"), 0);
    }
}
