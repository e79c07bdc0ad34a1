//! Subscriptions to exchanges and topics. Each has a queue of its own, which is bound to the exchange.
//!
//! As in JMS, a durable or shared subscription has a name. The name is the link's name up to the first `|`, qualified by the
//! container ID unless the link has the `global` capability.

use std::time::Duration;

use front_queues::amqp::declarations::{check_consumable, declare_exchange};
use mainstem_message::amqp10::{decode_segment, encode_segment};
use mainstem_queues::operations::{OperationError, QueueRequester};
use mainstem_queues::{
    Backend, DURABLE_SUBSCRIPTION_PREFIX, Lifetime, QueueDeclaration, SHARED_SUBSCRIPTION_PREFIX, permissions,
};
use mainstem_streams::StreamRef;
use wire_amqp::{MAX_SHORT_STRING_BYTES, ReplyCode};
use wire_amqp10::{Attach, Encoded, Symbol, condition};

use super::filters::Filters;
use super::outbound::{OutgoingLink, Source};
use super::source::{QueueKind, SourceQueue};
use crate::connection::Context;
use crate::error::Refusal;
use crate::session::Link;
use crate::session::link::AttachRequest;
use crate::session::nodes::{self, JmsKind};

/// Maximum number of checks, `IDLE_CHECK_INTERVAL` apart, that a subscription has no consumers before it is deleted. The queue's
/// leader may still count a consumer that the client has already detached.
const IDLE_CHECKS: usize = 20;
const IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(50);

pub(super) struct Binding {
    pub(super) exchange: Box<str>,
    pub(super) key: Box<str>,
}

impl Binding {
    /// Encodes the exchange, binding key and selector into the definition string stored with a named subscription's queue.
    /// Subscriptions with different definitions are different subscriptions, even if their names are equal.
    fn to_definition(&self, selector: &str) -> Box<str> {
        let [exchange, key] = [&self.exchange, &self.key].map(|name| encode_segment(name.as_bytes()));
        format!("{exchange} {key} {selector}").into()
    }

    fn from_definition(definition: &str) -> Option<Self> {
        let mut parts = definition.split(' ').map(decode_segment);
        Some(Self {
            exchange: parts.next()??,
            key: parts.next()??,
        })
    }
}

/// Builds the name of a durable or shared subscription's queue. The name has a reserved prefix, so clients cannot declare such a
/// queue themselves.
fn queue_name(
    cx: Context<'_>,
    link_name: &str,
    is_durable: bool,
    is_global: bool,
) -> Result<Box<str>, Refusal> {
    let prefix = if is_durable {
        DURABLE_SUBSCRIPTION_PREFIX
    } else {
        SHARED_SUBSCRIPTION_PREFIX
    };
    let subscription = link_name.split('|').next().unwrap_or_default();
    let mut name = prefix.to_owned() + &encode_segment(subscription.as_bytes());
    if !is_global {
        name.push('@');
        name.push_str(
            &cx.with_client(|client| Some(client.container_id.clone()))
                .unwrap_or_default(),
        );
    }
    if name.len() > MAX_SHORT_STRING_BYTES {
        return Err(Refusal::invalid(
            "the subscription's name and the container ID are too long",
        ));
    }
    Ok(name.into())
}

/// Returns a future that finds or creates a subscription's queue, and binds the queue to the exchange in `binding`.
pub(super) fn subscribe(
    cx: Context<'_>,
    attach: &Attach<'_>,
    binding: Binding,
    filters: &Filters,
) -> Result<impl Future<Output = Result<SourceQueue, Refusal>> + Send + use<>, Refusal> {
    filters.check_for_queue()?;
    let source = attach.source.unwrap_or_default();
    let is_shared = source.capabilities.contains("shared");
    let is_durable = source.durable.is_some_and(|durable| durable > 0);
    let requester = cx.requester()?;
    let kind = match (is_durable, is_shared) {
        (true, _) => QueueKind::Durable { is_shared },
        (false, true) => QueueKind::Shared,
        (false, false) => QueueKind::Temporary,
    };
    let mut declaration = if kind == QueueKind::Temporary {
        nodes::temporary_queue(cx, &requester, JmsKind::of(source.capabilities))?
    } else {
        QueueDeclaration {
            name: queue_name(
                cx,
                attach.name,
                is_durable,
                source.capabilities.contains("global"),
            )?,
            create_if_missing: true,
            lifetime: Lifetime {
                is_transient: !is_durable,
                is_auto_delete: !is_durable,
                owner: None,
            },
            arguments: nodes::jms_arguments(),
            subscription: Some(binding.to_definition(filters.selector_text())),
            ..QueueDeclaration::default()
        }
    };
    declaration.is_implicit = true;
    declaration.binding = Some((binding.exchange.clone(), binding.key));
    let store = cx.store()?;
    let permitted = store
        .queues
        .check_subscription(&requester.principal, &declaration);
    permitted.map_err(|error| requester.to_operation_error(&error, &declaration.name))?;
    Ok(async move {
        declare_exchange(&requester, &store, &binding.exchange, None).await?;
        // As in JMS, a named subscription that is given another topic or selector is deleted and created again.
        if kind != QueueKind::Temporary
            && let Some(existing) = find(&requester, &store, &declaration.name).await?
            && existing.declaration.subscription != declaration.subscription
        {
            delete(&requester, &store, &existing.declaration).await?;
        }
        let stream = nodes::resolve(&requester, &store, &declaration).await?;
        check_consumable(&requester, &store, &stream, false).await?;
        let bound = store
            .queues
            .bind_subscription(&requester.principal, &declaration)
            .await;
        bound.map_err(|error| requester.to_operation_error(&error, &declaration.name))?;
        store.queues.record_consumer(&stream).await;
        Ok(SourceQueue {
            declaration,
            stream,
            kind,
            generated_address: None,
        })
    })
}

