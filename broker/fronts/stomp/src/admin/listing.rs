//! Describes STOMP connections and their subscriptions to the administration service.

use std::borrow::Cow;

use front_common::connection_registry::{ClientProfile, InspectSession, SubscriptionInfo};
use front_common::events::reason;
use mainstem_core::Conn;
use mainstem_core::auth::Principal;
use wire_stomp::{AckMode, Version};

use crate::connection::dispatch::Session;
use crate::error::CloseReason;
use crate::session::client::Subscribed::{Dedicated, Live, Queue};

impl InspectSession for Session {
    fn principal(&self) -> Option<&Principal> {
        Some(&self.client.as_ref()?.principal)
    }

    fn profile(&self, _: &Conn) -> ClientProfile<'_> {
        self.client
            .as_ref()
            .map_or_else(ClientProfile::default, |client| ClientProfile {
                software: [
                    "STOMP",
                    match client.version {
                        Version::V1_0 => "1.0",
                        Version::V1_1 => "1.1",
                        Version::V1_2 => "1.2",
                    },
                ],
                subscriptions: client.subscriptions.len(),
                unacknowledged: client
                    .readers
                    .values()
                    .map(|reader| reader.queue_reader.unacked_count())
                    .sum(),
                ..ClientProfile::default()
            })
    }

    fn subscriptions(&self, conn: &Conn) -> impl Iterator<Item = SubscriptionInfo> {
        let all = self.client.iter().flat_map(|client| &client.subscriptions);
        all.filter_map(|(id, subscription)| {
            let (target, is_queue, acknowledges, prefetch) = match subscription {
                Live { ids, takes_acks, .. } => (
                    String::from_utf8_lossy(conn.subscription(ids.first()?)?.filter()).into_owned(),
                    false,
                    *takes_acks,
                    0,
                ),
                Queue(number) | Dedicated(number) => {
                    let reader = self.client.as_ref()?.readers.get(number)?;
                    (
                        reader.queue_reader.declaration().name.to_string(),
                        true,
                        reader.mode() != AckMode::Auto,
                        reader.queue_reader.prefetch(),
                    )
                }
            };
            Some(SubscriptionInfo {
                target,
                is_queue,
                id: id.to_string(),
                acknowledges,
                prefetch,
                ..SubscriptionInfo::default()
            })
        })
    }

    fn event_reason(close: &CloseReason) -> Cow<'_, str> {
        match close {
            CloseReason::Ended(ended) => ended.event_reason().into(),
            CloseReason::Disconnected => reason::CLIENT_CLOSED.into(),
            CloseReason::WriteDeadline => reason::WRITE_DEADLINE.into(),
            _ if *close == <Self as front_queues::Protocol>::shutdown_reason() => reason::SHUTDOWN.into(),
            other => other.description().into(),
        }
    }

    fn kick_reason() -> CloseReason {
        CloseReason::refused("disconnected by an operator")
    }
}
