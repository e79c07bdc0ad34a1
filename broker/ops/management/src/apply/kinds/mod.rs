//! The handler of each kind of resource.

mod access;

use mainstem_declarations::kinds;

use super::handler::Operations;

pub(super) static HANDLERS: &[Operations] = &[
    // Access control.
    Operations::of::<kinds::access::Account>(),
    Operations::of::<kinds::access::Role>(),
    Operations::of::<kinds::access::User>(),
    Operations::of::<kinds::access::Quota>(),
    // JetStream.

    // Queues and topics.
];
