//! ShareFetch and ShareAcknowledge.
//!
//! A fetch submits its acknowledgements first, and then acquires and reads records while they are being committed.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use front_common::responses::RETRY_DELAY;
use futures_util::future::BoxFuture;
use mainstem_streams::share::{AcquireLimits, Acquisition, Share};
use mainstem_topics::count;
use mainstem_topics::error::{Refused, error_fields, plain};
use mainstem_topics::groups::share::SharePartition;
use mainstem_topics::records::{Fetch, Isolation};
use tokio::time::{Instant, sleep_until, timeout_at};
use wire_kafka::ErrorCode;
use wire_kafka::messages::{
    AcknowledgedPartition, AcknowledgedTopic, RecordBuffers, ShareAcknowledgeRequest,
    ShareAcknowledgeResponse, ShareFetchRequest, ShareFetchResponse, ShareFetchedPartition,
    ShareFetchedTopic, ShareTopic,
};

use super::session::{CLOSE_EPOCH, OPEN_EPOCH, PartitionKey, Session, SessionKey};
use crate::connection::Context;
use crate::consume::fetch::{self, MAX_WAIT_MS};

/// The `acquire_mode` in which `max_records` is exact.
const RECORD_LIMIT_MODE: i8 = 1;
/// The partitions get this long to answer, even if the client does not want to wait.
const MIN_WAIT: Duration = Duration::from_millis(20);
/// How long a response without records waits after a partition has failed. Clients repeat the request at once.
const ERROR_WAIT: Duration = Duration::from_millis(100);
const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);

/// A request that is being served.
struct Exchange<'a> {
    context: &'a Context<'a>,
    session: Arc<Session>,
    results: BTreeMap<PartitionKey, ShareFetchedPartition>,
    commits: Vec<(PartitionKey, BoxFuture<'a, Result<(), Refused>>)>,
    /// The locked records that the response carries.
    locked: Vec<(Share, RangeInclusive<u64>)>,
    lock_duration_ms: Option<i32>,
}

/// Handles ShareFetch, and also returns the size of its records.
pub(crate) async fn fetch(
    context: &Context<'_>,
    request: ShareFetchRequest,
    received: Instant,
) -> (ShareFetchResponse, usize) {
    try_fetch(context, &request, received)
        .await
        .unwrap_or_else(|refusal| {
            let (error, error_message) = error_fields(Err(refusal));
            let response = ShareFetchResponse {
                error,
                error_message,
                ..ShareFetchResponse::default()
            };
            (response, 0)
        })
}

async fn try_fetch(
    context: &Context<'_>,
    request: &ShareFetchRequest,
    received: Instant,
) -> Result<(ShareFetchResponse, usize), Refused> {
    let sessions = &context.client.share_sessions;
    let key = session_key(context, request.group.as_deref(), request.member.as_deref())?;
    check_unique(&request.topics)?;
    let mut partitions = request.topics.iter().flat_map(|topic| &topic.partitions);
    let session = match request.session_epoch {
        OPEN_EPOCH if partitions.any(|partition| !partition.acknowledgements.is_empty()) => {
            let reason = "the first request of a session cannot have acknowledgements";
            return Err((ErrorCode::INVALID_REQUEST, reason.to_owned()));
        }
        OPEN_EPOCH => sessions.open(key),
        epoch => sessions.resume(&key, epoch),
    };
    let session = session.map_err(plain)?;
    let wanted = session.update(context.streams, &request.topics, &request.forgotten);
    let wanted = wanted.map_err(|error| {
        sessions.close(&session);
        plain(error)
    })?;
    let mut exchange = Exchange::start(context, session, &request.topics, request.is_renewal);
    let mut bytes = 0;
    if request.session_epoch != CLOSE_EPOCH && !request.is_renewal && request.max_records > 0 {
        bytes = exchange.fetch_records(request, &wanted, received).await;
    }
    Ok((exchange.finish().await, bytes))
}

