//! What producers ask of their coordinator.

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
use crate::desk::Desk;
use crate::front::Store;
use crate::groups::{Whom, fail_rest, offsets};
use crate::questions::{self, text};
use crate::topics::Topic;

/// From this version on, EndTxn and TxnOffsetCommit are as KIP-890 has them.
const KIP_890: i16 = 5;

pub(crate) fn writer(id: i64, epoch: i16) -> Writer {
    Writer {
        id: id as u64,
        epoch: epoch as u16,
    }
}

/// Partitions that a transaction is about to write to.
pub(crate) struct Enlistment {
    pub(crate) account: String,
    pub(crate) id: String,
    pub(crate) producer: Writer,
    pub(crate) streams: BTreeSet<StreamId>,
}

impl Enlistment {
    /// Has them added, whichever node coordinates.
    pub(crate) async fn give(&self, store: &Store) -> Result<(), ErrorCode> {
        let Some(Place::There(node)) = store.streams.place(&self.account, offsets::STREAM) else {
            return self.carry_out(store).await;
        };
        let done = match store.streams.ask_front(node, questions::enlistment(self)).await {
            Ok(Some(answer)) => questions::read_outcome(&answer).map_err(|(error, _)| error),
            _ => Err(ErrorCode::NOT_COORDINATOR),
        };
        if done == Err(ErrorCode::NOT_COORDINATOR) {
            store.streams.forget_leader(&self.account, offsets::STREAM, node);
        }
        done
    }

    pub(crate) async fn carry_out(&self, store: &Store) -> Result<(), ErrorCode> {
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

impl Desk<'_> {
    /// Before a version, clients know one code for all epochs that are wrong.
    fn told<T>(&self, done: &Result<T, ErrorCode>, fenced_from: i16) -> ErrorCode {
        match done {
            Ok(_) => ErrorCode::NONE,
            Err(ErrorCode::PRODUCER_FENCED) if self.version < fenced_from => {
                ErrorCode::INVALID_PRODUCER_EPOCH
            }
            Err(error) => *error,
        }
    }

    pub(crate) async fn init_producer(&self, request: InitProducerIdRequest) -> InitProducerIdResponse {
        let producer = match &request.transactional_id {
            None => Ok(new_producer()),
            Some(id) => self.init(id, &request).await,
        };
        InitProducerIdResponse {
            throttle_ms: 0,
            error: self.told(&producer, 4),
            producer_id: producer.map_or(-1, |producer| producer.id as i64),
            producer_epoch: producer.map_or(-1, |producer| producer.epoch as i16),
        }
    }

    async fn init(&self, id: &str, request: &InitProducerIdRequest) -> Result<Writer, ErrorCode> {
        let (timeout_ms, most_ms) = (
            request.transaction_timeout_ms,
            self.client.front.config.load().max_transaction_ms,
        );
        if timeout_ms <= 0 || timeout_ms as u64 > most_ms {
            return Err(ErrorCode::INVALID_TRANSACTION_TIMEOUT);
        }
        let was = (request.producer_id >= 0).then(|| writer(request.producer_id, request.producer_epoch));
        let turn = Turn::take(self.store, self.client.account(), id).await?;
        let known = turn.change(|transaction| transaction.init(was, timeout_ms, self.store.now_ms()));
        Ok(known.await?.producer)
    }

    /// All partitions are added, or none.
    pub(crate) async fn add_partitions(
        &self,
        request: AddPartitionsToTxnRequest,
    ) -> AddPartitionsToTxnResponse {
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
        fail_rest(&mut topics, self.told(&added, 2));
        AddPartitionsToTxnResponse {
            throttle_ms: 0,
            topics,
        }
    }

    pub(crate) fn enlistment(&self, id: String, producer: Writer) -> Enlistment {
        Enlistment {
            account: self.client.account().to_owned(),
            id,
            producer,
            streams: BTreeSet::new(),
        }
    }

    /// Offsets stand with their transaction, so this only begins one.
    pub(crate) async fn add_offsets(&self, request: AddOffsetsToTxnRequest) -> AddOffsetsToTxnResponse {
        let nothing = self.enlistment(
            request.transactional_id,
            writer(request.producer_id, request.producer_epoch),
        );
        AddOffsetsToTxnResponse {
            throttle_ms: 0,
            error: self.told(&nothing.carry_out(self.store).await, 2),
        }
    }

    pub(crate) async fn commit_later(&self, request: TxnOffsetCommitRequest) -> TxnOffsetCommitResponse {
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
        let (mut topics, commits) = self.check_commits(topics.collect());
        let producer = writer(request.producer_id, request.producer_epoch);
        let whom = Whom {
            member: &request.member,
            instance: request.instance.as_deref(),
        };
        let noted = async {
            let turn = Turn::take(self.store, self.client.account(), &request.transactional_id).await?;
            let entry = self.entry(&request.group)?;
            // Who gets these partitions next asks for their offsets before this member is found to have them, or after they are noted.
            let _offsets = entry.offsets.lock().await;
            let noted = turn.change(|transaction| {
                transaction.check(producer)?;
                if self.version < KIP_890 && transaction.state != State::Ongoing {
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
        let error = match self.told(&noted.await, i16::MAX) {
            // Clients do not expect that of who coordinates a group.
            ErrorCode::CONCURRENT_TRANSACTIONS => ErrorCode::COORDINATOR_LOAD_IN_PROGRESS,
            error => error,
        };
        fail_rest(&mut topics, error);
        TxnOffsetCommitResponse {
            throttle_ms: 0,
            topics,
        }
    }

    pub(crate) async fn end_transaction(&self, request: EndTxnRequest) -> EndTxnResponse {
        let producer = writer(request.producer_id, request.producer_epoch);
        let ended = async {
            let turn = Turn::take(self.store, self.client.account(), &request.transactional_id).await?;
            let ended = turn
                .change(|transaction| transaction.end(producer, request.commits, self.version >= KIP_890));
            Ok(ended.await?.producer)
        };
        let next = ended.await;
        EndTxnResponse {
            throttle_ms: 0,
            error: self.told(&next, 2),
            producer_id: next.map_or(-1, |next| next.id as i64),
            producer_epoch: next.map_or(-1, |next| next.epoch as i16),
        }
    }
}
