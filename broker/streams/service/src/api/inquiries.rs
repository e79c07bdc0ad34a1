//! Queries that the consumer engine answers: consumer info and lists, and queue purges.

use std::sync::Arc;

use futures_util::future::try_join_all;
use tokio::sync::oneshot;

use super::streams::page;
use crate::Streams;
use crate::command::{ConsumerId, StreamId};
use crate::engine::{Engine, Key};
use crate::error::Error;
use crate::replicas::lane::Lane;
use crate::types::{ConsumerInfo, Page};

/// Maximum messages purged per entry, since the group does nothing else meanwhile.
const PURGED_AT_ONCE: u64 = 2_048;

impl Streams {
    /// Returns a consumer's state. It counts only committed acknowledgements, so no later response from any leader reports less
    /// progress.
    #[crate::boxed]
    pub async fn consumer_info(
        &self,
        account: &str,
        stream: &str,
        name: &str,
    ) -> Result<ConsumerInfo, Error> {
        let (placed, lane) = self.locate_arrived(account, stream).await?;
        let (id, _) = self
            .existing(&lane, placed.id, name)
            .ok_or(Error::ConsumerNotFound)?;
        let (key, term) = ((placed.id, id), lane.way.term());
        let info = ask_for(&lane, move |engine| engine.describe(key)).await?;
        self.confirm_lead(&lane, term).await?;
        self.placed_info(&lane, info)
    }

    /// Removes the first `count` ready messages of a queue. Delivered but unacknowledged messages stay.
    pub async fn purge_waiting(
        &self,
        account: &str,
        stream: &str,
        name: &str,
        count: u64,
    ) -> Result<(), Error> {
        let (placed, lane) = self.locate_arrived(account, stream).await?;
        let (id, _) = self
            .existing(&lane, placed.id, name)
            .ok_or(Error::ConsumerNotFound)?;
        let (key, mut left) = ((placed.id, id), count);
        while left > 0 {
            let some = left.min(PURGED_AT_ONCE);
            ask_for(&lane, move |engine| engine.purge_waiting(key, some)).await?;
            left -= some;
        }
        Ok(())
    }

    /// Returns a page of a stream's consumer names, sorted.
    pub fn consumer_names(
        &self,
        account: &str,
        stream: &str,
        offset: usize,
        limit: usize,
    ) -> Result<Page<Arc<str>>, Error> {
        let (placed, lane) = self.locate_whole(account, stream)?;
        Ok(page(
            consumers_of(&lane, placed.id),
            offset,
            limit,
            |(name, _)| name,
        ))
    }

    /// Returns a page of [consumer infos](Self::consumer_info), sorted by name.
    pub async fn consumer_list(
        &self,
        account: &str,
        stream: &str,
        offset: usize,
        limit: usize,
    ) -> Result<Page<ConsumerInfo>, Error> {
        let (placed, lane) = self.locate_arrived(account, stream).await?;
        let (keys, term) = (keys_of(&lane, placed.id, offset, limit), lane.way.term());
        let answers = ask_each(&lane, &keys, Engine::describe).await?;
        let items = try_join_all(answers.into_iter().map(answered)).await?;
        if !items.is_empty() {
            self.confirm_lead(&lane, term).await?;
        }
        Ok(self.placed_page(&lane, &keys, items.into_iter().flatten().collect()))
    }

    /// Like [`consumer_list`](Self::consumer_list), but from local state without confirming leadership. For monitoring.
    pub async fn consumers_now(
        &self,
        account: &str,
        stream: &str,
        offset: usize,
        limit: usize,
    ) -> Result<Page<ConsumerInfo>, Error> {
        let (placed, lane) = self.locate(account, stream)?;
        let keys = keys_of(&lane, placed.id, offset, limit);
        let items = ask_each(&lane, &keys, Engine::info).await?;
        Ok(self.placed_page(&lane, &keys, items.into_iter().flatten().collect()))
    }

    fn placed_page(&self, lane: &Lane, keys: &Page<Key>, items: Vec<ConsumerInfo>) -> Page<ConsumerInfo> {
        let cluster = self.cluster_info(lane.number());
        let with_place = |info| ConsumerInfo {
            cluster: cluster.clone(),
            ..info
        };
        Page {
            items: items.into_iter().map(with_place).collect(),
            total: keys.total,
            offset: keys.offset,
        }
    }

    /// Confirms with a quorum that this node is still the leader in `term`.
    async fn confirm_lead(&self, lane: &Lane, term: u64) -> Result<(), Error> {
        self.confirm(lane).await?;
        match self.peers.is_none() || (lane.leads() && lane.way.term() == term) {
            true => Ok(()),
            false => Err(Error::NotAvailable),
        }
    }

    /// Adds the group's cluster info to a consumer's info.
    pub(super) fn placed_info(&self, lane: &Lane, info: Option<ConsumerInfo>) -> Result<ConsumerInfo, Error> {
        let info = info.ok_or(Error::ConsumerNotFound)?;
        let cluster = self.cluster_info(lane.number());
        Ok(ConsumerInfo { cluster, ..info })
    }
}

/// Runs `query` on the engine's task and returns its result.
pub(crate) async fn ask<R: Send + 'static>(
    lane: &Lane,
    question: impl FnOnce(&mut Engine) -> R + Send + 'static,
) -> Result<R, Error> {
    let (tell, answer) = oneshot::channel();
    lane.desk.run(move |engine| {
        // The caller may have stopped waiting.
        let _ = tell.send(question(engine));
    });
    answered(answer).await
}

/// Runs `query` on the engine's task for each consumer of a page.
async fn ask_each<R: Send + 'static>(
    lane: &Lane,
    keys: &Page<Key>,
    question: impl Fn(&mut Engine, Key) -> R + Send + 'static,
) -> Result<Vec<R>, Error> {
    if keys.items.is_empty() {
        return Ok(Vec::new());
    }
    let keys = keys.items.clone();
    ask(lane, move |engine| {
        keys.into_iter().map(|key| question(engine, key)).collect()
    })
    .await
}

/// Runs a query that the engine answers asynchronously, and waits for the result.
pub(super) async fn ask_for<R: Send + 'static>(
    lane: &Lane,
    question: impl FnOnce(&mut Engine) -> oneshot::Receiver<R> + Send + 'static,
) -> Result<R, Error> {
    answered(ask(lane, question).await?).await
}

/// Waits for the engine's reply. Fails if the engine stops first, as on a loss of leadership.
async fn answered<R>(answer: oneshot::Receiver<R>) -> Result<R, Error> {
    answer.await.map_err(|_| Error::NotAvailable)
}

pub(crate) fn consumers_of(lane: &Lane, stream: StreamId) -> Vec<(Arc<str>, ConsumerId)> {
    let mut all: Vec<(Arc<str>, ConsumerId)> = lane.machine.with(|view| {
        let stream = view.stream(stream);
        let consumers = stream.into_iter().flat_map(|stream| stream.consumers());
        consumers
            .map(|consumer| (Arc::clone(&consumer.name), consumer.id))
            .collect()
    });
    all.sort();
    all
}

fn keys_of(lane: &Lane, stream: StreamId, offset: usize, limit: usize) -> Page<Key> {
    page(consumers_of(lane, stream), offset, limit, |(_, id)| (stream, id))
}
