//! Describes an AMQP connection for the connection registry.

use std::borrow::Cow;

use front_common::connection_registry::{ClientProfile, InspectSession, OpenChannel, SubscriptionInfo};
use front_common::events::reason;
use front_queues::amqp::presence::has_exclusive_consumer;
use mainstem_core::Conn;
use mainstem_core::auth::Principal;
use wire_amqp::ReplyCode;

use crate::connection::dispatch::Session;
use crate::consume::deliver::DeliveryKind;
use crate::error::CloseReason;
use crate::session::channel::Mode;

impl InspectSession for Session {
    fn principal(&self) -> Option<&Principal> {
        Some(&self.client.as_ref()?.principal)
    }

    fn profile(&self, _: &Conn) -> ClientProfile<'_> {
        self.client
            .as_ref()
            .map_or_else(ClientProfile::default, |client| ClientProfile {
                name: &self.name,
                software: [&self.software[0], &self.software[1]],
                subscriptions: client
                    .channels
                    .values()
                    .map(|channel| channel.consumers.len())
                    .sum(),
                channels: client.channels.len(),
                unacknowledged: client
                    .readers
                    .values()
                    .map(|reader| reader.queue_reader.unacked_count())
                    .sum(),
            })
    }

    fn subscriptions(&self, _: &Conn) -> impl Iterator<Item = SubscriptionInfo> {
        let readers = self.client.iter().flat_map(|client| client.readers.values());
        readers.filter_map(|reader| match &reader.kind {
            DeliveryKind::Consumer(tag) => Some(SubscriptionInfo {
                target: reader.queue.to_string(),
                is_queue: true,
                id: tag.to_string(),
                group: None,
                partitions: Vec::new(),
                channel: reader.channel,
                acknowledges: !reader.no_ack,
                prefetch: reader.queue_reader.prefetch(),
                is_exclusive: self
                    .principal()
                    .is_some_and(|principal| has_exclusive_consumer(principal.account(), &reader.queue)),
            }),
            DeliveryKind::Cancelled | DeliveryKind::Getter => None,
        })
    }

    fn channels(&self) -> Vec<OpenChannel> {
        let channels = self.client.iter().flat_map(|client| &client.channels);
        channels
            .map(|(&number, channel)| OpenChannel {
                number,
                confirms: matches!(channel.mode, Mode::Confirm(_)),
                is_transactional: matches!(channel.mode, Mode::Transaction(_)),
                prefetch: channel.prefetch,
                unacknowledged: channel.unacked.len(),
                unconfirmed: match &channel.mode {
                    Mode::Confirm(confirms) => confirms.pending_count(),
                    _ => 0,
                },
            })
            .collect()
    }

    fn event_reason(close: &CloseReason) -> Cow<'_, str> {
        match close {
            CloseReason::Ended(ended) => ended.event_reason().into(),
            CloseReason::Closed => reason::CLIENT_CLOSED.into(),
            CloseReason::WriteDeadline => reason::WRITE_DEADLINE.into(),
            _ if *close == <Self as front_queues::Protocol>::shutdown_reason() => reason::SHUTDOWN.into(),
            other => other.name().into(),
        }
    }

    fn kick_reason() -> CloseReason {
        CloseReason::exception(ReplyCode::CONNECTION_FORCED, "disconnected by an operator")
    }
}
