//! Queries that the consumer engine answers: consumer info and lists, and queue purges.

use std::sync::Arc;

use futures_util::future::try_join_all;
use tokio::sync::oneshot;

use super::streams::page;
use crate::Consumers;
use crate::command::{ConsumerId, StreamId};
use crate::delivery::{ConsumerEngine, ConsumerKey};
use crate::error::Error;
use crate::machine::StreamState;
use crate::replica_manager::replica::Replica;
use crate::types::{ConsumerInfo, Page};

/// Maximum messages purged per log entry, since the group applies nothing else meanwhile.
const PURGE_BATCH_SIZE: u64 = 2_048;

impl<'a> Consumers<'a> {
    /// Returns a consumer's state. It counts only committed acknowledgements, so no later response from any leader reports less
    /// progress.
    #[crate::boxed]
    pub async fn info(self, account: &'a str, stream: &str, name: &str) -> Result<ConsumerInfo, Error> {
        let (record, replica) = self.streams.locate_arrived(account, stream).await?;
        let (id, _) = self
            .find_consumer(&replica, record.id, name)
            .ok_or(Error::ConsumerNotFound)?;
        let key = (record.id, id);
        let term = replica.route.term();
        let info = query_deferred(&replica, move |engine| engine.describe(key)).await?;
        self.confirm_leadership(&replica, term).await?;
        self.with_cluster_info(&replica, info)
    }

    /// Removes the first `count` ready messages of a queue. Delivered but unacknowledged messages stay.
    pub async fn purge_ready(self, account: &str, stream: &str, name: &str, count: u64) -> Result<(), Error> {
        let (record, replica) = self.streams.locate_arrived(account, stream).await?;
        let (id, _) = self
            .find_consumer(&replica, record.id, name)
            .ok_or(Error::ConsumerNotFound)?;
        let key = (record.id, id);
        let mut left = count;
        while left > 0 {
            let batch = left.min(PURGE_BATCH_SIZE);
            query_deferred(&replica, move |engine| engine.purge_ready(key, batch)).await?;
            left -= batch;
        }
        Ok(())
    }

    /// Visits those of the streams that exist, with every acknowledged change of their consumers. This node must have their
    /// replicas. `visit` blocks the stream's group, and must be quick.
    pub async fn visit_streams(
        self,
        account: &str,
        streams: &[String],
        mut visit: impl FnMut(&StreamState),
    ) -> Result<(), Error> {
        self.streams.cluster().refresh().await?;
        let mut current_group = None;
        for stream in streams {
            let (record, replica) = match self.streams.locate_arrived(account, stream).await {
                Err(Error::StreamNotFound) if self.streams.config(account, stream).is_none() => continue,
                located => located?,
            };
            if current_group != Some(replica.number()) {
                self.streams.cluster().replica_barrier(&replica).await?;
                current_group = Some(replica.number());
            }
            let visited = replica.machine.with(|view| {
                view.stream(record.id)
                    .filter(|stream| stream.is_complete())
                    .map(&mut visit)
            });
            visited.ok_or(Error::NotAvailable)?;
        }
        Ok(())
    }

    /// Returns a page of a stream's consumer names, sorted.
    pub fn names(
        self,
        account: &str,
        stream: &str,
        offset: usize,
        limit: usize,
    ) -> Result<Page<Arc<str>>, Error> {
        let (record, replica) = self.streams.locate_complete(account, stream)?;
        Ok(page(
            consumers_of(&replica, record.id),
            offset,
            limit,
            |(name, _)| name,
        ))
    }

    /// Returns a page of [consumer infos](Self::info), sorted by name.
    #[crate::boxed]
    pub async fn list(
        self,
        account: &'a str,
        stream: &str,
        offset: usize,
        limit: usize,
    ) -> Result<Page<ConsumerInfo>, Error> {
        let (record, replica) = self.streams.locate_arrived(account, stream).await?;
        let keys = consumer_key_page(&replica, record.id, offset, limit);
        let term = replica.route.term();
        let replies = query_each(&replica, &keys, ConsumerEngine::describe).await?;
        let items = try_join_all(replies.into_iter().map(await_reply)).await?;
        if !items.is_empty() {
            self.confirm_leadership(&replica, term).await?;
        }
        Ok(self.page_with_cluster_info(&replica, &keys, items.into_iter().flatten().collect()))
    }

