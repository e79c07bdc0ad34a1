//! Describes STOMP connections and their subscriptions to the administration service.

use front_common::census::{Listed, Profile, Subscribed};
use mainstem_core::Conn;
use mainstem_core::auth::Principal;
use wire_stomp::{AckMode, Version};

use crate::connection::dispatch::Session;
use crate::error::CloseReason;
use crate::session::client::Subscribed::{Live, Own, Queue};

impl Listed for Session {
    fn principal(&self) -> Option<&Principal> {
        Some(&self.client.as_ref()?.principal)
    }

    fn profile(&self, _: &Conn) -> Profile<'_> {
        self.client
            .as_ref()
            .map_or_else(Profile::default, |client| Profile {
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
                    .map(|reader| reader.of_queue.open_count())
                    .sum(),
                ..Profile::default()
            })
    }

    fn subscriptions(&self, conn: &Conn) -> impl Iterator<Item = Subscribed> {
        let all = self.client.iter().flat_map(|client| &client.subscriptions);
        all.filter_map(|(id, subscription)| {
            let (target, is_queue, acknowledges, prefetch) = match subscription {
                Live { ids, takes_acks, .. } => (
                    String::from_utf8_lossy(conn.subscription(ids.first()?)?.filter()).into_owned(),
                    false,
                    *takes_acks,
                    0,
                ),
                Queue(number) | Own(number) => {
                    let reader = self.client.as_ref()?.readers.get(number)?;
                    (
                        reader.of_queue.wish().name.to_string(),
                        true,
                        reader.mode() != AckMode::Auto,
                        reader.of_queue.prefetch(),
                    )
                }
            };
            Some(Subscribed {
                target,
                is_queue,
                id: id.to_string(),
                acknowledges,
                prefetch,
                ..Subscribed::default()
            })
        })
    }

    fn kicked() -> CloseReason {
        CloseReason::refused("disconnected by an operator")
    }
}
