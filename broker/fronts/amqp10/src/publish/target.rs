//! Attaches a client's sending link to its target.

use std::rc::Rc;

use front_queues::amqp::declarations::declare_exchange;
use front_queues::publish::replies::PSEUDO_QUEUE;
use mainstem_message::amqp10::Address;
use mainstem_queues::operations::QueueRequester;
use mainstem_queues::{permissions, topics};
use wire_amqp10::{Attach, Coordinator, Encoded, TargetKind};

use super::transfers::{IncomingLink, Target};
use crate::connection::Context;
use crate::error::Refusal;
use crate::management;
use crate::session::Link;
use crate::session::link::AttachRequest;
use crate::session::nodes::{self, JmsKind, NamedQueue};
use crate::transactions;

/// Attaches a client's sending link. The client's `attach` is answered either immediately or after the target is resolved
/// asynchronously. If an error is returned, the caller refuses the link.
pub(crate) fn attach(cx: Context<'_>, request: &AttachRequest) -> Result<(), Refusal> {
    let target = match request.attach().target {
        None => return Err(Refusal::invalid("a sending link needs a target")),
        Some(TargetKind::Coordinator(_)) => {
            let capabilities = Encoded::symbols(transactions::CAPABILITIES);
            let coordinator = Coordinator {
                capabilities: capabilities.value(),
            };
            let response = Attach {
                target: Some(TargetKind::Coordinator(coordinator)),
                ..request.response()
            };
            return accept(cx, request, response, Target::Coordinator, None);
        }
        Some(TargetKind::Node(target)) => target,
    };
    nodes::check_dynamic_properties(target.dynamic_node_properties)?;
    let kind = JmsKind::of(target.capabilities);
    match target.address {
        _ if target.dynamic => attach_dynamic(cx, request, kind),
        None | Some("") => accept(cx, request, request.response(), Target::Anonymous, None),
        Some(management::ADDRESS) => {
            let response = Attach {
                properties: request.attach().properties,
                ..request.response()
            };
            accept(cx, request, response, Target::Management(request.name()), None)
        }
        Some(text) => attach_address(
            cx,
            request,
            Address::parse(text, kind == Some(JmsKind::Topic))?,
            kind,
        ),
    }
}

fn attach_address(
    cx: Context<'_>,
    request: &AttachRequest,
    address: Address,
    kind: Option<JmsKind>,
) -> Result<(), Refusal> {
    let target = Target::Node(Rc::new(address.clone()));
    // A direct reply-to address has no queue to resolve, and only the user's deny rules restrict publishing to it.
    if matches!(&address, Address::Queue { name, .. } if name.starts_with(PSEUDO_QUEUE)) {
        return accept(cx, request, request.response(), target, None);
    }
    let requester = cx.requester()?;
    check_permission(cx, &requester, &address)?;
    let store = cx.store()?;
    let backend = store.clone();
    let work = async move {
        match address {
            Address::Queue { name, is_declaring } => {
                let is_for_jms = kind.is_some();
                NamedQueue {
                    name,
                    is_declaring,
                    is_for_jms,
                }
                .resolve(&requester, &backend)
                .await?;
            }
            Address::Exchange { name, .. } => declare_exchange(&requester, &backend, &name, None).await?,
        }
        Ok(())
    };
    request.run(cx, &store, work, |cx, request, ()| {
        accept(cx, request, request.response(), target, None)
    });
    Ok(())
}

/// Refuses a link whose target the client is not permitted to publish to. Each message is checked again when it is published.
fn check_permission(cx: Context<'_>, requester: &QueueRequester, address: &Address) -> Result<(), Refusal> {
    let (exchange, key) = match address {
        Address::Queue { name, .. } => ("", name.as_bytes()),
        Address::Exchange { name, key: Some(key) } => (&**name, key.as_bytes()),
        Address::Exchange { name, key: None } if &**name == topics::EXCHANGE => return Ok(()),
        Address::Exchange { name, key: None } => (&**name, &b""[..]),
    };
    // `allow_responses` may permit publishing to a reply subject that the user's publish permissions do not cover.
    let is_response = matches!(exchange, "" | topics::EXCHANGE)
        && cx.conn.restricts_publish()
        && cx.conn.may_publish(&topics::published_subject(exchange, key));
    if !is_response {
        requester.check_permission(|principal| permissions::publish(principal, exchange, key))?;
    }
    Ok(())
}

/// Attaches a link with a dynamic target by creating a temporary queue or topic, which lasts as long as the link.
fn attach_dynamic(cx: Context<'_>, request: &AttachRequest, kind: Option<JmsKind>) -> Result<(), Refusal> {
    if kind == Some(JmsKind::Topic) {
        return accept_dynamic(cx, request, &nodes::temporary_topic(), None);
    }
    let requester = cx.requester()?;
    let declaration = nodes::temporary_queue(cx, &requester, kind)?;
    let store = cx.store()?;
    let backend = store.clone();
    let work = async move {
        nodes::resolve(&requester, &backend, &declaration).await?;
        Ok(declaration.name)
    };
    request.run(cx, &store, work, |cx, request, name| {
        accept_dynamic(cx, request, &Address::of_queue(name.as_bytes()), Some(name))
    });
    Ok(())
}

fn accept_dynamic(
    cx: Context<'_>,
    request: &AttachRequest,
    address: &str,
    queue: Option<Box<str>>,
) -> Result<(), Refusal> {
    let mut response = request.response();
    if let Some(TargetKind::Node(target)) = &mut response.target {
        target.address = Some(address);
    }
    accept(
        cx,
        request,
        response,
        Target::Node(Rc::new(Address::parse(address, false)?)),
        queue,
    )
}

/// Answers the client's `attach`, and grants the new link its initial credit.
fn accept(
    cx: Context<'_>,
    request: &AttachRequest,
    mut response: Attach<'_>,
    target: Target,
    temporary_queue: Option<Box<str>>,
) -> Result<(), Refusal> {
    response.max_message_size = Some(cx.front().config.load().max_message_bytes as u64);
    let serial = cx.with_client(|client| Some(client.pending.reserve_id()));
    let mut link = IncomingLink::new(&request.attach(), target, serial.ok_or_else(Refusal::not_open)?);
    link.temporary_queue = temporary_queue;
    request.answer(cx, &response, Link::Incoming(link));
    cx.write(|client, out| {
        let session = client.sessions.get_mut(&request.link.channel)?;
        if let Link::Incoming(link) = session.links.get_mut(&request.link.handle)? {
            link.grant_credit(&mut session.windows, out);
        }
        Some(())
    });
    Ok(())
}