pub(crate) async fn acknowledge(
    context: &Context<'_>,
    request: ShareAcknowledgeRequest,
) -> ShareAcknowledgeResponse {
    let key = session_key(context, request.group.as_deref(), request.member.as_deref());
    let session = key.and_then(|key| {
        check_unique(&request.topics)?;
        let session = match request.session_epoch {
            OPEN_EPOCH => Err(ErrorCode::INVALID_SHARE_SESSION_EPOCH),
            epoch => context.client.share_sessions.resume(&key, epoch),
        };
        session.map_err(plain)
    });
    let response = match session {
        Ok(session) => {
            Exchange::start(context, session, &request.topics, request.is_renewal)
                .finish()
                .await
        }
        Err(refusal) => {
            let (error, error_message) = error_fields(Err(refusal));
            return ShareAcknowledgeResponse {
                error,
                error_message,
                ..ShareAcknowledgeResponse::default()
            };
        }
    };
    let topics = response.topics.into_iter().map(|topic| {
        let partitions = topic
            .partitions
            .into_iter()
            .map(|partition| AcknowledgedPartition {
                partition: partition.partition,
                error: partition.acknowledge_error,
                error_message: partition.acknowledge_error_message,
                leader: partition.leader,
            });
        AcknowledgedTopic {
            id: topic.id,
            partitions: partitions.collect(),
        }
    });
    ShareAcknowledgeResponse {
        lock_timeout_ms: response.lock_timeout_ms,
        topics: topics.collect(),
        ..ShareAcknowledgeResponse::default()
    }
}

/// Refuses a request that repeats a partition, which would multiply the work of its consumer.
fn check_unique(topics: &[ShareTopic]) -> Result<(), Refused> {
    let mut seen = BTreeSet::new();
    for topic in topics {
        if !topic
            .partitions
            .iter()
            .all(|item| seen.insert((topic.id, item.partition)))
        {
            return Err((
                ErrorCode::INVALID_REQUEST,
                "a partition is listed twice".to_owned(),
            ));
        }
    }
    Ok(())
}

fn session_key(
    context: &Context<'_>,
    group: Option<&str>,
    member: Option<&str>,
) -> Result<SessionKey, Refused> {
    let (Some(group), Some(member)) = (group, member.filter(|member| !member.is_empty())) else {
        return Err((
            ErrorCode::INVALID_REQUEST,
            "the group and the member are required".to_owned(),
        ));
    };
    context.authorize_share_group(group)?;
    Ok(SessionKey {
        account: context.account().to_owned(),
        group: group.to_owned(),
        member: member.to_owned(),
    })
}

