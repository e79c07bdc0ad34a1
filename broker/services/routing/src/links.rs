//! Stores QoS 1 and 2 messages from leaf links for MQTT sessions, which deliver such messages only from storage.

use std::sync::{Arc, Weak};

use mainstem_core::{Collector, ImportContext, Run, Source, Tap};

use crate::capture::message_of_entry;
use crate::dispatch::collector;
use crate::outcomes::Waiter;
use crate::pressure::LocalClient;
use crate::{Message, Routes};

pub(crate) struct SessionTap(pub(crate) Weak<Routes>);

impl Tap for SessionTap {
    fn take(&self, source: Source, _: Option<&ImportContext<'_>>, run: &Run<'_>) {
        let Some(routes) = self.0.upgrade() else { return };
        for entry in run.entries {
            let message = message_of_entry(run, entry);
            // Skip a JetStream publish: it reaches the MQTT sessions through the stream that captures it.
            if mainstem_message::is_stored_for_sessions(message.headers)
                && (entry.reply.is_empty() || !routes.is_captured(run.subject))
            {
                let message = Message {
                    at_least_once: true,
                    is_for_sessions_only: true,
                    ..message
                };
                routes.submit(&message, Waiter::None, LocalClient::from_source(source, None));
            }
        }
    }

    fn collector(&self) -> Option<&Arc<dyn Collector>> {
        Some(collector())
    }

    fn is_full(&self) -> bool {
        (self.0.upgrade()).is_some_and(|routes| routes.held.is_active() && routes.is_congested())
    }
}
