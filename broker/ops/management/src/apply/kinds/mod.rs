//! The handler of each kind of resource.

mod access;
mod bucket;
mod consumer;
mod stream;

use mainstem_declarations::kinds;

use super::handler::Operations;

pub(super) static HANDLERS: &[Operations] = &[
    // Access control.
    Operations::of::<kinds::access::Account>(),
    Operations::of::<kinds::access::Role>(),
    Operations::of::<kinds::access::User>(),
    Operations::of::<kinds::access::Quota>(),
    // JetStream.
    Operations::of::<kinds::stream::Stream>(),
    Operations::of::<kinds::bucket::Bucket>(),
    Operations::of::<kinds::consumer::Consumer>(),
    // Queues and topics.
];
