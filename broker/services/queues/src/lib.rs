//! Queues built on streams, shared by all frontends that have them. A queue is a work-queue stream with one consumer that all
//! its readers share.
//!
//! Owns queue names, arguments, creation, deletion and consumption, and the permission rules for queues, exchanges and bindings.
//! It must not know any protocol's frames.

mod arguments;
mod cleanup;
mod counts;
mod dead_letters;
mod declarations;
mod delays;
mod delivery;
mod departures;
pub mod inboxes;
mod life;
mod logs;
mod names;
pub mod operations;
mod orders;
mod ownership;
mod pattern;
pub mod permissions;
mod policies;
mod policy;
mod priorities;
mod queues;
mod records;
mod refused;
mod routes;
mod suspension;
mod tickets;
pub mod topics;
mod vhosts;

use async_recursion::async_recursion as boxed;

pub use arguments::{ArgumentError, Arguments, Inequivalent, Value};
pub use cleanup::keeper_subject;
pub use counts::Counts;
pub use delays::delayed;
pub use delivery::{Held, Word};
pub use departures::{Departure, Departures};
pub use inboxes::{Inboxes, MAX_SELECTOR_BYTES, Side, is_inbox, selector_of, urgency};
pub use life::{Life, owner_subject};
pub use logs::{Course, Offset, StreamFilter, is_log};
pub use mainstem_message::{DELAY, OFFSET, priority as priority_of};
pub use names::{
    TOPICS, is_queue, name_of, queue_of, stream_of, subject_of, subject_of_exchange, subject_of_stream,
    topics_of,
};
pub use pattern::Pattern;
pub use policies::{Policy, PolicyError, applied as applied_policy, consumer_timeout};
pub use policy::{life_ns, policy_of};
pub use priorities::{subject_by_priority, urgent_subjects};
pub use queues::{Backend, CONSUMER, QueueError, Queues, Wish};
pub use records::{MAX_SHORT_BLOCK_BYTES, record};
pub use refused::MAX_COPIED_BYTES;
pub use routes::Presence;
pub use tickets::{Outcome, Ticket, tell_workers};
pub use vhosts::{VHOST_STREAM, VhostError};
