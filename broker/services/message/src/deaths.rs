//! The history of a dead-lettered message, as RabbitMQ records it. `x-death` is a JSON list, most recent first.

use serde::{Deserialize, Serialize};

use crate::block::{self, Writer};
use crate::routing;
use crate::table::{DEATHS, EXCHANGE, ROUTING_KEY};

const FIRST_DEATH_PREFIX: &str = "x-first-death-";
const LAST_DEATH_PREFIX: &str = "x-last-death-";

/// Whether dead-lettering writes the header with this name.
pub(crate) fn is_history(name: &[u8]) -> bool {
    name == DEATHS.as_bytes()
        || name.starts_with(FIRST_DEATH_PREFIX.as_bytes())
        || name.starts_with(LAST_DEATH_PREFIX.as_bytes())
}

/// One `x-death` entry: all deaths with the same reason in the same queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Death {
    pub count: u64,
    pub reason: Box<str>,
    pub queue: Box<str>,
    /// The time of the first such death, in seconds since the Unix epoch.
    pub time: u64,
    /// The exchange that the message had been published to.
    pub exchange: Box<str>,
    pub routing_keys: Vec<Box<str>>,
    /// The expiry that dead-lettering removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub original_expiration: Option<Box<str>>,
}

impl Death {
    pub const REJECTED: &'static str = "rejected";

    /// Creates the `x-death` entry for a message with these headers that was dead-lettered from `queue`.
    pub fn new(headers: &[u8], reason: &str, queue: &str, time: u64) -> Self {
        let (exchange, key) = routing::route(headers).unwrap_or_else(|| (String::new(), queue.into()));
        Self {
            count: 1,
            reason: reason.into(),
            queue: queue.into(),
            time,
            exchange: exchange.into(),
            routing_keys: std::iter::once(String::from_utf8_lossy(&key).into())
                .chain(routing::cc_keys(headers, false))
                .collect(),
            original_expiration: routing::ttl_ms(headers).map(|ttl_ms| ttl_ms.to_string().into()),
        }
    }
}

/// All deaths of a message, most recent first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Deaths(pub Vec<Death>);

impl Deaths {
    /// Reads the history that the broker recorded. A publisher's own `x-death` header is ignored.
    pub fn read(headers: &[u8]) -> Self {
        let deaths = block::find_trusted(headers, DEATHS)
            .and_then(|header| serde_json::from_slice(&header.value).ok());
        Self(deaths.unwrap_or_default())
    }

    /// Adds a death. If an entry has the same reason and queue, increments its count and moves it to the front.
    pub fn add(&mut self, death: Death) {
        let is_same = |entry: &Death| entry.queue == death.queue && entry.reason == death.reason;
        let death = match self.0.iter().position(is_same) {
            Some(at) => {
                let known = self.0.remove(at);
                let count = known.count.saturating_add(1);
                Death { count, ..known }
            }
            None => death,
        };
        self.0.insert(0, death);
    }

    /// Whether the message already died in `queue` and no client has rejected it since, so that routing it there would loop
    /// forever.
    pub fn is_cycle(&self, queue: &str) -> bool {
        let last = self.0.iter().position(|death| *death.queue == *queue);
        last.is_some_and(|last| {
            self.0[..=last]
                .iter()
                .all(|death| *death.reason != *Death::REJECTED)
        })
    }

    /// Returns the headers for the dead-lettered message: with this history and the new route, and without its expiry.
    pub fn write(&self, headers: &[u8], (exchange, key): (&str, &str)) -> Vec<u8> {
        let has_first = block::find_trusted(headers, DEATHS).is_some()
            && block::find_trusted(headers, "x-first-death-reason").is_some();
        let mut writer = Writer::without(headers, |line| {
            let is_replaced =
                is_history(line.name) && !(has_first && line.name.starts_with(FIRST_DEATH_PREFIX.as_bytes()));
            is_replaced || routing::is_ttl(line) || line.is_trusted(EXCHANGE) || line.is_trusted(ROUTING_KEY)
        });
        if !exchange.is_empty() || routing::cc_keys(headers, true).next().is_some() {
            writer.write_property(EXCHANGE, exchange);
            writer.write_property(ROUTING_KEY, key);
        }
        for (prefix, death) in [
            (FIRST_DEATH_PREFIX, self.0.last().filter(|_| !has_first)),
            (LAST_DEATH_PREFIX, self.0.first()),
        ] {
            let Some(death) = death else { continue };
            let lines = [
                ("reason", &death.reason),
                ("queue", &death.queue),
                ("exchange", &death.exchange),
            ];
            for (name, value) in lines {
                writer.write_property(&format!("{prefix}{name}"), &**value);
            }
        }
        writer.write_property(DEATHS, self.to_json());
        writer.finish()
    }

    pub(crate) fn to_json(&self) -> String {
        // Writes `%` as a JSON escape, because earlier releases parse the header without percent-decoding it.
        serde_json::to_string(&self.0)
            .unwrap_or_default()
            .replace('%', "\\u0025")
    }
}

#[cfg(test)]
mod tests {
    use mainstem_record::headers::value;

    use super::*;
    use crate::table::EXPIRATION;

    fn death(queue: &str, reason: &str) -> Death {
        Death::new(b"", reason, queue, 7)
    }

    #[test]
    fn repeated_deaths_are_counted() {
        let mut deaths = Deaths::default();
        for _ in 0..3 {
            deaths.add(death("work", Death::REJECTED));
            deaths.add(death("wait", "expired"));
        }
        let counts: Vec<_> = deaths
            .0
            .iter()
            .map(|death| (&*death.queue, death.count))
            .collect();
        assert_eq!(counts, [("wait", 3), ("work", 3)]);
        assert!(!deaths.is_cycle("work"), "a client rejected it");
        assert!(deaths.is_cycle("wait"));
        assert!(!deaths.is_cycle("new"));
    }

    #[test]
    fn history_round_trips_through_headers() {
        let block = b"NATS/1.0\r\nkind: a\r\nexpiration: 50\r\n\r\n";
        let mut deaths = Deaths::read(block);
        deaths.add(Death::new(block, "expired", "a%b", 7));
        let first = deaths.write(block, ("", "q"));
        assert_eq!(Deaths::read(&first), deaths);
        assert_eq!(deaths.0[0].original_expiration.as_deref(), Some("50"));
        assert_eq!(value(&first, EXPIRATION), None);
        assert_eq!(value(&first, "kind"), Some(&b"a"[..]));
        deaths.add(death("q", Death::REJECTED));
        let second = deaths.write(&first, ("x", "k"));
        assert_eq!(
            *block::find_trusted(&second, "x-first-death-queue").unwrap().value,
            *b"a%b"
        );
        assert_eq!(value(&second, "x-last-death-queue"), Some(&b"q"[..]));
        let third = Death::new(&second, "expired", "r", 7);
        assert_eq!((&*third.exchange, &*third.routing_keys[0]), ("x", "k"));
        assert_eq!(
            Deaths::read(b"NATS/1.0\r\nx-death: mine\r\n\r\n"),
            Deaths::default()
        );
    }
}
