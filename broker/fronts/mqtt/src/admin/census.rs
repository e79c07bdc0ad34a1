//! Describes an MQTT connection for the connection registry.

use front_common::census::{Listed, Profile, Subscribed};
use mainstem_core::Conn;
use mainstem_core::auth::Principal;
use wire_mqtt::{QoS, ReasonCode};

use super::trace::version_name;
use crate::connection::dispatch::Session;
use crate::error::CloseReason;

impl Listed for Session {
    fn principal(&self) -> Option<&Principal> {
        Some(&self.client.as_ref()?.principal)
    }

    fn profile(&self, _: &Conn) -> Profile<'_> {
        self.client
            .as_ref()
            .map_or_else(Profile::default, |client| Profile {
                name: &client.id,
                software: ["MQTT", version_name(client.version)],
                subscriptions: client.subscriptions.len(),
                channels: 0,
                unacknowledged: client.outbox.open.len(),
            })
    }

    fn subscriptions(&self, _: &Conn) -> impl Iterator<Item = Subscribed> {
        let all = self.client.iter().flat_map(|client| client.subscriptions.iter());
        all.map(|(filter, options)| Subscribed {
            target: filter.to_string(),
            acknowledges: options.qos != QoS::AtMostOnce,
            ..Subscribed::default()
        })
    }

    fn kicked() -> CloseReason {
        CloseReason::code(ReasonCode::ADMINISTRATIVE_ACTION)
    }
}
