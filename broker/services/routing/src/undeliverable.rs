//! Each account's quarantine stream for messages that can never be delivered. There they block nothing, and an operator can
//! inspect them.

use std::collections::BTreeMap;

use foldhash::HashSet;
use mainstem_core::reserved;
use mainstem_record::{Native, Record};
use mainstem_streams::command::{Conditions, Publish};
use mainstem_streams::config::StreamConfig;
use mainstem_streams::{Error, StreamRef, Streams};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::dispatch::{flush, with_batch};
use crate::outcomes::Waiter;
use crate::{Message, Routes};

pub const UNDELIVERABLE_STREAM: &str = reserved::UNDELIVERABLE;
const SUBJECT: &str = "$MAINSTEM.undeliverable";
/// Candidate `max_bytes` values for the quarantine stream, which gets the first that the account can reserve. When it is full,
/// its oldest messages are dropped.
const STREAM_SIZE_CANDIDATES: [i64; 3] = [64 << 20, 4 << 20, 256 << 10];
/// Maximum distinct causes remembered for log deduplication.
const MAX_CAUSES: usize = 1_024;

/// A message and why it cannot be delivered.
#[derive(Clone, Copy)]
pub struct Undeliverable<'a> {
    /// `mqtt` or `bridge`: a metric label, and the last token of the stored subject.
    pub source: &'static str,
    /// The client or bridge that had the message.
    pub sender: &'a str,
    /// Each distinct reason is logged once, so it must not vary with the message.
    pub reason: &'a str,
    /// The topic as the publisher sent it.
    pub topic: &'a str,
    /// Only its origin, headers, payload and ID are used.
    pub message: Message<'a>,
}

#[derive(Default)]
pub(crate) struct UndeliverableStats {
    counts: Mutex<BTreeMap<(&'static str, &'static str), u64>>,
    logged: Mutex<HashSet<String>>,
}

impl UndeliverableStats {
    fn record(&self, account: &str, item: &Undeliverable<'_>, discarded: Option<&Error>) {
        let Undeliverable {
            source,
            sender,
            reason,
            ..
        } = *item;
        let outcome = if discarded.is_some() {
            "discarded"
        } else {
            "stored"
        };
        *self.counts.lock().entry((source, outcome)).or_default() += 1;
        let mut logged = self.logged.lock();
        if logged.len() >= MAX_CAUSES {
            logged.clear();
        }
        if logged.insert(format!("{account} {source} {outcome} {reason}")) {
            let topic: String = item.topic.chars().take(256).collect();
            let action = match discarded {
                None => format!("set aside in {UNDELIVERABLE_STREAM}"),
                Some(error) => format!("discarded, because {UNDELIVERABLE_STREAM} cannot store it ({error})"),
            };
            tracing::warn!(
                account,
                source,
                ?sender,
                ?topic,
                "undeliverable message {action}: {reason}; further ones are only counted"
            );
        }
    }

    /// Returns the count for each source and outcome, including zeros: Prometheus cannot see the first increase of a series that
    /// starts at 1.
    pub(crate) fn counts(&self) -> Vec<(&'static str, &'static str, u64)> {
        let mut counts = self.counts.lock();
        for source in ["bridge", "mqtt"] {
            for outcome in ["discarded", "stored"] {
                counts.entry((source, outcome)).or_default();
            }
        }
        counts
            .iter()
            .map(|(&(source, outcome), &count)| (source, outcome, count))
            .collect()
    }
}

impl Routes {
    /// Stores, counts and logs an undeliverable message, after which its sender may be acknowledged. If limits or a full disk
    /// prevent storing it, it is only counted and logged.
    ///
    /// # Errors
    /// The store is temporarily unavailable: try again, and do not acknowledge the message.
    #[crate::boxed]
    pub async fn quarantine(&self, item: &Undeliverable<'_>) -> Result<(), Error> {
        let discarded = match self.store_undeliverable(item).await {
            Ok(()) => None,
            Err(
                error @ (Error::AccountDisabled
                | Error::MaximumStreams
                | Error::InsufficientResources
                | Error::StorageExceeded
                | Error::MaxStreamBytesExceeded
                | Error::SubjectsOverlap
                | Error::StreamSealed
                | Error::StoreFailed(_)),
            ) => Some(error),
            Err(error) => return Err(error),
        };
        self.shared
            .undeliverable
            .record(&self.account.name, item, discarded.as_ref());
        Ok(())
    }

    async fn store_undeliverable(&self, item: &Undeliverable<'_>) -> Result<(), Error> {
        let streams = self.shared.streams().ok_or(Error::NotAvailable)?;
        let stream = get_or_create_stream(&streams, &self.account.name).await?;
        // Truncate the payload to a quarter of the stream's size, so that one message cannot displace all others.
        let max_payload = streams
            .config(&self.account.name, UNDELIVERABLE_STREAM)
            .and_then(|config| usize::try_from(config.max_bytes / 4).ok())
            .filter(|bytes| *bytes > 0);
        let Message {
            origin,
            headers,
            payload,
            id,
            ..
        } = item.message;
        let headers = mainstem_message::with_user_headers(
            headers,
            &[
                ("Undeliverable-Reason", item.reason),
                ("Undeliverable-Topic", item.topic),
                ("Undeliverable-Sender", item.sender),
                ("Undeliverable-Size", &payload.len().to_string()),
            ],
        );
        let payload = max_payload
            .and_then(|bytes| payload.get(..bytes))
            .unwrap_or(payload);
        let subject = format!("{SUBJECT}.{}", item.source);
        let publish = Publish {
            conditions: Conditions {
                msg_id: id,
                ..Conditions::default()
            },
            record: Record::Native(Native {
                origin,
                subject: subject.as_bytes(),
                headers: &headers,
                payload,
                ..Native::default()
            }),
        };
        let (task, outcome) = oneshot::channel();
        let ticket = self.shared.ticket(Waiter::Task(task), 1, None);
        // Bypass the account's limit: the backlog that fills the account may be waiting behind this message.
        let bytes = subject.len() + headers.len() + payload.len();
        with_batch(|batch| {
            batch.to_free_space(&stream, bytes).push(&publish, &ticket);
        });
        flush();
        outcome.await.unwrap_or(Err(Error::OutcomeUnknown)).map(drop)
    }
}

async fn get_or_create_stream(streams: &Streams, account: &str) -> Result<StreamRef, Error> {
    for max_bytes in STREAM_SIZE_CANDIDATES {
        let config = StreamConfig {
            name: UNDELIVERABLE_STREAM.into(),
            subjects: vec![format!("{SUBJECT}.*").into()],
            max_bytes,
            ..StreamConfig::default()
        };
        match streams.get_or_create(account, &config).await {
            Err(Error::StorageExceeded | Error::MaxStreamBytesExceeded) => {}
            provided => return provided,
        }
    }
    Err(Error::StorageExceeded)
}
