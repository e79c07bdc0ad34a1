//! The publish call: to live subscribers, and to every durable destination.

use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use mainstem_core::account::Account;
use mainstem_core::imports::Requester;
use mainstem_core::telemetry::{Receive, reason};
use mainstem_core::{Conn, Forbidden, Injection, Node, Publisher, Worker};
use mainstem_streams::{Error, FrontId};
use tokio::sync::oneshot;

use crate::capture::RouteTap;
use crate::dispatch::{collector, flush};
use crate::imports::{ServiceRequest, in_each_account, without_forged_info};
use crate::outcomes::{Outcome, SUCCESS, Waiter};
use crate::pressure::{LocalClient, NodeBackpressure};
use crate::table::mark_stored;
use crate::{Message, Routes};

/// A publishing client.
#[derive(Clone, Copy)]
pub struct Sender<'a> {
    pub worker: &'a Worker,
    /// Carries the principal whose permissions are checked.
    pub conn: &'a Rc<Conn>,
    /// `None` on a node without streams.
    pub routes: Option<&'a Arc<Routes>>,
    /// The reference-counted buffer that contains the payload, if there is one.
    pub buffer: Option<&'a Bytes>,
    /// Set if a binding routed the message to this subject, so the rights of the binding's owner apply instead of the client's.
    pub is_delegated: bool,
}

impl<'a> Sender<'a> {
    pub fn new(worker: &'a Worker, conn: &'a Rc<Conn>, routes: Option<&'a Arc<Routes>>) -> Self {
        Self {
            worker,
            conn,
            routes,
            buffer: None,
            is_delegated: false,
        }
    }

    /// Fails the `receive` span of a message if nothing takes its subject. Call it before publishing, which can end a subscription.
    pub fn trace_unroutable(self, receive: &mut Receive, subject: &[u8], at_least_once: bool) {
        if !receive.is_recording() || self.worker.has_recipient(self.conn, subject) {
            return;
        }
        if at_least_once
            && let Some(routes) = self.routes
            && let Some(sessions) = routes.table.load().sessions.clone()
        {
            let subject = subject.to_vec();
            receive.finish_with(move |span| {
                let finish = move |has_session| {
                    if has_session {
                        span.finish();
                    } else {
                        span.lost(reason::UNROUTABLE).finish();
                    }
                };
                sessions.check_later(&subject, Box::new(finish));
            });
        } else {
            receive.lose(reason::UNROUTABLE);
        }
    }

    /// Prepares the message for the services that the client's account imports under its subject.
    fn open_requests(self, message: &Message<'_>) -> Result<Vec<ServiceRequest>, Forbidden> {
        let node = self.worker.node();
        let open = |account: &Account| {
            ServiceRequest::open_all(node, (account, self.routes), Requester::Conn(self.conn), message)
        };
        let opened = match self.routes {
            Some(routes) => open(&routes.account),
            None => node
                .accounts
                .get(self.conn.account())
                .map_or_else(Vec::new, |account| open(&account)),
        };
        opened.into_iter().collect()
    }
}

/// A request for one outcome, sent to `front` as a stream event with `ticket`, once all destinations have responded.
#[derive(Clone, Copy)]
pub struct Ack<'a> {
    pub front: FrontId,
    pub ticket: &'a [u8],
}

/// Proof that a client may publish a message.
pub struct AuthorizedPublish {
    /// The message must be stored for MQTT sessions: subscribers treat its live copy as a JetStream publish, and expect it from
    /// their stream.
    is_for_sessions: bool,
    requests: Vec<ServiceRequest>,
}

/// Publishes a client's message, whose subject the caller has already [mapped](Account::map). Returns false if no destination
/// stores it, in which case `ack` gets no outcome.
///
/// # Errors
/// The client may not publish to the subject.
pub fn publish(sender: Sender<'_>, message: &Message<'_>, ack: Option<Ack<'_>>) -> Result<bool, Forbidden> {
    Ok(publish_live(sender, message)?.store(sender, message, ack))
}

