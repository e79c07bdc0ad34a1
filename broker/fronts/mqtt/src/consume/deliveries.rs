//! Forwards the deliveries of shared subscriptions' consumers to the members' inboxes.

use std::sync::Arc;

use mainstem_core::{Injection, Node};
use mainstem_streams::{Delivery, DeliveryCapacity, Status, Target};

use crate::consume::pulls::request_id;
use crate::consume::shared;

pub struct SharedDeliveries {
    node: Arc<Node>,
}

impl SharedDeliveries {
    pub fn new(node: &Arc<Node>) -> Self {
        Self {
            node: Arc::clone(node),
        }
    }

    /// Whether the subject is the inbox of a shared subscription's member.
    pub fn is_member_inbox(subject: &[u8]) -> bool {
        subject.starts_with(shared::INBOX_PREFIX.as_bytes())
    }

    /// Implements [`StreamEvents::deliver`](mainstem_streams::StreamEvents::deliver) for members of shared subscriptions.
    pub fn deliver(&self, to: &Target, deliveries: &[Delivery<'_>]) -> DeliveryCapacity {
        let account = self.node.accounts.get_or_create(&to.account);
        let mut injection = Injection::new(&account);
        for delivery in deliveries {
            let numbers = [
                delivery.stream_seq,
                delivery.timestamp_ns,
                delivery.consumer_seq,
                delivery.delivered,
                request_id(&to.subject),
            ];
            let subject = delivery.subject;
            let reply = shared::encode_reply(numbers);
            injection.push(
                &to.subject,
                subject,
                reply.as_bytes(),
                delivery.headers,
                delivery.payload,
            );
        }
        if self.node.inject(injection).is_queue_full {
            DeliveryCapacity::Full
        } else {
            DeliveryCapacity::Available
        }
    }

    /// Implements [`StreamEvents::status`](mainstem_streams::StreamEvents::status) for members of shared subscriptions. All but
    /// heartbeats and flow control end the pull request.
    pub fn status(&self, to: &Target, status: &Status) {
        let reply = match status {
            Status::Heartbeat { .. } | Status::FlowControl { .. } => return,
            Status::NoConsumer { .. } | Status::ConsumerDeleted => shared::CONSUMER_MISSING,
            _ => shared::REQUEST_ENDED,
        };
        let account = self.node.accounts.get_or_create(&to.account);
        let mut injection = Injection::new(&account);
        injection.push(&to.subject, &to.subject, reply, b"", b"");
        self.node.inject(injection);
    }
}
