//! Describes an MQTT connection for the connection registry.

use front_common::connection_registry::{ClientProfile, InspectSession, SubscriptionInfo};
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

    fn kick_reason() -> CloseReason {
        CloseReason::code(ReasonCode::ADMINISTRATIVE_ACTION)
    }
}
