//! Exposes NATS connections to the administration service.

use std::borrow::Cow;
use std::time::Duration;

use front_common::ConnectionPair;
use front_common::connection_registry::{ClientProfile, InspectSession, SubscriptionInfo};
use mainstem_core::auth::Principal;
use mainstem_core::{Conn, Traffic};

use crate::error::CloseReason;
use crate::session::Session;

impl InspectSession for Session {
    fn principal(&self) -> Option<&Principal> {
        self.identity.as_deref()
    }

    fn profile(&self, conn: &Conn) -> ClientProfile<'_> {
        let options = &self.options;
        ClientProfile {
            name: &options.name,
            software: [&options.lang, &options.version],
            subscriptions: conn.subscription_count(),
            ..ClientProfile::default()
        }
    }

    fn subscriptions(&self, conn: &Conn) -> impl Iterator<Item = SubscriptionInfo> {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        conn.all_subscriptions()
            .into_iter()
            .map(move |subscription| SubscriptionInfo {
                // Hide inbox names, because only their secrecy keeps other users from reading the responses.
                target: text(if subscription.filter().starts_with(b"_INBOX.") {
                    b"_INBOX.>"
                } else {
                    subscription.filter()
                }),
                id: text(subscription.id()),
                group: subscription.queue().map(text),
                ..SubscriptionInfo::default()
            })
    }

    fn event_reason(close: &CloseReason) -> Cow<'_, str> {
        close.name().into()
    }

    fn rtt(&self) -> Option<Duration> {
        self.rtt
    }

    fn kick_reason() -> CloseReason {
        CloseReason::Kicked
    }

    /// Returns the connection's traffic counters, as `/connz` reports them.
    fn traffic(pair: &ConnectionPair<Self>) -> Traffic {
        pair.conn.traffic()
    }
}
