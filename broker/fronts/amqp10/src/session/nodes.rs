//! Finds and creates the queues that links attach to.

use front_queues::amqp::declarations::queue_declaration;
use mainstem_message::amqp10::Address;
use mainstem_queues::operations::{OperationError, QueueRequester};
use mainstem_queues::{Arguments, Backend, Lifetime, QueueDeclaration, Value as Argument};
use mainstem_streams::StreamRef;
use wire_amqp::{ReplyCode, Table};
use wire_amqp10::{Descriptor, Map, Value};

use crate::connection::Context;
use crate::error::Refusal;

/// The highest message priority that JMS defines.
const MAX_JMS_PRIORITY: i64 = 9;

const DELETE_ON_CLOSE: Descriptor = Descriptor {
    code: 0x2b,
    name: "amqp:delete-on-close:list",
};

/// Validates a client's `dynamic-node-properties`. A dynamic node is always deleted with its link, so the only supported lifetime
/// policy is `delete-on-close`.
pub(crate) fn check_dynamic_properties(properties: Map<'_>) -> Result<(), Refusal> {
    if properties
        .get("supported-dist-modes")
        .multiple()
        .any(|mode| mode.text().is_none())
    {
        return Err(Refusal::invalid("supported-dist-modes must be symbols"));
    }
    match properties.get("lifetime-policy") {
        Value::Null => Ok(()),
        Value::Described(policy) if DELETE_ON_CLOSE.matches(policy.descriptor()) => Ok(()),
        _ => Err(Refusal::invalid("the only lifetime-policy is delete-on-close")),
    }
}

/// The kind of JMS destination that a terminus names in its capabilities.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum JmsKind {
    Queue,
    Topic,
}

impl JmsKind {
    pub(crate) fn of(capabilities: Value<'_>) -> Option<Self> {
        capabilities
            .multiple()
            .find_map(|capability| match capability.text()? {
                "queue" | "temporary-queue" => Some(Self::Queue),
                "topic" | "temporary-topic" => Some(Self::Topic),
                _ => None,
            })
    }
}

/// Returns the queue arguments that enable the JMS message priorities (0 to 9).
pub(crate) fn jms_arguments() -> Option<Arguments> {
    Arguments::new([("x-max-priority", Argument::Integer(MAX_JMS_PRIORITY))]).ok()
}

/// A queue that a link's or a message's address refers to by name.
pub(crate) struct NamedQueue {
    pub(crate) name: Box<str>,
    /// Whether the queue is created if it does not exist.
    pub(crate) is_declaring: bool,
    pub(crate) is_for_jms: bool,
}

impl NamedQueue {
    /// Finds or creates the queue. The queue may be exclusive to another connection.
    pub(crate) async fn resolve(
        &self,
        requester: &QueueRequester,
        store: &Backend,
    ) -> Result<StreamRef, OperationError> {
        let mut declaration = QueueDeclaration::named(&self.name);
        match resolve(requester, store, &declaration).await {
            Err(error) if error.code == ReplyCode::NOT_FOUND && self.is_declaring => {}
            found => return found,
        }
        declaration.create_if_missing = true;
        // Only a classic queue needs arguments for JMS priorities: quorum queues always have priorities, and stream queues never
        // do.
        if self.is_for_jms && store.queues.default_queue_type(requester.account()) == "classic" {
            declaration.arguments = jms_arguments();
            declaration.has_implicit_priorities = true;
        }
        resolve(requester, store, &declaration).await
    }
}

pub(crate) async fn resolve(
    requester: &QueueRequester,
    store: &Backend,
    declaration: &QueueDeclaration,
) -> Result<StreamRef, OperationError> {
    let found = store
        .queues
        .resolve_queue(&requester.principal, declaration)
        .await;
    found.map_err(|error| requester.to_operation_error(&error, &declaration.name))
}

/// Builds the declaration of an exclusive queue with a generated name, and registers the connection as the queue's owner. The
/// caller creates the queue.
pub(crate) fn temporary_queue(
    cx: Context<'_>,
    requester: &QueueRequester,
    kind: Option<JmsKind>,
) -> Result<QueueDeclaration, Refusal> {
    let lifetime = Lifetime {
        is_transient: true,
        is_auto_delete: false,
        owner: Some(requester.owner.clone()),
    };
    let mut declaration = queue_declaration(requester, "", lifetime, &Table::default())?;
    if kind.is_some() {
        declaration.arguments = jms_arguments();
    }
    cx.own_queue(&declaration.name)?;
    Ok(declaration)
}

/// Generates the address of a new temporary topic. No resource is created, because a topic itself stores no messages.
pub(crate) fn temporary_topic() -> String {
    Address::of_topic(format!("_INBOX.jms.{:032x}", rand::random::<u128>()).as_bytes())
}
