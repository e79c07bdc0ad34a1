//! Producers' requests to the transaction coordinator.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Instant;

use mainstem_core::limits::Limit;
use mainstem_record::{Reader, Truncated, Writer as _};
use mainstem_streams::LeaderLocation;
use mainstem_streams::command::{StreamId, Writer};
use wire_kafka::ErrorCode;
use wire_kafka::messages::{
    AddOffsetsToTxnRequest, AddOffsetsToTxnResponse, AddPartitionsToTxnRequest, AddPartitionsToTxnResponse,
    CommitPartition, CommitTopic, CommittedPartition, CommittedTopic, EndTxnRequest, EndTxnResponse,
    InitProducerIdRequest, InitProducerIdResponse, TxnCommitPartition, TxnOffsetCommitRequest,
    TxnOffsetCommitResponse,
};

use super::guard::TransactionGuard;
use super::record::{State, get_streams, get_writer, new_producer, put_streams, put_writer};
use crate::calls::{self, read_text};
use crate::groups::{MemberRef, fail_remaining, offsets};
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
    pub(crate) async fn send(&self, store: &Topics) -> Result<(), ErrorCode> {
        let Some(LeaderLocation::Remote(node)) = store
            .streams
            .cluster()
            .leader_location_by_name(&self.account, offsets::STREAM)
        else {
            return self.execute(store).await;
        };
        let result = match store
            .streams
            .cluster()
            .call_frontend(node, calls::enlistment_request(self))
            .await
        {
            Ok(Some(response)) => calls::decode_outcome(&response).map_err(|(error, _)| error),
            _ => Err(ErrorCode::NOT_COORDINATOR),
        };
        if result == Err(ErrorCode::NOT_COORDINATOR) {
            store
                .streams
                .cluster()
                .forget_leader(&self.account, offsets::STREAM, node);
        }
        result
    }

    pub(crate) async fn execute(&self, store: &Topics) -> Result<(), ErrorCode> {
        let guard = TransactionGuard::acquire(store, &self.account, &self.id).await?;
        let added = guard.change(|transaction| {
            transaction.streams.extend(&self.streams);
            transaction.open(self.producer, store.now_ms())
        });
        added.await?;
        guard.write_markers(&self.streams).await
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.put_bytes(self.account.as_bytes());
        out.put_bytes(self.id.as_bytes());
        put_writer(out, self.producer);
        put_streams(out, &self.streams);
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self, Truncated> {
        Ok(Self {
            account: read_text(reader)?,
            id: read_text(reader)?,
            producer: get_writer(reader)?,
            streams: get_streams(reader)?,
        })
    }
}

