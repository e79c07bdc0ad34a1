//! Queues built on streams, shared by all frontends that have them. A queue is a work-queue stream with one consumer that all
//! its readers share.
//!
//! Owns queue names, arguments, creation, deletion and consumption, and the permission rules for queues, exchanges and
//! bindings. It must not know any protocol's frames.

mod arguments;
mod cleanup;
mod commands;
mod counts;
mod dead_letters;
mod declarations;
mod default_type;
mod delayed_retry;
mod delays;
mod delivery;
mod ignored_arguments;
pub mod inboxes;
mod lifetime;
mod limits;
mod names;
pub mod operations;
mod overflow;
mod owned_routes;
mod ownership;
mod pattern;
mod pending_deletions;
pub mod permissions;
mod policies;
mod policy_preview;
mod priorities;
mod queues;
mod records;
mod routes;
mod spans;
mod stream_queues;
mod subscription_memory;
mod suspension;
mod sweep;
mod tickets;
pub mod topics;
mod vhosts;

use async_recursion::async_recursion as boxed;

pub use arguments::{ArgumentError, Arguments, Inequivalent, Value};
pub use cleanup::keepalive_subject;
pub use counts::Counts;
pub use default_type::parse_queue_type;
pub use delays::Delay;
pub use delivery::{DeliveryId, InboxNotice};
pub use ignored_arguments::{UnknownArguments, ignored_arguments, unknown_arguments};
pub use inboxes::{Inboxes, MAX_SELECTOR_BYTES, ReaderKind, is_inbox, reader_priority, selector_of};
pub use lifetime::{Lifetime, owner_subject};
pub use limits::{message_ttl_ns, policy_of};
pub use mainstem_message::{DELAY, OFFSET, priority as priority_of};
pub use names::{
    DURABLE_SUBSCRIPTION_PREFIX, SHARED_SUBSCRIPTION_PREFIX, TOPIC_INFIX, collected_topics, is_queue,
    name_of, queue_of, stream_name_of, subject_of, subject_of_exchange, subject_of_stream, topic_prefix_of,
};
pub use overflow::MAX_COPIED_BYTES;
pub use owned_routes::queue_routes;
pub use pattern::Pattern;
pub use pending_deletions::{PendingDeletion, PendingDeletions};
pub use policies::{Policy, PolicyError, applied_policy_name as applied_policy};
pub use policy_preview::{PolicyEffect, preview_policies};
pub use priorities::{priority_subjects, subject_by_priority};
pub use queues::{Backend, CONSUMER, QueueDeclaration, QueueError, Queues};
pub use records::build_publish;
pub use routes::Presence;
pub use stream_queues::{Offset, StreamCursor, StreamFilter, is_stream_queue};
pub use tickets::{Outcome, Ticket, notify_workers};
pub use vhosts::{VHOST_STREAM, VhostError};
