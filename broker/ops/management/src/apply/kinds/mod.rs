//! The handler of each kind of resource.

mod access;
mod binding;
mod bucket;
mod consumer;
mod exchange;
mod group;
mod policy;
mod queue;
mod schema;
mod stream;
mod topic;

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
    Operations::of::<kinds::binding::Binding>(),
    Operations::of::<kinds::exchange::Exchange>(),
    Operations::of::<kinds::group::Group>(),
    Operations::of::<kinds::policy::Policy>(),
    Operations::of::<kinds::queue::Queue>(),
    Operations::of::<kinds::schema::Schema>(),
    Operations::of::<kinds::topic::Topic>(),
];