/// An existing named subscription: its queue's stream, and the declaration that the queue was created with.
struct Existing {
    declaration: QueueDeclaration,
    stream: StreamRef,
}

async fn find(
    requester: &QueueRequester,
    store: &Backend,
    name: &str,
) -> Result<Option<Existing>, OperationError> {
    let stream = match requester.find(store, name).await {
        Err(error) if error.code == ReplyCode::NOT_FOUND => return Ok(None),
        found => found?,
    };
    let subscription = store.queues.subscription_of(&stream);
    let binding = subscription.as_deref().and_then(Binding::from_definition);
    let declaration = QueueDeclaration {
        is_implicit: true,
        binding: binding.map(|binding| (binding.exchange, binding.key)),
        subscription,
        ..QueueDeclaration::named(name)
    };
    Ok(Some(Existing { declaration, stream }))
}

/// Deletes a named subscription and its messages. Fails if the subscription has a consumer, or if the user is not permitted to
/// read the subscription's topic.
async fn delete(
    requester: &QueueRequester,
    store: &Backend,
    declaration: &QueueDeclaration,
) -> Result<(), Refusal> {
    let name = &declaration.name;
    let Some(Existing { declaration, stream }) = find(requester, store, name).await? else {
        return Ok(());
    };
    requester.check_permission(|principal| permissions::delete_queue(principal, &declaration))?;
    for _ in 0..IDLE_CHECKS {
        let counts = store.queues.counts(&stream).await;
        if counts
            .map_err(|error| OperationError::from_queue_error(&error, name, &requester.vhost))?
            .readers
            == 0
        {
            let deleted = store
                .queues
                .delete(&requester.principal, &declaration, &stream)
                .await;
            return Ok(deleted.map_err(|error| requester.to_operation_error(&error, name))?);
        }
        tokio::time::sleep(IDLE_CHECK_INTERVAL).await;
    }
    Err(Refusal::new(
        condition::RESOURCE_LOCKED,
        "the subscription has a consumer, so it cannot be changed or ended",
    ))
}

/// Handles an `attach` without a source, which a client sends to look up a durable subscription before deleting it.
pub(super) fn look_up(cx: Context<'_>, request: &AttachRequest) -> Result<(), Refusal> {
    let attach = request.attach();
    let name = queue_name(
        cx,
        attach.name,
        true,
        attach.desired_capabilities.contains("global"),
    )?;
    let requester = cx.requester()?;
    let store = cx.store()?;
    let backend = store.clone();
    let work = async move {
        let missing = || {
            Refusal::new(
                condition::NOT_FOUND,
                format!("the link has no source, and there is no durable subscription {name:?}"),
            )
        };
        let declaration = find(&requester, &backend, &name)
            .await?
            .ok_or_else(missing)?
            .declaration;
        requester.check_permission(|principal| permissions::delete_queue(principal, &declaration))?;
        Ok(declaration)
    };
    request.run(cx, &store, work, |cx, request, declaration| {
        let capabilities = Encoded::symbols(["topic"]);
        let source = wire_amqp10::Source {
            address: declaration.binding.as_ref().map(|(_, key)| &**key),
            durable: Some(2),
            expiry_policy: Some(Symbol("never")),
            capabilities: capabilities.value(),
            ..Default::default()
        };
        let mut link = OutgoingLink::new(request, Source::Nothing);
        link.durable_subscription = Some(Box::new(declaration.clone()));
        let response = Attach {
            source: Some(source),
            ..request.response()
        };
        request.answer(cx, &response, Link::Outgoing(link));
        Ok(())
    });
    Ok(())
}

/// Deletes a durable subscription whose link the client has closed, and then calls `answer` with the result.
pub(crate) fn unsubscribe(
    cx: Context<'_>,
    declaration: QueueDeclaration,
    answer: impl FnOnce(Context<'_>, Result<(), Refusal>) + 'static,
) {
    match (cx.requester(), cx.store()) {
        (Ok(requester), Ok(store)) => {
            let backend = store.clone();
            cx.run(
                &store,
                async move { delete(&requester, &backend, &declaration).await },
                answer,
            );
        }
        (Err(refusal), _) | (_, Err(refusal)) => answer(cx, Err(refusal)),
    }
}