impl Scope<'_> {
    async fn acquire_transaction<'a>(&'a self, id: &'a str) -> Result<TransactionGuard<'a>, ErrorCode> {
        self.check_transactional_id(id)?;
        TransactionGuard::acquire(self.store, self.account(), id).await
    }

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
        let timeout_ms = request.transaction_timeout_ms;
        let max_ms = self.store.options.load().max_transaction_ms;
        if timeout_ms <= 0 || timeout_ms as u64 > max_ms {
            if timeout_ms > 0 {
                Limit::KafkaTransactionTimeout.report(format_args!("refused a timeout of {timeout_ms} ms"));
            }
            return Err(ErrorCode::INVALID_TRANSACTION_TIMEOUT);
        }
        let current = (request.producer_id >= 0).then(|| writer(request.producer_id, request.producer_epoch));
        self.check_transactional_id(id)?;
        let guard = TransactionGuard::acquire_or_create(self.store, self.account(), id).await?;
        let initialized =
            guard.change(|transaction| transaction.init(current, timeout_ms, self.store.now_ms()));
        Ok(initialized.await?.producer)
    }

    /// Adds either all of the partitions or none.
    pub async fn add_partitions(&self, request: AddPartitionsToTxnRequest) -> AddPartitionsToTxnResponse {
        let mut enlistment = self.enlistment(
            request.transactional_id,
            writer(request.producer_id, request.producer_epoch),
        );
        let mut topics = Vec::new();
        let mut is_refused = false;
        for requested in request.topics {
            let topic = self.topic(&requested.name);
            let partitions = requested.partitions.iter().map(|&partition| {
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
                name: requested.name,
            });
        }
        let added = if let Err(error) = self.check_transactional_id(&enlistment.id) {
            Err(error)
        } else if is_refused {
            Err(ErrorCode::OPERATION_NOT_ATTEMPTED)
        } else {
            enlistment.execute(self.store).await
        };
        fail_remaining(&mut topics, added.err().unwrap_or_default());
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

    /// Handles `AddOffsetsToTxn`. Offsets are stored in the transaction's own row, so this only has to begin the transaction.
    pub async fn add_offsets(&self, request: AddOffsetsToTxnRequest) -> AddOffsetsToTxnResponse {
        let no_partitions = self.enlistment(
            request.transactional_id,
            writer(request.producer_id, request.producer_epoch),
        );
        let added = async {
            self.check_transactional_id(&no_partitions.id)?;
            self.check_group(&request.group)?;
            no_partitions.execute(self.store).await?;
            self.set_awaits_offsets(&no_partitions.id, true);
            Ok(())
        };
        AddOffsetsToTxnResponse {
            throttle_ms: 0,
            error: added.await.err().unwrap_or_default(),
        }
    }

    fn set_awaits_offsets(&self, id: &str, awaits: bool) {
        if let Some(slot) = self.store.transactions.loaded_slot(self.account(), id) {
            slot.awaits_offsets.store(awaits, Ordering::Relaxed);
        }
    }

    /// Whether this node knows that a `TxnOffsetCommit` has followed the ID's last `AddOffsetsToTxn`.
    pub fn has_received_offsets(&self, id: &str) -> bool {
        let slot = self.store.transactions.loaded_slot(self.account(), id);
        slot.is_some_and(|slot| !slot.awaits_offsets.load(Ordering::Relaxed))
    }

    /// Commits offsets with a transaction. With `may_begin`, it need not be open yet (KIP-890).
    pub async fn commit_in_transaction(
        &self,
        request: TxnOffsetCommitRequest,
        may_begin: bool,
    ) -> TxnOffsetCommitResponse {
        let plain = |requested: TxnCommitPartition| CommitPartition {
            partition: requested.partition,
            offset: requested.offset,
            leader_epoch: requested.leader_epoch,
            metadata: requested.metadata,
        };
        let topics = request.topics.into_iter().map(|topic| CommitTopic {
            name: topic.name,
            partitions: topic.partitions.into_iter().map(plain).collect(),
        });
        let (mut topics, mut commits) = self.check_commits(&request.group, topics.collect());
        let producer = writer(request.producer_id, request.producer_epoch);
        let member_ref = MemberRef {
            member: &request.member,
            instance: request.instance.as_deref(),
        };
        let recorded = async {
            // A missing permission is reported before an unknown ID.
            self.check_transactional_id(&request.transactional_id)?;
            self.check_group(&request.group)?;
            let guard = self.acquire_transaction(&request.transactional_id).await?;
            self.set_awaits_offsets(&request.transactional_id, false);
            let entry = self.group_entry(&request.group).await?;
            // Hold the offsets lock, so that the partitions' next owner fetches its offsets either before this member is
            // validated or after they are recorded as pending.
            let _offsets = entry.offsets.lock().await;
            let sent_seq = entry.next_sent_seq(&self.store.streams)?;
            for commit in commits.values_mut() {
                commit.sent_seq = Some(sent_seq);
            }
            let recorded = guard.change(|transaction| {
                transaction.check_producer(producer)?;
                if !may_begin && transaction.state != State::Ongoing {
                    return Err(ErrorCode::INVALID_TXN_STATE);
                }
                entry
                    .members()
                    .may_commit_in_transaction(member_ref, request.generation, Instant::now())?;
                transaction
                    .offsets
                    .entry(request.group.clone())
                    .or_default()
                    .extend(commits);
                transaction.open(producer, self.store.now_ms())
            });
            recorded.await
        };
        let error = match recorded.await.err().unwrap_or_default() {
            ErrorCode::PRODUCER_FENCED => ErrorCode::INVALID_PRODUCER_EPOCH,
            // Clients do not expect `CONCURRENT_TRANSACTIONS` from a group coordinator.
            ErrorCode::CONCURRENT_TRANSACTIONS => ErrorCode::COORDINATOR_LOAD_IN_PROGRESS,
            error => error,
        };
        fail_remaining(&mut topics, error);
        TxnOffsetCommitResponse {
            throttle_ms: 0,
            topics,
        }
    }

    /// Handles `EndTxn`. With `bumps_epoch`, each transaction has its own producer epoch (KIP-890).
    pub async fn end_transaction(&self, request: EndTxnRequest, bumps_epoch: bool) -> EndTxnResponse {
        let producer = writer(request.producer_id, request.producer_epoch);
        let ended = async {
            let guard = self.acquire_transaction(&request.transactional_id).await?;
            let ended = guard.change(|transaction| transaction.end(producer, request.commits, bumps_epoch));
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
