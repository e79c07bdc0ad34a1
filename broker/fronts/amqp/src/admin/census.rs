//! Describes an AMQP connection for the connection registry.

use front_common::census::{Listed, OpenChannel, Profile, Subscribed};
use mainstem_core::Conn;
use mainstem_core::auth::Principal;
use wire_amqp::ReplyCode;

use crate::connection::dispatch::Session;
use crate::consume::deliver::Kind;
use crate::error::CloseReason;
use crate::session::channel::Mode;
use crate::session::presence::has_sole_reader;

impl Listed for Session {
    fn principal(&self) -> Option<&Principal> {
        Some(&self.client.as_ref()?.principal)
    }

    fn profile(&self, _: &Conn) -> Profile<'_> {
        self.client
            .as_ref()
            .map_or_else(Profile::default, |client| Profile {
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
                    .map(|reader| reader.of_queue.open_count())
                    .sum(),
            })
    }

    fn subscriptions(&self, _: &Conn) -> impl Iterator<Item = Subscribed> {
        let readers = self.client.iter().flat_map(|client| client.readers.values());
        readers.filter_map(|reader| match &reader.kind {
            Kind::Consumer(tag) => Some(Subscribed {
                target: reader.queue.to_string(),
                is_queue: true,
                id: tag.to_string(),
                group: None,
                channel: reader.channel,
                acknowledges: !reader.no_ack,
                prefetch: reader.of_queue.prefetch(),
                is_exclusive: self
                    .principal()
                    .is_some_and(|principal| has_sole_reader(principal.account(), &reader.queue)),
            }),
            Kind::Cancelled | Kind::Getter => None,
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
                    Mode::Confirm(confirms) => confirms.open_count(),
                    _ => 0,
                },
            })
            .collect()
    }

    fn kicked() -> CloseReason {
        CloseReason::told(ReplyCode::CONNECTION_FORCED, "disconnected by an operator")
    }
}
