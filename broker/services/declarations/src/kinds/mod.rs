//! The declaration of each kind of resource.

pub mod access;
pub mod binding;
pub mod bucket;
pub mod consumer;
pub mod exchange;
pub mod group;
pub mod jetstream;
pub mod policy;
pub mod queue;
pub mod schema;
pub mod source;
pub mod stream;
pub mod topic;

use crate::Section;

pub(crate) static SECTIONS: &[Section] = &[
    // Access control.
    Section::of::<access::Account>(),
    Section::of::<access::Role>(),
    Section::of::<access::User>(),
    Section::of::<access::Quota>(),
    // JetStream.
    Section::of::<stream::Stream>(),
    Section::of::<bucket::Bucket>(),
    Section::of::<consumer::Consumer>(),
    // Queues and topics.
    Section::of::<binding::Binding>(),
    Section::of::<exchange::Exchange>(),
    Section::of::<group::Group>(),
    Section::of::<policy::Policy>(),
    Section::of::<queue::Queue>(),
    Section::of::<schema::Schema>(),
    Section::of::<topic::Topic>(),
];