/// The first half of [`publish`], for a caller that must persist something before it [stores](AuthorizedPublish::store) the message.
///
/// # Errors
/// The client may not publish to the subject.
pub fn publish_live(sender: Sender<'_>, message: &Message<'_>) -> Result<AuthorizedPublish, Forbidden> {
    let live = LiveCopy::new(sender.routes, message);
    let headers = live.headers.as_deref().unwrap_or(message.headers);
    let joined;
    let (buffer, shared, (reply, body)) = if headers.is_empty() {
        let buffer = sender.buffer.map_or(message.payload, |buffer| &buffer[..]);
        (buffer, sender.buffer, (&b""[..], message.payload))
    } else {
        joined = [&live.reply[..], headers, message.payload].concat();
        (&joined[..], None, joined.split_at(live.reply.len()))
    };
    let mut publisher = Publisher::new(sender.worker, sender.conn, buffer, shared)
        .skip_storing_taps()
        .delegated(sender.is_delegated);
    publisher.publish(message.subject, reply, headers.len(), body)?;
    drop(publisher);
    let requests = sender.open_requests(message)?;
    for request in &requests {
        let node = sender.worker.node();
        if node.inject(request.live(message)).is_queue_full {
            sender
                .conn
                .pause_while_full(Arc::new(NodeBackpressure(Arc::clone(node))));
        }
    }
    Ok(AuthorizedPublish {
        is_for_sessions: live.is_captured_request,
        requests,
    })
}

impl AuthorizedPublish {
    /// Authorizes a retransmission without publishing it, since live subscribers have already received it.
    ///
    /// # Errors
    /// The client may not publish to the subject.
    pub fn check(sender: Sender<'_>, message: &Message<'_>) -> Result<Self, Forbidden> {
        if !sender.conn.may_publish(message.subject) {
            return Err(Forbidden);
        }
        Ok(Self {
            is_for_sessions: false,
            requests: sender.open_requests(message)?,
        })
    }

    /// Sends the message to its durable destinations: the second half of [`publish`]. Returns false if no destination stores it.
    pub fn store(&self, sender: Sender<'_>, message: &Message<'_>, ack: Option<Ack<'_>>) -> bool {
        self.submit(
            sender,
            message,
            ack.map_or(Waiter::None, |ack| Waiter::Front(ack.front, ack.ticket.into())),
        )
    }

    /// As [`store`](Self::store), for a caller that awaits the outcome. `None` if no destination stores the message.
    pub fn store_awaited(
        &self,
        sender: Sender<'_>,
        message: &Message<'_>,
    ) -> Option<oneshot::Receiver<Outcome>> {
        let (client, outcome) = oneshot::channel();
        self.submit(sender, message, Waiter::Client(client))
            .then_some(outcome)
    }

    fn submit(&self, sender: Sender<'_>, message: &Message<'_>, waiter: Waiter<'_>) -> bool {
        let Some(routes) = sender.routes else { return false };
        let headers = without_forged_info(&routes.account, message.subject, message.headers);
        let message = Message {
            headers: headers.as_deref().unwrap_or(message.headers),
            at_least_once: message.at_least_once || self.is_for_sessions,
            ..*message
        };
        let client = LocalClient {
            worker: sender.worker.index(),
            conn: sender.conn.id(),
        };
        if routes
            .submit_with(&message, &self.requests, waiter, Some(client))
            .is_some()
        {
            return false;
        }
        sender.worker.switch_collector(Some(collector()));
        for (routes, _) in in_each_account(routes, message, &self.requests) {
            if routes.held.is_active() && routes.is_congested() {
                sender
                    .conn
                    .pause_while_full(Arc::new(RouteTap(Arc::clone(routes))));
            }
        }
        true
    }
}

/// The reply subject and headers of a message's live copy.
#[derive(Default)]
pub(crate) struct LiveCopy {
    reply: Vec<u8>,
    headers: Option<Vec<u8>>,
    pub(crate) is_captured_request: bool,
}

impl LiveCopy {
    pub(crate) fn new(routes: Option<&Arc<Routes>>, message: &Message<'_>) -> Self {
        let Message { subject, headers, .. } = *message;
        let reply = mainstem_message::reply::subject(headers).unwrap_or_default();
        let mut live = Self {
            reply,
            headers: None,
            is_captured_request: false,
        };
        if (message.at_least_once || !live.reply.is_empty())
            && !mainstem_message::is_stored_for_sessions(headers)
            && let Some(table) = routes.map(|routes| routes.table.load())
            && table.sessions_may_match(subject)
        {
            if message.at_least_once {
                live.headers = mark_stored(headers);
            } else {
                live.is_captured_request = table.is_captured(subject);
            }
        }
        live
    }

