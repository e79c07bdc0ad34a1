//! The declaration of each kind of resource.

pub mod access;

pub mod policy;

use crate::Section;

pub(crate) static SECTIONS: &[Section] = &[
    // Access control.
    Section::of::<access::Account>(),
    Section::of::<access::Role>(),
    Section::of::<access::User>(),
    Section::of::<access::Quota>(),
    // JetStream.

    // Queues and topics.
    Section::of::<policy::Policy>(),
];
