//! Workarounds for three ways in which librdkafka hangs after a coordinator failover. They would delay the failover of other
//! clients, so they apply only to connections that name librdkafka in ApiVersions.
//!
//! A consumer does not repeat an OffsetFetch that gets `NOT_COORDINATOR`, and then never reads
//! (confluentinc/librdkafka#5586). It gets an error that it retries instead.
//!
//! A producer caches the group coordinator for TxnOffsetCommit. If that broker is down, the producer looks for another only
//! when one of its connections opens or closes (confluentinc/librdkafka#5511). Metadata keeps listing the broker, so that the
//! producer reconnects to it after a restart. For a broker that stays down, the new coordinator closes the producer's connection.
//!
//! A producer or admin client that fails to find the group coordinator in three attempts also waits for a connection to open or
//! close. The broker closes the connection after the third.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};
use wire_kafka::messages::ApiVersionsRequest;
use wire_kafka::{ErrorCode, Request, Value as _};

use super::{Client, Connection, Context};
use crate::error::CloseReason;

/// How long TxnOffsetCommit may take to follow AddOffsetsToTxn. librdkafka keeps its cached coordinator for the first second.
const OFFSETS_TIMEOUT: Duration = Duration::from_secs(2);
/// How often librdkafka sends one FindCoordinator request, always on the same connection.
const LOOKUP_ATTEMPTS: u32 = 3;

/// A transaction whose producer has announced offsets with AddOffsetsToTxn.
pub(super) struct ExpectedOffsets {
    transactional_id: String,
    deadline: Instant,
}

/// Whether an ApiVersions request names librdkafka or one of its bindings.
pub(super) fn is_sender_of(request: &Request<'_>) -> bool {
    let Some((_, mut body)) = request.body else {
        return false;
    };
    ApiVersionsRequest::read(&mut body).is_ok_and(|client| {
        client.software_name.starts_with("confluent-kafka")
            || client.software_name.contains("rdkafka")
            || client.software_version.contains("rdkafka")
    })
}

impl Context<'_> {
    /// Replaces the error of an OffsetFetch that found no coordinator with one that the client retries.
    pub(crate) fn retriable_offset_fetch_error(&self, error: ErrorCode) -> ErrorCode {
        match error {
            ErrorCode::NOT_COORDINATOR
            | ErrorCode::COORDINATOR_NOT_AVAILABLE
            | ErrorCode::NOT_LEADER_OR_FOLLOWER
                if self.client.is_librdkafka =>
            {
                ErrorCode::COORDINATOR_LOAD_IN_PROGRESS
            }
            error => error,
        }
    }

    /// Counts the consecutive FindCoordinator requests for a group that have found no coordinator.
    pub(crate) fn count_group_lookup(&self, is_unavailable: bool) {
        if is_unavailable && self.client.is_librdkafka {
            self.client.failed_lookups.fetch_add(1, Ordering::Relaxed);
        } else {
            self.client.failed_lookups.store(0, Ordering::Relaxed);
        }
    }

    /// Starts the timeout for the TxnOffsetCommit that follows a successful AddOffsetsToTxn.
    pub(crate) fn expect_offsets(&self, transactional_id: String) {
        if self.client.is_librdkafka && self.streams.is_clustered() {
            *self.client.expected_offsets.lock() = Some(ExpectedOffsets {
                transactional_id,
                deadline: Instant::now() + OFFSETS_TIMEOUT,
            });
        }
    }
}

impl Client {
    /// Completes when the expected offsets are due. Never completes if none are expected.
    pub(super) async fn offsets_due(&self) {
        let deadline = self
            .expected_offsets
            .lock()
            .as_ref()
            .map(|expected| expected.deadline);
        match deadline {
            // Boxed, so that other connections hold no space for the timer.
            Some(deadline) => Box::pin(sleep_until(deadline)).await,
            None => std::future::pending().await,
        }
    }
}

impl Connection {
    /// Closes the connection if its client has given up looking for the group coordinator. A consumer never does.
    pub(super) fn check_failed_lookups(&mut self) -> Result<(), CloseReason> {
        if *self.client.failed_lookups.get_mut() >= LOOKUP_ATTEMPTS && !self.has_fetched {
            return Err(CloseReason::NoCoordinator);
        }
        Ok(())
    }

    /// Closes the connection unless the expected offsets have arrived, which they do on another connection.
    pub(super) fn check_expected_offsets(&mut self) -> Result<(), CloseReason> {
        if let Some(expected) = self.client.expected_offsets.get_mut().take()
            && let Some(topics) = self.client.front.topics()
            && let Some(principal) = self.login.principal()
            && !topics
                .scope(principal)
                .has_received_offsets(&expected.transactional_id)
        {
            return Err(CloseReason::OffsetsOverdue);
        }
        Ok(())
    }
}
