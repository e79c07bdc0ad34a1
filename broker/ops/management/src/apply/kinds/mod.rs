//! The handler of each kind of resource.

use mainstem_declarations::kinds;

use super::handler::Operations;

pub(super) static HANDLERS: &[Operations] = &[
    // Access control.

    // JetStream.

    // Queues and topics.
];
