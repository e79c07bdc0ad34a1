//! The declaration of each kind of resource.

pub mod access;

pub mod bucket;
pub mod consumer;
pub mod jetstream;
pub mod policy;
pub mod source;
pub mod stream;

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
    Section::of::<policy::Policy>(),
];
