//! Describes an MQTT connection for the connection registry.

use std::borrow::Cow;

use front_common::connection_registry::{ClientProfile, InspectSession, SubscriptionInfo};
use front_common::events::reason;
use mainstem_core::Conn;
use mainstem_core::auth::Principal;
use wire_mqtt::{QoS, ReasonCode};

use super::trace::version_name;
use crate::connection::dispatch::Session;
use crate::error::CloseReason;

impl InspectSession for Session {
    fn principal(&self) -> Option<&Principal> {
        Some(&self.client.as_ref()?.principal)
    }

    fn profile(&self, _: &Conn) -> ClientProfile<'_> {
        self.client
            .as_ref()
            .map_or_else(ClientProfile::default, |client| ClientProfile {
                name: &client.id,
                software: ["MQTT", version_name(client.version)],
                subscriptions: client.subscriptions.len(),
                channels: 0,
                unacknowledged: client.outbox.in_flight.len(),
            })
    }

    fn subscriptions(&self, _: &Conn) -> impl Iterator<Item = SubscriptionInfo> {
        let all = self.client.iter().flat_map(|client| client.subscriptions.iter());
        all.map(|(filter, options)| SubscriptionInfo {
            target: filter.to_string(),
            acknowledges: options.qos != QoS::AtMostOnce,
            ..SubscriptionInfo::default()
        })
    }

    fn event_reason(close: &CloseReason) -> Cow<'_, str> {
        match close {
            CloseReason::Ended(ended) => ended.event_reason().into(),
            CloseReason::Disconnected { .. } => reason::CLIENT_CLOSED.into(),
            CloseReason::WriteDeadline => reason::WRITE_DEADLINE.into(),
            CloseReason::WithCode { code, .. } if *code == ReasonCode::SERVER_SHUTTING_DOWN => {
                reason::SHUTDOWN.into()
            }
            other => other.name().into(),
        }
    }

    fn kick_reason() -> CloseReason {
        CloseReason::code(ReasonCode::ADMINISTRATIVE_ACTION)
    }
}
