//! Attaches and detaches links. An incoming link carries messages from the client, and an outgoing link carries messages to it.

use std::rc::Rc;

use front_common::connection_registry::truncate_name;
use front_queues::count;
use mainstem_core::limits::Limit;
use mainstem_queues::Backend;
use wire_amqp10::{Attach, Detach, Encoded, Field, Role, condition};

use crate::connection::{Client, Context};
use crate::consume::outbound::OutgoingLink;
use crate::consume::{self, source, subscriptions};
use crate::error::{CloseReason, Refusal};
use crate::publish::target;
use crate::publish::transfers::IncomingLink;
use crate::transactions;

/// Number of links that a connection may have in addition to `amqp.max_consumers`.
const MAX_OTHER_LINKS: usize = 10_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LinkId {
    pub(crate) channel: u16,
    pub(crate) handle: u32,
}

pub(crate) enum Link {
    Incoming(IncomingLink),
    Outgoing(OutgoingLink),
    /// The broker has detached the link, and ignores the link's frames until the client answers with its own `detach`.
    Detaching,
}

impl Client {
    pub(crate) fn link(&mut self, id: LinkId) -> Option<&mut Link> {
        self.sessions.get_mut(&id.channel)?.links.get_mut(&id.handle)
    }
}

pub(crate) fn unattached(handle: u32) -> Refusal {
    Refusal::new(
        condition::UNATTACHED_HANDLE,
        format!("no link has handle {handle}"),
    )
}

/// A client's `attach`, which is kept until the broker has answered it.
#[derive(Clone)]
pub(crate) struct AttachRequest {
    pub(crate) link: LinkId,
    frame: Rc<Encoded>,
}

impl AttachRequest {
    pub(crate) fn attach(&self) -> Attach<'_> {
        Attach::decode(self.frame.value()).unwrap_or_default()
    }

    /// Returns the link's name, truncated if too long. The name is used in admin listings and to pair management links.
    pub(crate) fn name(&self) -> Box<str> {
        truncate_name(self.attach().name).into()
    }

    /// Builds an `attach` response that agrees with the client's settings and termini.
    pub(crate) fn response(&self) -> Attach<'_> {
        let attach = self.attach();
        let is_sender = attach.role == Role::Receiver;
        Attach {
            name: attach.name,
            handle: attach.handle,
            role: if is_sender { Role::Sender } else { Role::Receiver },
            snd_settle_mode: attach.snd_settle_mode,
            rcv_settle_mode: if is_sender {
                attach.rcv_settle_mode
            } else {
                Some(0)
            },
            source: attach.source,
            target: attach.target,
            initial_delivery_count: is_sender.then_some(0),
            ..Attach::default()
        }
    }

    /// Sends the `attach` response, and adds the link to its session.
    pub(crate) fn answer(&self, cx: Context<'_>, response: &Attach<'_>, link: Link) {
        cx.send(self.link.channel, response);
        cx.with_client(|client| {
            client
                .sessions
                .get_mut(&self.link.channel)?
                .links
                .insert(self.link.handle, link)
        });
    }

    /// Refuses the link: sends an `attach` without the broker's terminus, and then a `detach` with the error.
    pub(crate) fn refuse(&self, cx: Context<'_>, refusal: &Refusal) {
        let mut response = self.response();
        match response.role {
            Role::Sender => response.source = None,
            Role::Receiver => response.target = None,
        }
        self.answer(cx, &response, Link::Detaching);
        send_error(cx, self.link, refusal);
    }

    /// Runs `work` with [`Context::run`], and then calls `then` with its output. If either returns an error, the link is refused.
    pub(crate) fn run<T: Send + 'static>(
        &self,
        cx: Context<'_>,
        store: &Backend,
        work: impl Future<Output = Result<T, Refusal>> + Send + 'static,
        then: impl FnOnce(Context<'_>, &Self, T) -> Result<(), Refusal> + 'static,
    ) {
        let request = self.clone();
        cx.run(store, work, move |cx, result| {
            if let Err(refusal) = result.and_then(|found| then(cx, &request, found)) {
                request.refuse(cx, &refusal);
            }
        });
    }
}

