//! Admin requests for transactions and producers: list, describe, and abort a hanging transaction.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mainstem_streams::command::{Marker, MarkerKind};
use mainstem_streams::machine::WriterInfo;
use wire_kafka::ErrorCode;
use wire_kafka::messages::{
    CommittedPartition, CommittedTopic, DescribeProducersRequest, DescribeProducersResponse,
    DescribeTransactionsRequest, DescribeTransactionsResponse, DescribedProducer, DescribedTransaction,
    ListTransactionsRequest, ListTransactionsResponse, ListedTransaction, OffsetsTopic, ProducersPartition,
    ProducersTopic, TxnMarker, WriteTxnMarkersRequest, WriteTxnMarkersResponse, WrittenMarker,
};

use super::record::{State, Transaction};
use super::requests::writer;
use crate::admin::Operation;
use crate::error::kafka_code;
use crate::records::convert::offset_of;
use crate::scope::Scope;
use crate::topic;

/// Maximum producers per response.
const MAX_PRODUCERS: usize = 10_000;

impl Scope<'_> {
    /// Each node lists only the transactions that it coordinates.
    pub async fn list_transactions(&self, request: ListTransactionsRequest) -> ListTransactionsResponse {
        let now_ms = self.store.now_ms();
        let wanted_states = BTreeSet::from_iter(&request.states);
        let wanted_ids = BTreeSet::from_iter(&request.producer_ids);
        let is_wanted = |transaction: &Transaction| {
            transaction.is_initialized()
                && (request.states.is_empty() || wanted_states.contains(&transaction.state.name()))
                && (request.producer_ids.is_empty() || wanted_ids.contains(&(transaction.producer.id as i64)))
                && (request.longer_than_ms < 0
                    || (transaction.state.is_open()
                        && now_ms - transaction.begun_ms > request.longer_than_ms))
        };
        let table = self.store.transaction_table(self.account()).await;
        let found = table
            .iter()
            .flat_map(|table| table.select(|known| is_wanted(&known.transaction)));
        let found = found.filter(|(id, _)| self.check_transactional_id(id).is_ok());
        let listed = found.map(|(transactional_id, transaction)| ListedTransaction {
            transactional_id,
            producer_id: transaction.producer.id as i64,
            state: transaction.state.name(),
        });
        let states = State::ALL.map(State::name);
        ListTransactionsResponse {
            throttle_ms: 0,
            transactions: listed.collect(),
            error: table
                .err()
                .filter(|error| *error != ErrorCode::NOT_COORDINATOR)
                .unwrap_or_default(),
            unknown_states: request
                .states
                .iter()
                .filter(|state| !states.contains(state))
                .cloned()
                .collect(),
        }
    }

    pub async fn describe_transactions(
        &self,
        request: DescribeTransactionsRequest,
    ) -> DescribeTransactionsResponse {
        let table = self.store.transaction_table(self.account()).await;
        let describe = |transactional_id: String| {
            let allowed = self.check_transactional_id(&transactional_id);
            let found = allowed.and(table.clone()).and_then(|table| {
                let slot = table.slots.lock().get(&transactional_id).cloned();
                let found = slot.map(|slot| Arc::clone(&slot.cached.lock().transaction));
                found
                    .filter(|transaction| transaction.is_initialized())
                    .ok_or(ErrorCode::TRANSACTIONAL_ID_NOT_FOUND)
            });
            match found {
                Ok(transaction) => DescribedTransaction {
                    error: ErrorCode::NONE,
                    transactional_id,
                    state: transaction.state.name(),
                    timeout_ms: transaction.timeout_ms,
                    begun_ms: if transaction.state.is_open() {
                        transaction.begun_ms
                    } else {
                        -1
                    },
                    producer_id: transaction.producer.id as i64,
                    producer_epoch: transaction.producer.epoch as i16,
                    topics: self.partitions_of(&transaction),
                },
                Err(error) => DescribedTransaction {
                    error,
                    transactional_id,
                    ..DescribedTransaction::default()
                },
            }
        };
        DescribeTransactionsResponse {
            throttle_ms: 0,
            transactions: request.transactional_ids.into_iter().map(describe).collect(),
        }
    }

    fn partitions_of(&self, transaction: &Transaction) -> Vec<OffsetsTopic> {
        let mut all = BTreeMap::<String, Vec<i32>>::new();
        let streams = transaction
            .streams
            .iter()
            .filter_map(|id| self.store.streams.by_id(*id));
        for (topic, partition) in streams.filter_map(|stream| topic::partition_of(stream.name())) {
            all.entry(topic).or_default().push(partition);
        }
        all.retain(|name, _| self.topic(name).is_some_and(|topic| self.may_see(&topic)));
        all.into_iter()
            .map(|(name, partitions)| OffsetsTopic { name, partitions })
            .collect()
    }

    pub async fn describe_producers(&self, request: DescribeProducersRequest) -> DescribeProducersResponse {
        let mut topics = Vec::new();
        let mut remaining = MAX_PRODUCERS;
        for OffsetsTopic {
            name,
            partitions: wanted,
        } in request.topics
        {
            let topic = self.topic(&name);
            let mut partitions = Vec::new();
            for partition in wanted {
                tokio::task::coop::consume_budget().await;
                let found = match self.led_partition(topic.as_ref(), partition) {
                    Ok((stream, _)) => self
                        .store
                        .streams
                        .reads()
                        .writers(&stream, 0, remaining)
                        .await
                        .map_err(|error| kafka_code(&error)),
                    Err(error) => Err(error),
                };
                let producers: Vec<_> = found.iter().flatten().map(describe_producer).collect();
                remaining = remaining.saturating_sub(producers.len());
                let error = found.err().unwrap_or_default();
                partitions.push(ProducersPartition {
                    partition,
                    error,
                    error_message: None,
                    producers,
                });
            }
            topics.push(ProducersTopic { name, partitions });
        }
        DescribeProducersResponse {
            throttle_ms: 0,
            topics,
        }
    }

    pub async fn write_markers(&self, request: WriteTxnMarkersRequest) -> WriteTxnMarkersResponse {
        let mut markers = Vec::new();
        for marker in &request.markers {
            let mut topics = Vec::new();
            for topic in &marker.topics {
                let mut partitions = Vec::new();
                for &partition in &topic.partitions {
                    tokio::task::coop::consume_budget().await;
                    let error = self
                        .abort(marker, &topic.name, partition)
                        .await
                        .err()
                        .unwrap_or_default();
                    partitions.push(CommittedPartition { partition, error });
                }
                topics.push(CommittedTopic {
                    name: topic.name.clone(),
                    partitions,
                });
            }
            markers.push(WrittenMarker {
                producer_id: marker.producer_id,
                topics,
            });
        }
        WriteTxnMarkersResponse { markers }
    }

    /// Aborts a transaction on one partition, which requires permission to purge it. Only the coordinator can commit.
    async fn abort(&self, marker: &TxnMarker, topic: &str, partition: i32) -> Result<(), ErrorCode> {
        let streams = &self.store.streams;
        let (stream, _) = self.led_partition(self.topic(topic).as_ref(), partition)?;
        if marker.commits || !self.may_administer(Operation::Purge, stream.name()) {
            return Err(ErrorCode::CLUSTER_AUTHORIZATION_FAILED);
        }
        let writer = writer(marker.producer_id, marker.producer_epoch);
        let known = streams
            .reads()
            .writers(&stream, writer.id, 1)
            .await
            .map_err(|error| kafka_code(&error))?;
        let known = known
            .iter()
            .find(|known| known.writer == writer)
            .ok_or(ErrorCode::INVALID_PRODUCER_EPOCH)?;
        let (number, _) = known.open_transaction.ok_or(ErrorCode::INVALID_TXN_STATE)?;
        let marked = streams.publishing().write_marker(
            stream.id(),
            Marker {
                writer,
                number,
                kind: MarkerKind::Abort,
            },
        );
        marked.await.map_err(|error| kafka_code(&error))
    }
}

fn describe_producer(info: &WriterInfo) -> DescribedProducer {
    DescribedProducer {
        producer_id: info.writer.id as i64,
        producer_epoch: info.writer.epoch.into(),
        last_sequence: info.last_producer_seq.map_or(-1, |number| number as i32),
        last_timestamp_ms: (info.last_active_ns / 1_000_000) as i64,
        coordinator_epoch: 0,
        open_offset: info
            .open_transaction
            .and_then(|(_, seq)| seq)
            .map_or(-1, offset_of),
    }
}
