//! What a dead letter says of how it came there, as RabbitMQ does: which queues it died in, of what and how often.
//!
//! `x-death` is a list in JSON, with the last death first.

use mainstem_record::headers::{Builder, lines, value};
use serde::{Deserialize, Serialize};

use crate::headers::{self, EXCHANGE, ROUTING_KEY};

pub const DEATHS: &str = "x-death";
const FIRST: &str = "x-first-death-";
const LAST: &str = "x-last-death-";
const EXPIRATION: &str = "expiration";

/// Deaths of the same cause in one queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Death {
    pub count: u64,
    pub reason: Box<str>,
    pub queue: Box<str>,
    /// Of the first one, in seconds since the Unix epoch.
    pub time: u64,
    /// Where the message had been published.
    pub exchange: Box<str>,
    pub routing_keys: Vec<Box<str>>,
    /// How long it was to wait, as it said itself. It does so no more.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub original_expiration: Option<Box<str>>,
}

impl Death {
    pub const REJECTED: &'static str = "rejected";

    /// The death of a message with this block of headers in `queue`.
    pub(crate) fn of(headers: &[u8], reason: &str, queue: &str, time: u64) -> Self {
        let text = |name| value(headers, name).map(|value| Box::from(&*String::from_utf8_lossy(value)));
        let exchange = text(EXCHANGE);
        let key = match &exchange {
            Some(_) => text(ROUTING_KEY).unwrap_or_default(),
            None => queue.into(),
        };
        Self {
            count: 1,
            reason: reason.into(),
            queue: queue.into(),
            time,
            exchange: exchange.unwrap_or_default(),
            routing_keys: vec![key],
            original_expiration: text(EXPIRATION),
        }
    }
}

/// The exchange and the key that a message was published with.
pub(crate) fn place_of_message(block: &[u8]) -> (String, Box<str>) {
    let headers = headers::read(block);
    let text = |name| {
        let header = headers.iter().find(|(of, _)| of == name);
        header.map(|(_, value)| value.to_string()).unwrap_or_default()
    };
    (text(EXCHANGE), text(ROUTING_KEY).into())
}

/// All deaths of a message, the last one first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Deaths(pub Vec<Death>);

impl Deaths {
    /// What a block of headers says. Anybody may write them: what can't be read says nothing.
    pub fn read(headers: &[u8]) -> Self {
        let deaths = value(headers, DEATHS).and_then(|text| serde_json::from_slice(text).ok());
        Self(deaths.unwrap_or_default())
    }

    /// Adds a death. One of the same cause in the same queue is counted.
    pub(crate) fn add(&mut self, death: Death) {
        let is_same = |of: &Death| of.queue == death.queue && of.reason == death.reason;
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

    /// The message was in that queue before, and no client had a say since: it would go round for ever.
    pub(crate) fn is_cycle(&self, queue: &str) -> bool {
        let last = self.0.iter().position(|death| *death.queue == *queue);
        last.is_some_and(|last| {
            self.0[..=last]
                .iter()
                .all(|death| *death.reason != *Death::REJECTED)
        })
    }

    /// The headers of a message that died, with these deaths, as it was published to `exchange` then.
    pub(crate) fn write(&self, headers: &[u8], (exchange, key): (&str, &str)) -> Vec<u8> {
        let is_kept = |name: &[u8]| {
            ![DEATHS, EXPIRATION, EXCHANGE, ROUTING_KEY]
                .iter()
                .any(|of| of.as_bytes() == name)
                && !name.starts_with(LAST.as_bytes())
        };
        let mut block = Builder::from(b"");
        for (name, value) in lines(headers).filter(|(name, _)| is_kept(name)) {
            block = block.line(&String::from_utf8_lossy(name), value);
        }
        if !exchange.is_empty() {
            block = block.line(EXCHANGE, exchange).line(ROUTING_KEY, key);
        }
        let has_first = value(headers, &format!("{FIRST}reason")).is_some();
        for (prefix, death) in [
            (FIRST, self.0.last().filter(|_| !has_first)),
            (LAST, self.0.first()),
        ] {
            let Some(death) = death else { continue };
            let lines = [
                ("reason", &death.reason),
                ("queue", &death.queue),
                ("exchange", &death.exchange),
            ];
            for (name, value) in lines {
                block = block.line(&format!("{prefix}{name}"), escaped(value));
            }
        }
        // A percent sign could be read as the begin of an escaped byte.
        let deaths = serde_json::to_string(&self.0)
            .unwrap_or_default()
            .replace('%', "\\u0025");
        block.line(DEATHS, deaths).finish()
    }
}

/// No name ends a line.
fn escaped(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for letter in text.chars() {
        match letter {
            '%' | '\0'..='\x1f' | '\x7f' => escaped.push_str(&format!("%{:02X}", u32::from(letter))),
            letter => escaped.push(letter),
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    fn death(queue: &str, reason: &str) -> Death {
        Death::of(b"", reason, queue, 7)
    }

    #[test]
    fn rounds_are_counted() {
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
    fn headers_say_it() {
        let block = b"NATS/1.0\r\nkind: a\r\nexpiration: 50\r\n\r\n";
        let mut deaths = Deaths::read(block);
        deaths.add(Death::of(block, "expired", "a%b", 7));
        let first = deaths.write(block, ("", "q"));
        assert_eq!(Deaths::read(&first), deaths);
        assert_eq!(deaths.0[0].original_expiration.as_deref(), Some("50"));
        assert_eq!(value(&first, EXPIRATION), None);
        assert_eq!(value(&first, "kind"), Some(&b"a"[..]));
        deaths.add(death("q", Death::REJECTED));
        let second = deaths.write(&first, ("x", "k"));
        assert_eq!(value(&second, "x-first-death-queue"), Some(&b"a%25b"[..]));
        assert_eq!(value(&second, "x-last-death-queue"), Some(&b"q"[..]));
        let third = Death::of(&second, "expired", "r", 7);
        assert_eq!((&*third.exchange, &*third.routing_keys[0]), ("x", "k"));
        assert_eq!(
            Deaths::read(b"NATS/1.0\r\nx-death: mine\r\n\r\n"),
            Deaths::default()
        );
    }
}
