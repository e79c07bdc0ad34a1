//! Tracks a shared subscription member's outstanding pull requests.

use std::time::{Duration, Instant};

/// Expiry of a pull request. A link can lose requests and deliveries, so a busy member renews its requests sooner.
const IDLE_EXPIRY: Duration = Duration::from_secs(60);
const BUSY_EXPIRY: Duration = Duration::from_secs(5);
/// A request counts as lost this long after its expiry.
const LATE: Duration = Duration::from_secs(2);

/// Outstanding pull requests, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Requests {
    standing: Vec<Request>,
    last: u64,
    /// Whether no message has arrived since the last request.
    is_idle: bool,
}

#[derive(Debug)]
struct Request {
    number: u64,
    /// Requested messages that have not arrived yet.
    left: u64,
    lost_at: Instant,
}

impl Requests {
    /// Drops lost requests, and returns the number of messages still expected.
    pub(crate) fn asked(&mut self) -> u64 {
        self.standing.retain(|request| Instant::now() < request.lost_at);
        self.standing.iter().map(|request| request.left).sum()
    }

    /// The expiry of the next request.
    pub(crate) fn expiry(&self) -> Duration {
        if self.is_idle { IDLE_EXPIRY } else { BUSY_EXPIRY }
    }

    /// Records a request for `messages` more, and returns its ID.
    pub(crate) fn add(&mut self, messages: u64) -> u64 {
        self.last += 1;
        self.standing.push(Request {
            number: self.last,
            left: messages,
            lost_at: Instant::now() + self.expiry() + LATE,
        });
        self.is_idle = true;
        self.last
    }

    /// Counts a message received for a request. After a leader change, more may arrive than were requested.
    pub(crate) fn came(&mut self, number: u64) {
        self.is_idle = false;
        if let Some(request) = self.standing.iter_mut().find(|request| request.number == number) {
            request.left -= 1;
            if request.left == 0 {
                self.over(number);
            }
        }
    }

    /// Removes a request that has ended.
    pub(crate) fn over(&mut self, number: u64) {
        self.standing.retain(|request| request.number != number);
    }

    pub(crate) fn clear(&mut self) {
        self.standing.clear();
        self.is_idle = false;
    }
}

/// Parses the request ID from the last token of an inbox subject, or returns 0.
pub(crate) fn request_of(subject: &[u8]) -> u64 {
    let last = subject.rsplit(|byte| *byte == b'.').next().unwrap_or_default();
    let number = std::str::from_utf8(last).ok().and_then(|last| last.parse().ok());
    number.unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_end_by_themselves_or_by_a_word() {
        let mut requests = Requests::default();
        let (first, second) = (requests.add(2), requests.add(5));
        requests.came(first);
        assert_eq!(requests.asked(), 6);
        requests.came(first);
        // Messages for a finished request, or for an unknown one from an earlier leader, are ignored.
        requests.came(first);
        requests.over(first);
        requests.came(99);
        assert_eq!(requests.asked(), 5);
        requests.over(second);
        assert_eq!(requests.asked(), 0);
    }

    #[test]
    fn an_inbox_names_its_request() {
        assert_eq!(request_of(b"$MQTT.share.0f.7.0.12"), 12);
        assert_eq!(request_of(b"a.b"), 0);
    }
}
