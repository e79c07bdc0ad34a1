//! The JetStream consumer API requests of a remote mirror or source. They match nats-server's, so that the same permissions and
//! imports work for both servers.

use mainstem_core::domain;
use mainstem_streams::Error;
use mainstem_streams::command::SourceSeq;
use serde_json::{Value, json};

use super::RemoteFeed;
use crate::sources::feed::FeedError;
use crate::sources::rules;

const HEARTBEAT_NS: u64 = 1_000_000_000;
const INACTIVE_THRESHOLD_NS: u64 = 10 * HEARTBEAT_NS;
const MAX_DESCRIPTION_CHARS: usize = 256;

/// Where a new consumer starts. An existing consumer continues after its last acknowledged message.
#[derive(Clone, Copy)]
pub(super) enum Start {
    Seq(u64),
    Time(u64),
}

/// The remote server's response to creating or resetting a consumer.
pub(super) struct Created {
    pub(super) name: String,
    pub(super) deliver_subject: String,
    /// Whether the consumer treats flow control responses as acknowledgements, which may remove messages from the origin.
    pub(super) is_durable: bool,
    pub(super) first_seq: u64,
    pub(super) pending: u64,
    /// The stream's creation time. nats-server does not report it here.
    pub(super) stream_created_ns: Option<u64>,
    /// Whether the stream is known to lose no messages in a crash.
    pub(super) is_stream_synced: bool,
}

/// The sequences, timestamp and pending count from a delivery's `$JS.ACK` reply subject.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Delivery {
    pub(super) position: SourceSeq,
    pub(super) consumer_seq: u64,
    pub(super) pending: u64,
}

impl Delivery {
    pub(super) fn parse(reply: &[u8]) -> Option<Self> {
        let tokens = std::str::from_utf8(reply).ok()?.strip_prefix("$JS.ACK.")?;
        let skipped = domain::reply_domain(reply).map_or(3, |_| 5);
        let mut numbers = tokens.split('.').skip(skipped).map(str::parse::<u64>);
        let mut number = || numbers.next()?.ok();
        let seq = number().filter(|seq| (1..=i64::MAX as u64).contains(seq))?;
        let consumer_seq = number()?;
        let stored_ns = number()?;
        Some(Self {
            position: SourceSeq { seq, stored_ns },
            consumer_seq,
            pending: number()?,
        })
    }
}

pub(super) fn reply_subject() -> String {
    unique_subject("$JSC.R")
}

fn unique_subject(prefix: &str) -> String {
    format!("{prefix}.{:016x}", rand::random::<u64>())
}

impl RemoteFeed {
    /// The subject of a request, such as `INFO`, about a consumer of the origin.
    pub(super) fn consumer_subject(&self, verb: &str, consumer: &str) -> String {
        format!("{}.CONSUMER.{verb}.{}.{consumer}", self.api(), self.source.name)
    }

    pub(super) fn stream_info_subject(&self) -> String {
        format!("{}.STREAM.INFO.{}", self.api(), self.source.name)
    }

    pub(super) fn api(&self) -> &str {
        self.source.external.as_ref().map_or("", |external| &external.api)
    }

    /// The API subject that creates a consumer on the origin stream, or resets the consumer named in the source's configuration.
    pub(super) fn open_subject(&self) -> String {
        match (&self.source.consumer, &rules::filters(&self.source)[..]) {
            (Some(named), _) => self.consumer_subject("RESET", &named.name),
            (None, [filter]) => self.consumer_subject("CREATE", &format!("{}.{filter}", self.consumer_name)),
            (None, _) => format!("{}.CONSUMER.CREATE.{}", self.api(), self.source.name),
        }
    }

