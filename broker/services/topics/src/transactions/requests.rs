//! Producers' requests to the transaction coordinator.

use std::collections::BTreeSet;
use std::time::Instant;

use mainstem_record::{Reader, Truncated, Writer as _};
use mainstem_streams::Place;
use mainstem_streams::command::{StreamId, Writer};
use wire_kafka::ErrorCode;
use wire_kafka::messages::{
    AddOffsetsToTxnRequest, AddOffsetsToTxnResponse, AddPartitionsToTxnRequest, AddPartitionsToTxnResponse,
    CommitPartition, CommitTopic, CommittedPartition, CommittedTopic, EndTxnRequest, EndTxnResponse,
    InitProducerIdRequest, InitProducerIdResponse, TxnCommitPartition, TxnOffsetCommitRequest,
    TxnOffsetCommitResponse,
};

use super::record::{State, get_streams, get_writer, new_producer, put_streams, put_writer};
use super::turn::Turn;
use crate::calls::{self, text};
use crate::groups::{Whom, fail_rest, offsets};
use crate::scope::Scope;
use crate::service::Topics;
use crate::topic::Topic;

pub(crate) fn writer(id: i64, epoch: i16) -> Writer {
    Writer {
        id: id as u64,
        epoch: epoch as u16,
    }
}

/// A request to add partitions to a transaction.
pub(crate) struct Enlistment {
    pub(crate) account: String,
    pub(crate) id: String,
    pub(crate) producer: Writer,
    pub(crate) streams: BTreeSet<StreamId>,
}

impl Enlistment {
    /// Sends the request to the coordinator, or executes it if that is this node.
    pub(crate) async fn give(&self, store: &Topics) -> Result<(), ErrorCode> {
        let Some(Place::There(node)) = store.streams.place(&self.account, offsets::STREAM) else {
            return self.carry_out(store).await;
        };
        let done = match store.streams.ask_front(node, calls::enlistment(self)).await {
            Ok(Some(answer)) => calls::read_outcome(&answer).map_err(|(error, _)| error),
            _ => Err(ErrorCode::NOT_COORDINATOR),
        };
        if done == Err(ErrorCode::NOT_COORDINATOR) {
            store.streams.forget_leader(&self.account, offsets::STREAM, node);
        }
        done
    }

    pub(crate) async fn carry_out(&self, store: &Topics) -> Result<(), ErrorCode> {
        let turn = Turn::take(store, &self.account, &self.id).await?;
        let added = turn.change(|transaction| {
            transaction.streams.extend(&self.streams);
            transaction.open(self.producer, store.now_ms())
        });
        added.await?;
        turn.mark(&self.streams).await
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.put_bytes(self.account.as_bytes());
        out.put_bytes(self.id.as_bytes());
        put_writer(out, self.producer);
        put_streams(out, &self.streams);
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self, Truncated> {
        Ok(Self {
            account: text(reader)?,
            id: text(reader)?,
            producer: get_writer(reader)?,
            streams: get_streams(reader)?,
        })
    }
}

impl Scope<'_> {
    pub async fn init_producer(&self, request: InitProducerIdRequest) -> InitProducerIdResponse {
        let producer = match &request.transactional_id {
            None => Ok(new_producer()),
            Some(id) => self.init(id, &request).await,
        };
        InitProducerIdResponse {
            throttle_ms: 0,
            error: producer.err().unwrap_or_default(),
            producer_id: producer.map_or(-1, |producer| producer.id as i64),
            producer_epoch: producer.map_or(-1, |producer| producer.epoch as i16),
        }
    }

    async fn init(&self, id: &str, request: &InitProducerIdRequest) -> Result<Writer, ErrorCode> {
        let (timeout_ms, most_ms) = (
            request.transaction_timeout_ms,
            self.store.options.load().max_transaction_ms,
        );
        if timeout_ms <= 0 || timeout_ms as u64 > most_ms {
            return Err(ErrorCode::INVALID_TRANSACTION_TIMEOUT);
        }
        let was = (request.producer_id >= 0).then(|| writer(request.producer_id, request.producer_epoch));
        let turn = Turn::take(self.store, self.account(), id).await?;
        let known = turn.change(|transaction| transaction.init(was, timeout_ms, self.store.now_ms()));
        Ok(known.await?.producer)
    }