impl<'a> Exchange<'a> {
    /// Submits the request's acknowledgements.
    fn start(
        context: &'a Context<'a>,
        session: Arc<Session>,
        topics: &[ShareTopic],
        is_renewal: bool,
    ) -> Self {
        let mut exchange = Self {
            context,
            session,
            results: BTreeMap::new(),
            commits: Vec::new(),
            locked: Vec::new(),
            lock_duration_ms: None,
        };
        for topic in topics {
            for item in &topic.partitions {
                let key = (topic.id, item.partition);
                exchange.result(key);
                if item.acknowledgements.is_empty() {
                    continue;
                }
                let holder = exchange.session.holder;
                let submitted = exchange.partition(key).and_then(|partition| {
                    context.acknowledge(&partition, holder, &item.acknowledgements, is_renewal)
                });
                let commit: BoxFuture<'a, _> = match submitted {
                    Ok(commit) => Box::pin(commit),
                    Err(refusal) => Box::pin(async { Err(refusal) }),
                };
                exchange.commits.push((key, commit));
            }
        }
        exchange
    }

    fn partition(&mut self, (topic, partition): PartitionKey) -> Result<SharePartition, Refused> {
        let found = self
            .context
            .share_partition(&self.session.key.group, &topic, partition);
        let found = found.map_err(plain)?;
        if self.lock_duration_ms.is_none() {
            self.lock_duration_ms = self.context.lock_duration_ms(&found);
        }
        Ok(found)
    }

    fn result(&mut self, key: PartitionKey) -> &mut ShareFetchedPartition {
        self.results.entry(key).or_insert_with(|| ShareFetchedPartition {
            partition: key.1,
            ..ShareFetchedPartition::default()
        })
    }

    fn fail(&mut self, key: PartitionKey, refusal: Refused) {
        let result = self.result(key);
        (result.error, result.error_message) = error_fields(Err(refusal));
    }

    /// Waits until a partition has records for the member, and reads them. Returns their size.
    async fn fetch_records(
        &mut self,
        request: &ShareFetchRequest,
        wanted: &[PartitionKey],
        received: Instant,
    ) -> usize {
        let context = self.context;
        let client = context.client;
        let holder = self.session.holder;
        let max_bytes = client.front.config.load().max_fetch_bytes;
        let max_bytes = max_bytes.min(request.max_bytes.max(0) as usize);
        let limits = AcquireLimits {
            max_messages: request.max_records as u64,
            takes_whole_batches: request.acquire_mode != RECORD_LIMIT_MODE,
            max_bytes: max_bytes as u64,
        };
        let acquisition = Acquisition::new(holder, limits);
        let max_wait = Duration::from_millis(request.max_wait_ms.clamp(0, MAX_WAIT_MS) as u64);
        let mut deadline = (received + max_wait).max(Instant::now() + MIN_WAIT);
        let mut partitions = Vec::new();
        for &key in wanted {
            tokio::task::coop::consume_budget().await;
            match self.partition(key) {
                Ok(partition) => {
                    self.session.will_lock(key, &partition.share);
                    partition.share.acquire(&acquisition, partitions.len());
                    partitions.push((key, partition));
                }
                Err(refusal) => {
                    self.fail(key, refusal);
                    deadline = deadline.min(Instant::now() + ERROR_WAIT);
                }
            }
        }
        let may_deliver = loop {
            tokio::select! {
                biased;
                () = client.permissions_changed.notified() => break false,
                () = self.session.ended.notified() => break false,
                has_records = acquisition.wait() => {
                    if has_records {
                        break true;
                    }
                    deadline = deadline.min(Instant::now() + ERROR_WAIT);
                }
                () = sleep_until(deadline) => break true,
            }
        };
        let outcomes = acquisition.finish();
        if outcomes.is_empty() {
            return 0;
        }
        // Without a budget, nothing is read and the records are given back. The next request checks its session and permissions.
        let budget = if may_deliver {
            client.memory.begin_read(max_bytes)
        } else {
            None
        };
        let mut fetch = Fetch::new(budget, Isolation::ReadCommitted);
        for outcome in outcomes {
            let (key, partition) = &partitions[outcome.index];
            match context
                .read_acquired(&mut fetch, partition, holder, outcome.ranges)
                .await
            {
                Ok(records) => {
                    self.locked.push((partition.share.clone(), records.seqs));
                    let result = self.result(*key);
                    (result.records, result.acquired) = (RecordBuffers(records.batches), records.acquired);
                    self.lock_duration_ms = self
                        .lock_duration_ms
                        .or_else(|| context.lock_duration_ms(partition));
                }
                Err(refusal) => self.fail(*key, refusal),
            }
        }
        if budget.is_none() {
            sleep_until(deadline.min(Instant::now() + RETRY_DELAY)).await;
        }
        if fetch.is_traced() {
            context.trace_fetch(&mut fetch, &self.session.key.group).await;
        }
        count(&client.front.counts.bytes_out, fetch.bytes as u64);
        for (topic, _, records) in &fetch.consumed {
            fetch::count_consumed(context, topic, *records);
        }
        fetch.bytes
    }

    /// Waits for the commit of the acknowledgements, and builds the response.
    async fn finish(mut self) -> ShareFetchResponse {
        let deadline = Instant::now() + COMMIT_TIMEOUT;
        for (key, commit) in std::mem::take(&mut self.commits) {
            let committed = timeout_at(deadline, commit).await;
            if let Err(refusal) = committed.unwrap_or(Err(plain(ErrorCode::REQUEST_TIMED_OUT))) {
                let result = self.result(key);
                (result.acknowledge_error, result.acknowledge_error_message) = error_fields(Err(refusal));
            }
        }
        for (share, seqs) in self.locked {
            share.confirm_sent(self.session.holder, seqs);
        }
        let mut topics: Vec<ShareFetchedTopic> = Vec::new();
        for ((id, _), partition) in self.results {
            match topics.last_mut().filter(|last| last.id == id) {
                Some(last) => last.partitions.push(partition),
                None => topics.push(ShareFetchedTopic {
                    id,
                    partitions: vec![partition],
                }),
            }
        }
        let lock_timeout_ms = self.lock_duration_ms.unwrap_or_default();
        self.context
            .client
            .share_sessions
            .record_lock_duration(lock_timeout_ms);
        ShareFetchResponse {
            lock_timeout_ms,
            topics,
            ..ShareFetchResponse::default()
        }
    }
}