    pub(crate) fn push(&self, injection: &mut Injection, message: &Message<'_>) {
        let headers = self.headers.as_deref().unwrap_or(message.headers);
        injection.push(
            message.subject,
            message.subject,
            &self.reply,
            headers,
            message.payload,
        );
    }
}

/// Publishes a broker-generated message on a node without streams.
pub fn inject(node: &Node, account: &Arc<Account>, message: &Message<'_>) {
    let mut injection = Injection::new(account).deliver_to_taps();
    let headers = without_forged_info(account, message.subject, message.headers);
    let message = &Message {
        headers: headers.as_deref().unwrap_or(message.headers),
        ..*message
    };
    LiveCopy::new(None, message).push(&mut injection, message);
    node.inject(injection);
    for request in ServiceRequest::open_permitted(node, (account, None), message) {
        node.inject(request.live(message));
    }
}

/// A message that the broker has [sent](Routes::send) to its durable destinations.
pub struct Publication {
    node: Arc<Node>,
    /// One for each account that the message reaches by itself or through a service import.
    live: Vec<Injection>,
    outcome: oneshot::Receiver<Outcome>,
    is_duplicate: bool,
}

impl Publication {
    /// Waits for all destinations. If the message can never fit one, that copy is skipped, counted and logged, unless the
    /// message [may be quarantined](Message::may_quarantine). Call it once.
    ///
    /// # Errors
    /// A destination may lack the message.
    pub async fn stored(&mut self) -> Result<(), Error> {
        self.is_duplicate = (&mut self.outcome)
            .await
            .unwrap_or(Err(Error::OutcomeUnknown))?
            .duplicate;
        Ok(())
    }

    /// Publishes to live subscribers, unless the message had been stored before.
    pub fn publish_live(self) {
        if !self.is_duplicate {
            for live in self.live {
                self.node.inject(live);
            }
        }
    }
}

impl Routes {
    /// Publishes for a client that is not connected, such as a will or a dead letter. The caller maps the subject, and checks
    /// its owner's rights.
    pub fn send(self: &Arc<Self>, message: &Message<'_>) -> Publication {
        let headers = without_forged_info(&self.account, message.subject, message.headers);
        let message = &Message {
            headers: headers.as_deref().unwrap_or(message.headers),
            ..*message
        };
        let requests =
            ServiceRequest::open_permitted(&self.shared.node, (&self.account, Some(self)), message);
        let mut live = vec![Injection::new(&self.account)];
        live.extend(requests.iter().map(|request| request.live(message)));
        let message = self.push_live(&mut live[0], message);
        let (task, outcome) = oneshot::channel();
        let waiter = if message.may_quarantine {
            Waiter::Client(task)
        } else {
            Waiter::Task(task)
        };
        if let Some(waiter) = self.submit_with(&message, &requests, waiter, None) {
            self.shared.complete(&self.account.name, waiter, Ok(SUCCESS));
        }
        flush();
        Publication {
            node: Arc::clone(&self.shared.node),
            live,
            outcome,
            is_duplicate: false,
        }
    }

    /// Adds the copy for live subscribers to `injection`, and returns the message with the flags under which it must be stored.
    pub(crate) fn push_live<'a>(
        self: &Arc<Self>,
        injection: &mut Injection,
        message: &Message<'a>,
    ) -> Message<'a> {
        let live = LiveCopy::new(Some(self), message);
        live.push(injection, message);
        Message {
            at_least_once: message.at_least_once || live.is_captured_request,
            ..*message
        }
    }

    /// Dispatches a message, now or once the table is current. Returns the waiter if nothing stores the message.
    pub(crate) fn submit<'w>(
        self: &Arc<Self>,
        message: &Message<'_>,
        waiter: Waiter<'w>,
        client: Option<LocalClient>,
    ) -> Option<Waiter<'w>> {
        if !self.held.is_active() && (!waiter.is_some() || (self.is_current() && !self.may_lack_streams())) {
            return self.dispatch(message, waiter, client, None);
        }
        // Live-only traffic must not depend on a quorum.
        if !waiter.is_some()
            && self
                .table
                .load()
                .resolve(&Message {
                    is_probe: true,
                    ..*message
                })
                .0
                .is_empty()
        {
            return Some(waiter);
        }
        // This thread's earlier messages go first.
        flush();
        match self.buffer(message, client, false) {
            Ok(buffered) => buffered.enqueue(|routes| &routes.held, waiter.into_owned()),
            Err(error) => self.refuse(message, waiter, error),
        }
        None
    }
}