    /// Adds either all of the partitions or none.
    pub async fn add_partitions(&self, request: AddPartitionsToTxnRequest) -> AddPartitionsToTxnResponse {
        let mut enlistment = self.enlistment(
            request.transactional_id,
            writer(request.producer_id, request.producer_epoch),
        );
        let (mut topics, mut is_refused) = (Vec::new(), false);
        for of_topic in request.topics {
            let topic = self.topic(&of_topic.name);
            let partitions = of_topic.partitions.iter().map(|&partition| {
                let stream = self.partition(topic.as_ref(), partition, Topic::may_write);
                enlistment.streams.extend(stream.iter().map(|stream| stream.id()));
                is_refused |= stream.is_err();
                CommittedPartition {
                    partition,
                    error: stream.err().unwrap_or_default(),
                }
            });
            topics.push(CommittedTopic {
                partitions: partitions.collect(),
                name: of_topic.name,
            });
        }
        let added = match is_refused {
            true => Err(ErrorCode::OPERATION_NOT_ATTEMPTED),
            false => enlistment.carry_out(self.store).await,
        };
        fail_rest(&mut topics, added.err().unwrap_or_default());
        AddPartitionsToTxnResponse {
            throttle_ms: 0,
            topics,
        }
    }

    pub(crate) fn enlistment(&self, id: String, producer: Writer) -> Enlistment {
        Enlistment {
            account: self.account().to_owned(),
            id,
            producer,
            streams: BTreeSet::new(),
        }
    }

    /// Offsets are stored in the transaction's own row, so this only has to begin the transaction.
    pub async fn add_offsets(&self, request: AddOffsetsToTxnRequest) -> AddOffsetsToTxnResponse {
        let nothing = self.enlistment(
            request.transactional_id,
            writer(request.producer_id, request.producer_epoch),
        );
        AddOffsetsToTxnResponse {
            throttle_ms: 0,
            error: nothing.carry_out(self.store).await.err().unwrap_or_default(),
        }
    }

    /// Commits offsets with a transaction. With `may_begin`, it need not be open yet (KIP-890).
    pub async fn commit_later(
        &self,
        request: TxnOffsetCommitRequest,
        may_begin: bool,
    ) -> TxnOffsetCommitResponse {
        let plain = |of: TxnCommitPartition| CommitPartition {
            partition: of.partition,
            offset: of.offset,
            leader_epoch: of.leader_epoch,
            metadata: of.metadata,
        };
        let topics = request.topics.into_iter().map(|topic| CommitTopic {
            name: topic.name,
            partitions: topic.partitions.into_iter().map(plain).collect(),
        });
        let (mut topics, commits) = self.check_commits(&request.group, topics.collect());
        let producer = writer(request.producer_id, request.producer_epoch);
        let whom = Whom {
            member: &request.member,
            instance: request.instance.as_deref(),
        };
        let noted = async {
            let turn = Turn::take(self.store, self.account(), &request.transactional_id).await?;
            let entry = self.entry(&request.group).await?;
            // Hold the offsets lock, so that the partitions' next owner fetches its offsets either before this member is
            // validated or after they are recorded as pending.
            let _offsets = entry.offsets.lock().await;
            let noted = turn.change(|transaction| {
                transaction.check(producer)?;
                if !may_begin && transaction.state != State::Ongoing {
                    return Err(ErrorCode::INVALID_TXN_STATE);
                }
                entry
                    .members()
                    .may_commit_later(whom, request.generation, Instant::now())?;
                transaction
                    .offsets
                    .entry(request.group.clone())
                    .or_default()
                    .extend(commits);
                transaction.open(producer, self.store.now_ms())
            });
            noted.await
        };
        let error = match noted.await.err().unwrap_or_default() {
            ErrorCode::PRODUCER_FENCED => ErrorCode::INVALID_PRODUCER_EPOCH,
            // Clients do not expect this code from a group coordinator.
            ErrorCode::CONCURRENT_TRANSACTIONS => ErrorCode::COORDINATOR_LOAD_IN_PROGRESS,
            error => error,
        };
        fail_rest(&mut topics, error);
        TxnOffsetCommitResponse {
            throttle_ms: 0,
            topics,
        }
    }

    /// With `bumps_epoch`, each transaction has its own producer epoch (KIP-890).
    pub async fn end_transaction(&self, request: EndTxnRequest, bumps_epoch: bool) -> EndTxnResponse {
        let producer = writer(request.producer_id, request.producer_epoch);
        let ended = async {
            let turn = Turn::take(self.store, self.account(), &request.transactional_id).await?;
            let ended = turn.change(|transaction| transaction.end(producer, request.commits, bumps_epoch));
            Ok(ended.await?.producer)
        };
        let next = ended.await;
        EndTxnResponse {
            throttle_ms: 0,
            error: next.err().unwrap_or_default(),
            producer_id: next.map_or(-1, |next| next.id as i64),
            producer_epoch: next.map_or(-1, |next| next.epoch as i16),
        }
    }
}
