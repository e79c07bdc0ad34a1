//! Describes an AMQP 1.0 connection for the connection registry. Its sessions are listed as channels.

use std::borrow::Cow;

use front_common::connection_registry::{
    AMQP10_SOFTWARE, ClientProfile, InspectSession, OpenChannel, SubscriptionInfo,
};
use front_common::events::reason;
use front_queues::Protocol;
use mainstem_core::Conn;
use mainstem_core::auth::Principal;
use wire_amqp10::condition;

use crate::connection::ConnectionState;
use crate::error::CloseReason;
use crate::session::Link;

/// Monitoring information about a link that consumes from a queue.
pub struct ConsumerInfo {
    pub info: SubscriptionInfo,
    pub unsettled: usize,
}

impl ConnectionState {
    pub fn consumers(&self) -> impl Iterator<Item = ConsumerInfo> {
        self.client.iter().flat_map(|client| {
            client.readers.values().filter_map(|reader| {
                let link = client
                    .sessions
                    .get(&reader.link.channel)?
                    .links
                    .get(&reader.link.handle)?;
                let Link::Outgoing(link) = link else { return None };
                let info = SubscriptionInfo {
                    target: reader.queue.declaration().name.to_string(),
                    is_queue: true,
                    id: link.name.to_string(),
                    channel: reader.link.channel,
                    acknowledges: !link.is_presettled,
                    prefetch: link.credit,
                    ..SubscriptionInfo::default()
                };
                let unsettled = reader.queue.unacked_count();
                Some(ConsumerInfo { info, unsettled })
            })
        })
    }
}

impl InspectSession for ConnectionState {
    fn principal(&self) -> Option<&Principal> {
        Some(&self.client.as_ref()?.principal)
    }

    fn profile(&self, _: &Conn) -> ClientProfile<'_> {
        let Some(client) = &self.client else {
            return ClientProfile::default();
        };
        ClientProfile {
            name: &self.name,
            software: [&self.software, AMQP10_SOFTWARE],
            subscriptions: client.readers.len(),
            channels: client.sessions.len(),
            unacknowledged: client
                .readers
                .values()
                .map(|reader| reader.queue.unacked_count())
                .sum(),
        }
    }

    fn subscriptions(&self, _: &Conn) -> impl Iterator<Item = SubscriptionInfo> {
        self.consumers().map(|consumer| consumer.info)
    }

    fn channels(&self) -> Vec<OpenChannel> {
        let sessions = self.client.iter().flat_map(|client| &client.sessions);
        let channels = sessions.map(|(&number, session)| {
            let unconfirmed = session.links.values().map(|link| match link {
                Link::Incoming(link) => link.in_progress as usize,
                _ => 0,
            });
            OpenChannel {
                number,
                confirms: true,
                is_transactional: session
                    .links
                    .values()
                    .any(|link| matches!(link, Link::Incoming(link) if link.is_coordinator())),
                prefetch: 0,
                unacknowledged: session.outbound.unsettled.len(),
                unconfirmed: unconfirmed.sum(),
            }
        });
        channels.collect()
    }

    fn event_reason(close: &CloseReason) -> Cow<'_, str> {
        match close {
            CloseReason::Ended(ended) => ended.event_reason().into(),
            CloseReason::Closed => reason::CLIENT_CLOSED.into(),
            CloseReason::WriteDeadline => reason::WRITE_DEADLINE.into(),
            _ if *close == Self::shutdown_reason() => reason::SHUTDOWN.into(),
            other => other.name().into(),
        }
    }

    fn kick_reason() -> CloseReason {
        CloseReason::error(condition::CONNECTION_FORCED, "disconnected by an operator")
    }
}
