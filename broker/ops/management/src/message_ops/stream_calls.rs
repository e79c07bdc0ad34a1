//! Calls to a node that has a replica of a stream. They identify the stream by ID, so that they never reach a recreated stream
//! of the same name.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use futures_util::future::try_join_all;
use mainstem_mqtt_store::admin::inspect::on_damage;
use mainstem_streams::command::StreamId;
use mainstem_streams::matching::Filters;
use mainstem_streams::{Error, StoredMessage, StreamRef, Streams, Tail};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::calls::NodeCall;
use crate::{Kind, Result, Service};

impl Service {
    /// Runs a call on this node's replica if it has one and it is available, otherwise on the leader.
    pub(super) async fn call_replica<C: NodeCall>(&self, stream: &StreamRef, call: &C) -> Result<C::Reply> {
        if self
            .store()?
            .streams
            .cluster()
            .has_replica(stream.account(), stream.name())
        {
            match call.clone().run(self).await {
                Err(error) if error.kind == Kind::Unavailable => {}
                result => return result,
            }
        }
        self.call_leader(stream, call).await
    }
}

pub(super) async fn stream_by_id(service: &Service, id: u64) -> Result<(Arc<Streams>, StreamRef)> {
    let streams = Arc::clone(&service.store()?.streams);
    // This node's metadata can be behind the caller's, for example just after a restart.
    if streams.by_id(StreamId(id)).is_none() {
        streams.cluster().refresh().await?;
    }
    let stream = streams.by_id(StreamId(id)).ok_or(Error::StreamNotFound)?;
    if !stream.is_enabled() {
        return Err(Kind::Forbidden.with(Error::AccountDisabled));
    }
    Ok((streams, stream))
}

/// Node call that returns a stream's range of readable sequences, which includes every acknowledged one. With `since_ns`, the
/// range starts at that time.
#[derive(Clone, Deserialize, Serialize)]
pub(crate) struct GetBounds {
    pub(super) stream: u64,
    pub(super) since_ns: Option<u64>,
}

impl NodeCall for GetBounds {
    const NAME: &'static str = "messages.bounds";
    type Reply = Range<u64>;

    async fn run(self, service: &Service) -> Result<Range<u64>> {
        let (streams, stream) = stream_by_id(service, self.stream).await?;
        let account = stream.account();
        let name = stream.name();
        streams.reads().catch_up(account, name).await?;
        let start = streams
            .reads()
            .seq_at(account, name, self.since_ns.unwrap_or(0))
            .await?;
        let end = streams.reads().bounds(account, name)?.stable_seq + 1;
        Ok(start.min(end)..end)
    }
}

#[derive(Clone, Deserialize, Serialize)]
pub(crate) struct ReadMessages {
    pub(super) stream: u64,
    pub(super) filters: Vec<String>,
    pub(super) from: u64,
    pub(super) limit: usize,
}

impl ReadMessages {
    async fn tail(&self, service: &Service) -> Result<Tail> {
        let (streams, stream) = stream_by_id(service, self.stream).await?;
        let tail = streams.reads().tail(stream.account(), stream.name(), self.from)?;
        Ok(tail
            .on_damage(on_damage(stream.name()))
            .matching(Arc::new(Filters::new(&self.filters))))
    }
}

impl NodeCall for ReadMessages {
    const NAME: &'static str = "messages.read";
    /// The messages, at most about 512 KiB, and the sequence at which to continue.
    type Reply = (Vec<WireMessage>, u64);

    async fn run(self, service: &Service) -> Result<Self::Reply> {
        let mut tail = self.tail(service).await?;
        let messages = tail.try_next(self.limit).await?;
        // If nothing else matches, this moves the position to the end.
        tail.has_next().await?;
        Ok((messages.into_iter().map(WireMessage).collect(), tail.position()))
    }
}

/// Node call that waits up to `limit` until `read` would return a message.
#[derive(Clone, Deserialize, Serialize)]
pub(crate) struct WaitForMessages {
    pub(super) read: ReadMessages,
    pub(super) limit: Duration,
}

impl NodeCall for WaitForMessages {
    const NAME: &'static str = "messages.wait";
    type Reply = ();

    async fn run(self, service: &Service) -> Result<()> {
        let mut tail = self.read.tail(service).await?;
        // The next read reports any error.
        let _ = tokio::time::timeout(self.limit, tail.readable()).await;
        Ok(())
    }
}

/// Node call that deletes the listed messages, skipping those that no longer exist.
#[derive(Clone, Deserialize, Serialize)]
pub(crate) struct RemoveMessages {
    pub(super) stream: u64,
    pub(super) sequences: Vec<u64>,
}

impl NodeCall for RemoveMessages {
    const NAME: &'static str = "messages.remove";
    type Reply = ();

    async fn run(self, service: &Service) -> Result<()> {
        let id = self.stream;
        let remove = |seq: u64| async move {
            let (streams, stream) = stream_by_id(service, id).await?;
            Result::<bool>::Ok(
                streams
                    .delete_if_present(stream.account(), stream.name(), seq)
                    .await?,
            )
        };
        try_join_all(self.sequences.into_iter().map(remove))
            .await
            .map(drop)
    }
}

/// A stored message, serialized with its bytes in Base64.
pub(crate) struct WireMessage(pub(super) StoredMessage);

impl Serialize for WireMessage {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let StoredMessage {
            seq,
            timestamp_ns,
            subject,
            headers,
            payload,
            ..
        } = &self.0;
        let parts = [subject, headers, payload].map(|part| BASE64_STANDARD.encode(part));
        (seq, timestamp_ns, parts).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for WireMessage {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (seq, timestamp_ns, parts) = <(u64, u64, [String; 3])>::deserialize(deserializer)?;
        let [subject, headers, payload] = parts.map(|part| {
            BASE64_STANDARD
                .decode(part)
                .map(Bytes::from)
                .map_err(<D::Error as serde::de::Error>::custom)
        });
        Ok(Self(StoredMessage {
            seq,
            timestamp_ns,
            subject: subject?,
            headers: headers?,
            payload: payload?,
            ..StoredMessage::default()
        }))
    }
}
