//! What a member of a group has asked its consumer for.

use std::time::{Duration, Instant};

/// How long a request stands. A link can lose requests and deliveries, so a busy member renews its requests sooner.
const IDLE_EXPIRY: Duration = Duration::from_secs(60);
const BUSY_EXPIRY: Duration = Duration::from_secs(5);
/// A request counts as lost this long after its expiry.
const LATE: Duration = Duration::from_secs(2);

/// Requests that stand, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Requests {
    standing: Vec<Request>,
    last: u64,
    /// No message has arrived since the last request.
    is_idle: bool,
}

#[derive(Debug)]
struct Request {
    number: u64,
    /// Messages that did not come yet.
    left: u64,
    lost_at: Instant,
}

impl Requests {
    /// Messages that are still to come.
    pub(crate) fn asked(&mut self) -> u64 {
        self.standing.retain(|request| Instant::now() < request.lost_at);
        self.standing.iter().map(|request| request.left).sum()
    }

    /// The expiry of the next request.
    pub(crate) fn expiry(&self) -> Duration {
        if self.is_idle { IDLE_EXPIRY } else { BUSY_EXPIRY }
    }

    /// Asks for so many more. Returns the request's number.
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

    /// One more message of a request came. After a change of the leader more may come than were asked for.
    pub(crate) fn came(&mut self, number: u64) {
        self.is_idle = false;
        if let Some(request) = self.standing.iter_mut().find(|request| request.number == number) {
            request.left -= 1;
            if request.left == 0 {
                self.over(number);
            }
        }
    }

    /// Nothing more comes of a request.
    pub(crate) fn over(&mut self, number: u64) {
        self.standing.retain(|request| request.number != number);
    }

    /// Nothing more comes of any.
    pub(crate) fn clear(&mut self) {
        self.standing.clear();
        self.is_idle = false;
    }
}

/// The number of the request that the subject of an inbox ends with; 0: none.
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
        // It is over already, and one of an earlier leader is not known.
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