    /// The body for [`open_subject`](Self::open_subject). A work-queue or interest origin makes this consumer durable.
    pub(super) fn open_request(&self, start: Start) -> Vec<u8> {
        if self.source.consumer.is_some() {
            return Vec::new();
        }
        let (letter, kind) = self
            .config
            .mirror
            .as_ref()
            .map_or(("S", "src"), |_| ("M", "mirror"));
        let prefix = self.source.external.as_ref().map(|external| &*external.deliver);
        let prefix = prefix.filter(|prefix| !prefix.is_empty()).unwrap_or("$JS");
        let mut config = json!({
            "name": self.consumer_name,
            "deliver_subject": unique_subject(&format!("{prefix}.{letter}")),
            "deliver_policy": "all",
            "ack_policy": "none",
            "flow_control": true,
            "idle_heartbeat": HEARTBEAT_NS,
            "inactive_threshold": INACTIVE_THRESHOLD_NS,
            "direct": true,
            "sourcing": true,
            "metadata": {
                format!("_nats.{kind}.stream"): &*self.config.name,
                format!("_nats.{kind}.acc"): self.account.name,
            },
        });
        match start {
            Start::Seq(0 | 1) | Start::Time(0) => {}
            Start::Seq(seq) => {
                config["deliver_policy"] = "by_start_sequence".into();
                config["opt_start_seq"] = seq.into();
            }
            Start::Time(ns) => {
                config["deliver_policy"] = "by_start_time".into();
                config["opt_start_time"] = mainstem_text::time::format_nanos(ns).into();
            }
        }
        match rules::filters(&self.source)[..] {
            [] => {}
            [filter] => config["filter_subject"] = filter.into(),
            ref filters => config["filter_subjects"] = filters.into(),
        }
        let request = json!({"stream_name": &*self.source.name, "config": config});
        request.to_string().into_bytes()
    }
}

impl Created {
    pub(super) fn parse(response: &[u8]) -> Result<Self, FeedError> {
        let info: Value = mainstem_text::json::from_slice(response).map_err(|_| FeedError::NoAnswer)?;
        let error = &info["error"];
        match error["err_code"].as_u64() {
            Some(10059) => return Err(Error::StreamNotFound.into()),
            Some(10013) => return Err(Error::ConsumerNameInUse.into()),
            Some(10014) => return Err(Error::ConsumerNotFound.into()),
            _ => {}
        }
        let config = &info["config"];
        let is_subject = |text: &&str| mainstem_core::subject::is_valid_literal(text.as_bytes());
        let Some(name) = info["name"].as_str().filter(is_subject) else {
            let description = error["description"].as_str().unwrap_or("invalid response");
            return Err(FeedError::Refused(
                description.chars().take(MAX_DESCRIPTION_CHARS).collect(),
            ));
        };
        let deliver_subject = config["deliver_subject"].as_str().filter(is_subject);
        Ok(Self {
            name: name.to_owned(),
            deliver_subject: deliver_subject.unwrap_or_default().to_owned(),
            is_durable: config["ack_policy"] == "flow_control",
            first_seq: info["delivered"]["stream_seq"]
                .as_u64()
                .unwrap_or(0)
                .saturating_add(1),
            pending: info["num_pending"].as_u64().unwrap_or(0),
            stream_created_ns: info["stream_created"]
                .as_str()
                .and_then(mainstem_text::time::parse),
            is_stream_synced: info["stream_synced"] == true,
        })
    }
}

/// Reads the creation time from a `STREAM.INFO` response.
pub(super) fn parse_stream_created(response: &[u8]) -> Option<u64> {
    let info: Value = mainstem_text::json::from_slice(response).ok()?;
    mainstem_text::time::parse(info["created"].as_str()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_forms_of_a_reply_subject_give_the_position() {
        let expected = Delivery {
            position: SourceSeq { seq: 2, stored_ns: 4 },
            consumer_seq: 3,
            pending: 5,
        };
        for reply in ["$JS.ACK.S.c.1.2.3.4.5", "$JS.ACK.hub.HASH.S.c.1.2.3.4.5.more"] {
            assert_eq!(Delivery::parse(reply.as_bytes()).as_ref(), Some(&expected));
        }
        for reply in [
            "",
            "$JS.FC.S.c.1",
            "$JS.ACK.S.c.1.2",
            "$JS.ACK.S.c.1.0.3.4.5",
            "$JS.ACK.S.c.1.x.3.4.5",
        ] {
            assert_eq!(Delivery::parse(reply.as_bytes()), None, "{reply}");
        }
    }

    #[test]
    fn an_odd_response_is_an_error() {
        for response in [
            "",
            "[]",
            "{}",
            r#"{"name":"a b"}"#,
            r#"{"error":{"err_code":10059}}"#,
        ] {
            assert!(Created::parse(response.as_bytes()).is_err(), "{response}");
        }
    }
}