/// Handles an `attach` frame. A returned error ends the session.
pub(super) fn on_attach(cx: Context<'_>, channel: u16, attach: &Attach<'_>) -> Result<(), Refusal> {
    let link = LinkId {
        channel,
        handle: attach.handle,
    };
    if cx.with_client(|client| client.link(link).map(drop)).is_some() {
        let text = format!("another link has handle {}", attach.handle);
        return Err(Refusal::new(condition::HANDLE_IN_USE, text));
    }
    let max_links = cx.front().config.load().max_consumers + MAX_OTHER_LINKS;
    let links = cx.with_client(|client| {
        Some(
            client
                .sessions
                .values()
                .map(|session| session.links.len())
                .sum::<usize>(),
        )
    });
    if links >= Some(max_links) {
        Limit::AmqpConsumers.report("refused a link");
        let text = format!("a connection is limited to {max_links} links (derived from amqp.max_consumers)");
        cx.connection
            .close(CloseReason::error(condition::RESOURCE_LIMIT_EXCEEDED, text));
        return Ok(());
    }
    let request = AttachRequest {
        link,
        frame: Rc::new(Encoded::new(attach)),
    };
    let started = match attach.role {
        _ if !attach.unsettled.is_empty() => Err(Refusal::unsupported("link recovery")),
        Role::Sender => target::attach(cx, &request),
        Role::Receiver => source::attach(cx, &request),
    };
    if let Err(refusal) = started {
        request.refuse(cx, &refusal);
    }
    Ok(())
}

/// Handles a `detach` frame. A returned error ends the session.
pub(super) fn on_detach(cx: Context<'_>, channel: u16, detach: &Detach<'_>) -> Result<(), Refusal> {
    let Detach { handle, closed, .. } = *detach;
    let id = LinkId { channel, handle };
    if detach.error.is_none() {
        consume::release_unsettled(cx, |link| link == id);
    }
    let link = release(cx, id).ok_or_else(|| unattached(handle))?;
    cx.with_client(|client| client.sessions.get_mut(&channel)?.links.remove(&handle));
    super::flush_accepted(cx);
    let answer = move |cx: Context<'_>, result: Result<(), Refusal>| {
        let error = result.as_ref().err().map(Refusal::to_error);
        cx.send(
            channel,
            &Detach {
                handle,
                closed,
                error,
            },
        );
    };
    match link {
        // The client has answered the broker's detach.
        Link::Detaching => {}
        // A `detach` with `closed` set deletes the link's durable subscription; a `detach` without `closed` keeps it.
        Link::Outgoing(OutgoingLink {
            durable_subscription: Some(declaration),
            ..
        }) if closed => subscriptions::unsubscribe(cx, *declaration, answer),
        _ => answer(cx, Ok(())),
    }
    Ok(())
}

/// Ends a link with an error, unless it has already ended.
pub(crate) fn fail(cx: Context<'_>, id: LinkId, refusal: &Refusal) {
    if matches!(release(cx, id), Some(Link::Incoming(_) | Link::Outgoing(_))) {
        super::flush_accepted(cx);
        send_error(cx, id, refusal);
    }
}

fn send_error(cx: Context<'_>, id: LinkId, refusal: &Refusal) {
    count(&cx.front().state.channel_errors);
    tracing::info!(
        "{} - link {} of session {} detached: {refusal}",
        cx.label(),
        id.handle,
        id.channel
    );
    let detach = Detach {
        handle: id.handle,
        closed: true,
        error: Some(refusal.to_error()),
    };
    cx.send(id.channel, &detach);
}

/// Replaces a link with [`Link::Detaching`], frees its resources, and returns the replaced link.
pub(super) fn release(cx: Context<'_>, id: LinkId) -> Option<Link> {
    let link = cx.with_client(|client| Some(std::mem::replace(client.link(id)?, Link::Detaching)))?;
    let temporary_queue = match &link {
        Link::Incoming(incoming) => {
            let partial = cx.with_client(|client| client.partial_deliveries.remove(&id));
            transactions::on_message_discarded(cx, partial.and_then(|partial| partial.transaction()));
            transactions::roll_back_all(cx, id);
            &incoming.temporary_queue
        }
        Link::Outgoing(outgoing) => {
            consume::stop(cx, id, outgoing);
            &outgoing.temporary_queue
        }
        Link::Detaching => return Some(link),
    };
    if let Some(name) = temporary_queue {
        cx.delete_own_queue(name);
    }
    Some(link)
}