    /// Like [`list`](Self::list), but from local state without confirming leadership. For monitoring.
    pub async fn local_list(
        self,
        account: &str,
        stream: &str,
        offset: usize,
        limit: usize,
    ) -> Result<Page<ConsumerInfo>, Error> {
        let (record, replica) = self.streams.locate(account, stream)?;
        let keys = consumer_key_page(&replica, record.id, offset, limit);
        let replies = query_each(&replica, &keys, ConsumerEngine::inspect).await?;
        let items = try_join_all(replies.into_iter().map(await_reply)).await?;
        Ok(self.page_with_cluster_info(&replica, &keys, items.into_iter().flatten().collect()))
    }

    fn page_with_cluster_info(
        self,
        replica: &Replica,
        keys: &Page<ConsumerKey>,
        items: Vec<ConsumerInfo>,
    ) -> Page<ConsumerInfo> {
        let cluster = self.streams.cluster().cluster_info(replica.number());
        let add_cluster = |info| ConsumerInfo {
            cluster: cluster.clone(),
            ..info
        };
        Page {
            items: items.into_iter().map(add_cluster).collect(),
            total: keys.total,
            offset: keys.offset,
        }
    }

    /// Confirms with a quorum that this node is still the leader in `term`.
    async fn confirm_leadership(self, replica: &Replica, term: u64) -> Result<(), Error> {
        self.streams.cluster().replica_barrier(replica).await?;
        if self.streams.peers.is_none() || (replica.is_leader() && replica.route.term() == term) {
            Ok(())
        } else {
            Err(Error::NotAvailable)
        }
    }

    /// Adds the group's cluster info to a consumer's info.
    pub(super) fn with_cluster_info(
        self,
        replica: &Replica,
        info: Option<ConsumerInfo>,
    ) -> Result<ConsumerInfo, Error> {
        let info = info.ok_or(Error::ConsumerNotFound)?;
        let cluster = self.streams.cluster().cluster_info(replica.number());
        Ok(ConsumerInfo { cluster, ..info })
    }

    /// Like [`local_list`](Self::local_list), for one consumer.
    #[crate::boxed]
    pub async fn local_info(self, stream: StreamId, name: &'a str) -> Option<ConsumerInfo> {
        let replica = self.streams.replicas.get(self.streams.by_id(stream)?.group())?;
        let (consumer, _) = self.find_consumer(&replica, stream, name)?;
        query_deferred(&replica, move |engine| engine.inspect((stream, consumer)))
            .await
            .ok()?
    }
}

/// Runs `query` on the engine's task and returns its result.
pub(crate) async fn query_engine<R: Send + 'static>(
    replica: &Replica,
    query: impl FnOnce(&mut ConsumerEngine) -> R + Send + 'static,
) -> Result<R, Error> {
    let (reply_tx, reply) = oneshot::channel();
    replica.inbox.run(move |engine| {
        // The caller may have stopped waiting.
        let _ = reply_tx.send(query(engine));
    });
    await_reply(reply).await
}

/// Runs `query` on the engine's task for each consumer of a page.
async fn query_each<R: Send + 'static>(
    replica: &Replica,
    keys: &Page<ConsumerKey>,
    query: impl Fn(&mut ConsumerEngine, ConsumerKey) -> R + Send + 'static,
) -> Result<Vec<R>, Error> {
    if keys.items.is_empty() {
        return Ok(Vec::new());
    }
    let keys = keys.items.clone();
    query_engine(replica, move |engine| {
        keys.into_iter().map(|key| query(engine, key)).collect()
    })
    .await
}

/// Runs a query that the engine answers asynchronously, and waits for the result.
pub(super) async fn query_deferred<R: Send + 'static>(
    replica: &Replica,
    query: impl FnOnce(&mut ConsumerEngine) -> oneshot::Receiver<R> + Send + 'static,
) -> Result<R, Error> {
    await_reply(query_engine(replica, query).await?).await
}

/// Waits for the engine's reply. Fails if the engine stops first, as on a loss of leadership.
pub(super) async fn await_reply<R>(reply: oneshot::Receiver<R>) -> Result<R, Error> {
    reply.await.map_err(|_| Error::NotAvailable)
}

pub(crate) fn consumers_of(replica: &Replica, stream: StreamId) -> Vec<(Arc<str>, ConsumerId)> {
    let mut all: Vec<(Arc<str>, ConsumerId)> = replica.machine.with(|view| {
        let stream = view.stream(stream);
        let consumers = stream.into_iter().flat_map(|stream| stream.visible_consumers());
        consumers
            .map(|consumer| (Arc::clone(&consumer.name), consumer.id))
            .collect()
    });
    all.sort();
    all
}

fn consumer_key_page(replica: &Replica, stream: StreamId, offset: usize, limit: usize) -> Page<ConsumerKey> {
    page(consumers_of(replica, stream), offset, limit, |(_, id)| {
        (stream, id)
    })
}
