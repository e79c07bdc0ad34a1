//! The declaration of each kind of resource.

pub mod policy;

use crate::Section;

pub(crate) static SECTIONS: &[Section] = &[
    // Access control.

    // JetStream.

    // Queues and topics.
    Section::of::<policy::Policy>(),
];
