//! Attaches a client's receiving link to its source.

use front_queues::amqp::declarations::check_consumable;
use front_queues::amqp::{check_consumer_limit, presence};
use front_queues::consumers::{self, ConsumeError, ReaderOptions};
use mainstem_message::amqp10::Address;
use mainstem_queues::operations::QueueRequester;
use mainstem_queues::{Backend, QueueDeclaration, ReaderKind, permissions};
use mainstem_streams::StreamRef;
use wire_amqp10::{Attach, Symbol, Value, condition};

use super::filters::Filters;
use super::outbound::{OutgoingLink, Source};
use super::subscriptions::{self, Binding};
use super::{QueueReader, replies, selectors};
use crate::connection::{Context, SubscriptionId};
use crate::error::Refusal;
use crate::management;
use crate::session::Link;
use crate::session::link::AttachRequest;
use crate::session::nodes::{self, JmsKind, NamedQueue};

/// The queue that a link consumes from, and the kind of source that the queue backs.
pub(super) struct SourceQueue {
    pub(super) declaration: QueueDeclaration,
    pub(super) stream: StreamRef,
    pub(super) kind: QueueKind,
    /// The address that the broker has chosen for a dynamic source.
    pub(super) generated_address: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum QueueKind {
    /// A queue that the client addressed by name.
    Named,
    /// A dynamic queue, or the queue of an unshared, non-durable subscription. The queue is deleted when its link ends.
    Temporary,
    /// The queue of a shared, non-durable subscription. The queue is deleted when its last link ends.
    Shared,
    Durable {
        is_shared: bool,
    },
}

/// Attaches a client's receiving link. The client's `attach` is answered either immediately or after asynchronous queue setup. If
/// an error is returned, the caller refuses the link.
pub(crate) fn attach(cx: Context<'_>, request: &AttachRequest) -> Result<(), Refusal> {
    let attach = request.attach();
    let Some(source) = attach.source else {
        return subscriptions::look_up(cx, request);
    };
    if source.address == Some(management::ADDRESS) {
        let response = Attach {
            properties: attach.properties,
            ..request.response()
        };
        request.answer(
            cx,
            &response,
            Link::Outgoing(OutgoingLink::new(request, Source::Management)),
        );
        return Ok(());
    }
    if source.dynamic && source.capabilities.contains(replies::CAPABILITY) {
        return replies::attach(cx, request);
    }
    let readers = cx.with_client(|client| Some(client.readers.len()));
    check_consumer_limit(cx.connection, cx.conn, readers.unwrap_or_default())?;
    // Validate filters and properties first, so that a refused link leaves no queue behind.
    let filters = Filters::parse(source.filter, &cx.front().clock)?;
    consumer_priority(&attach)?;
    nodes::check_dynamic_properties(source.dynamic_node_properties)?;
    let kind = JmsKind::of(source.capabilities);
    let is_topic = kind == Some(JmsKind::Topic);
    let generated_address = (source.dynamic && is_topic).then(nodes::temporary_topic);
    let requester = cx.requester()?;
    let store = cx.store()?;
    let address = match (&generated_address, source.address) {
        (Some(generated), _) => Address::parse(generated, is_topic)?,
        _ if source.dynamic => {
            let declaration = nodes::temporary_queue(cx, &requester, kind)?;
            let work = create_dynamic(requester, Backend::clone(&store), declaration);
            request.run(cx, &store, work, |cx, request, queue| {
                start(cx, request, queue, filters)
            });
            return Ok(());
        }
        (None, Some(text)) => Address::parse(text, is_topic)?,
        (None, None) => return Err(Refusal::invalid("a source needs an address, or must be dynamic")),
    };
    match address {
        Address::Queue { name, is_declaring } => {
            requester.check_permission(|principal| permissions::read_queue(principal, &name))?;
            let is_for_jms = kind.is_some();
            let work = find_named(
                requester,
                Backend::clone(&store),
                NamedQueue {
                    name,
                    is_declaring,
                    is_for_jms,
                },
            );
            request.run(cx, &store, work, |cx, request, queue| {
                start(cx, request, queue, filters)
            });
        }
        Address::Exchange { name, key } => {
            let binding = Binding {
                exchange: name,
                key: key.unwrap_or_default(),
            };
            let work = subscriptions::subscribe(cx, &attach, binding, &filters)?;
            request.run(cx, &store, work, |cx, request, queue| {
                start(
                    cx,
                    request,
                    SourceQueue {
                        generated_address,
                        ..queue
                    },
                    filters,
                )
            });
        }
    }
    Ok(())
}

fn consumer_priority(attach: &Attach<'_>) -> Result<i64, Refusal> {
    match attach.properties.get("rabbitmq:priority") {
        Value::Null => Ok(0),
        value => value
            .integer()
            .and_then(|priority| priority.try_into().ok())
            .ok_or_else(|| Refusal::invalid("rabbitmq:priority must be an integer")),
    }
}

async fn create_dynamic(
    requester: QueueRequester,
    store: Backend,
    declaration: QueueDeclaration,
) -> Result<SourceQueue, Refusal> {
    Ok(SourceQueue {
        stream: nodes::resolve(&requester, &store, &declaration).await?,
        kind: QueueKind::Temporary,
        generated_address: Some(Address::of_queue(declaration.name.as_bytes())),
        declaration,
    })
}

async fn find_named(
    requester: QueueRequester,
    store: Backend,
    queue: NamedQueue,
) -> Result<SourceQueue, Refusal> {
    let mut stream = queue.resolve(&requester, &store).await?;
    if store.queues.lifetime_of(&stream).owner.is_some() {
        stream = requester.find(&store, &queue.name).await?;
    }
    check_consumable(&requester, &store, &stream, false).await?;
    store.queues.record_consumer(&stream).await;
    Ok(SourceQueue {
        declaration: QueueDeclaration::named(&queue.name),
        stream,
        kind: QueueKind::Named,
        generated_address: None,
    })
}

/// Starts a reader on the link's source queue, and answers the client's `attach`.
fn start(
    cx: Context<'_>,
    request: &AttachRequest,
    queue: SourceQueue,
    filters: Filters,
) -> Result<(), Refusal> {
    let name = &queue.declaration.name;
    let number = start_reader(cx, request, &queue, filters).inspect_err(|_| {
        consumers::on_refused(cx.connection, &queue.stream);
        if queue.kind == QueueKind::Temporary {
            cx.delete_own_queue(name);
        }
    })?;
    let mut response = request.response();
    if let Some(source) = &mut response.source {
        source.address = queue.generated_address.as_deref().or(source.address);
    }
    let mut link = OutgoingLink::new(request, Source::Queue(number));
    match queue.kind {
        QueueKind::Named | QueueKind::Shared => {}
        QueueKind::Temporary => link.temporary_queue = Some(name.clone()),
        QueueKind::Durable { .. } => link.durable_subscription = Some(Box::new(queue.declaration.clone())),
    }
    request.answer(cx, &response, Link::Outgoing(link));
    consumers::pump(cx.connection, cx.conn);
    Ok(())
}

fn start_reader(
    cx: Context<'_>,
    request: &AttachRequest,
    queue: &SourceQueue,
    filters: Filters,
) -> Result<u32, Refusal> {
    let attach = request.attach();
    let is_stream = cx.store()?.queues.is_stream_queue(&queue.stream);
    let is_subscription = queue.declaration.binding.is_some();
    let is_copying = attach
        .source
        .is_some_and(|source| source.distribution_mode == Some(Symbol("copy")));
    if is_copying && !is_stream && !is_subscription {
        return Err(Refusal::unsupported(
            "queue browsers (distribution-mode copy), except on stream queues",
        ));
    }
    let mut options = ReaderOptions {
        prefetch: cx.front().config.load().max_prefetch,
        priority: consumer_priority(&attach)?,
        ..ReaderOptions::default()
    };
    let stream_filter;
    let leader_selector;
    let mut selector = None;
    if is_stream {
        options.offset = filters.offset.unwrap_or_default();
        stream_filter = filters.into_stream_filter();
        options.filter = Some(&stream_filter);
    } else if let Some(jms) = filters.into_queue_selector()? {
        if is_subscription {
            selector = Some(jms.selector);
        } else {
            // The queue's leader applies the selector, because non-matching messages must remain available to other consumers.
            leader_selector = selectors::for_leader(&jms.text)?;
            options.selector = &leader_selector;
        }
    }
    let wrap = |queue| QueueReader {
        link: request.link,
        queue,
        selector,
    };
    let source = (queue.declaration.clone(), queue.stream.clone());
    let number = consumers::start_reader(cx.connection, cx.conn, source, ReaderKind::Amqp, &options, wrap)
        .map_err(|error| match error {
            ConsumeError::Denied(_) => Refusal::new(condition::UNAUTHORIZED_ACCESS, error.to_string()),
            _ => Refusal::new(condition::RESOURCE_LIMIT_EXCEEDED, error.to_string()),
        })?;
    if queue.kind == (QueueKind::Durable { is_shared: false }) {
        let subject = presence::exclusive_consumer_subject(&queue.declaration.name);
        cx.announce(&subject, SubscriptionId::ExclusiveConsumer(number))
            .inspect_err(|_| drop(consumers::stop_reader(cx.connection, cx.conn, number)))?;
    }
    Ok(number)
}
