//! A message from an AMQP client: its mappings, permissions and receivers, and how it is sent.

use std::convert::Infallible;
use std::rc::Rc;

use front_common::Connection;
use mainstem_core::Conn;
use mainstem_core::account::Account;
use mainstem_core::imports::Mapped;
use mainstem_core::telemetry::{Receive, reason};
use mainstem_exchanges::Refusal;
use mainstem_message::amqp::{self, ExchangeRoute};
use mainstem_message::amqp10;
use mainstem_queues::operations::OperationError;
use mainstem_queues::{Backend, MAX_COPIED_BYTES, Ticket, permissions, subject_of, topics};
use mainstem_routing::{Message, Sender};
use mainstem_streams::{Error, Headroom, StreamRef};
use wire_amqp::{Properties, ReplyCode};

use super::submit::{QueueMessage, count_separate_copies, to_queues, to_subject};
use super::{PublishError, PublishHost, Route, RouteStatus, routes, with_publisher};

/// A message being published. The frontend [admits](Self::admit) it, [routes](Self::advance) it, and [sends](Self::send) it.
#[derive(Default)]
pub struct Content {
    pub route: Route,
    /// The properties in the encoding of AMQP 0-9-1, on which exchanges match.
    pub properties: Vec<u8>,
    /// The [stored sections](amqp10::stored_sections) of an AMQP 1.0 message.
    pub sections: Option<Vec<u8>>,
    /// Whether the properties include a headers table.
    pub has_headers: bool,
    /// The `user-id` property.
    pub user: Option<Box<[u8]>>,
    pub priority: Option<u8>,
    pub body: Vec<u8>,
    /// Whether the publisher is told if the message is unroutable.
    pub is_mandatory: bool,
    /// Whether the frontend has just found [headroom](Self::headroom_below) for the message, so that its queues need no second
    /// check.
    pub has_room: bool,
    pub receive: Receive,
    /// Whether `allow_responses` admitted the message.
    is_response: bool,
    /// Whether one of the route's subjects has a subscriber or a destination.
    has_receiver: bool,
    /// Whether the search for such a receiver has been repeated with a lookup.
    has_looked_up_receivers: bool,
}

/// An outcome that is known as soon as the message is sent. Its ticket gets the others.
pub enum EarlyOutcome<'a> {
    /// No stream stores the message for one of its subjects.
    NothingToStore,
    /// The client may not publish to one of the subjects.
    Forbidden,
    Refused(&'a StreamRef, Error),
}

impl Content {
    pub fn new(route: Route, is_mandatory: bool) -> Self {
        Self {
            route,
            is_mandatory,
            ..Self::default()
        }
    }

    pub fn bytes(&self) -> usize {
        let sections = self.sections.as_ref().map_or(0, Vec::len);
        self.route.key.len() + self.properties.len() + sections + self.body.len()
    }

    /// A generous estimate of the storage for one copy. Properties grow when they are written as headers.
    pub fn stored_bytes(&self) -> usize {
        const HEADER_GROWTH: usize = 4;
        const OVERHEAD_BYTES: usize = 1024;
        self.body.len() + HEADER_GROWTH * (self.bytes() - self.body.len()) + OVERHEAD_BYTES
    }

    /// The tightest headroom among the routed message's destinations, if it is below `bytes`.
    pub fn headroom_below<H: PublishHost>(
        &self,
        connection: &Connection<H>,
        bytes: usize,
    ) -> Option<Headroom> {
        let Route { queues, subjects, .. } = &self.route;
        let of_queues = queues.iter().filter_map(StreamRef::headroom);
        let of_subjects = subjects
            .messages()
            .filter_map(|message| routes(connection)?.headroom_below(&message, bytes));
        of_queues
            .chain(of_subjects)
            .reduce(Headroom::tighter)
            .filter(|headroom| headroom.free_bytes < bytes as u64)
    }

    /// The streams that will store the routed message.
    pub fn destinations<H: PublishHost>(&self, connection: &Connection<H>) -> Vec<StreamRef> {
        let mut streams = self.route.queues.clone();
        if let Some(routes) = routes(connection) {
            let messages = self.route.subjects.messages();
            streams.extend(messages.flat_map(|message| routes.streams_of(message.subject)));
        }
        streams
    }

    /// Builds the message's header block.
    pub(super) fn header_block(&self, route: ExchangeRoute<'_>) -> Vec<u8> {
        let block = amqp::encode(route, &self.properties);
        match &self.sections {
            Some(sections) => amqp10::with_sections(&block, sections),
            None => block,
        }
    }

    /// The number of outcomes that sending the message produces: one per queue and subject.
    pub fn outcome_count(&self) -> usize {
        self.route.queues.len() + self.route.subjects.count()
    }

    pub fn is_unroutable(&self) -> bool {
        self.route.queues.is_empty() && !self.has_receiver
    }

    /// The extra bytes needed for additional subjects, and for queues that must store their own copy of the message.
    pub fn copied_bytes<H: PublishHost>(&self, connection: &Connection<H>) -> usize {
        let Route { queues, subjects, .. } = &self.route;
        let queue_copies = count_separate_copies(connection, queues).min(queues.len().saturating_sub(1));
        (queue_copies + subjects.copies.len()) * self.bytes()
    }

    /// Checks that the `user-id` property, if set, names the authenticated user.
    pub fn check_user<H: PublishHost>(&mut self, connection: &Connection<H>) -> Result<(), PublishError> {
        let Some(named) = &self.user else {
            return Ok(());
        };
        with_publisher(connection, |_, principal| {
            let user = principal.user().unwrap_or("guest");
            if **named == *user.as_bytes() {
                return Ok(());
            }
            self.receive.explain("wrong_user_id");
            let named = String::from_utf8_lossy(named);
            let text = format!("user_id property set to '{named}' but authenticated user was '{user}'");
            Err(OperationError::precondition(text).into())
        })
    }

    /// Applies the account's mappings and the client's permissions. Returns false if a mapping drops the message, which is then
    /// unroutable.
    pub fn admit<H: PublishHost>(
        &mut self,
        connection: &Connection<H>,
        conn: &Conn,
    ) -> Result<bool, PublishError> {
        if &*self.route.exchange == topics::EXCHANGE {
            let id = connection.info.message_id();
            if !with_publisher(connection, |_, principal| self.map_keys(principal.account(), &id))? {
                self.receive.lose_to_mapping();
                return Ok(false);
            }
        }
        if let Err(error) = self.check_permission(connection) {
            if !self.admit_response(conn) {
                self.receive.deny();
                return Err(error);
            }
            self.is_response = true;
        }
        Ok(true)
    }

    /// Checks that the client may publish with each of the routing keys.
    pub fn check_permission<H: PublishHost>(&self, connection: &Connection<H>) -> Result<(), PublishError> {
        if self.is_response {
            return Ok(());
        }
        with_publisher(connection, |_, principal| {
            for key in self.route.keys() {
                permissions::publish(principal, &self.route.exchange, key)?;
            }
            Ok(())
        })
    }

    /// Whether `allow_responses` permits the message. Consumes one of the allowed responses.
    fn admit_response(&self, conn: &Conn) -> bool {
        let key = &self.route.key;
        let subject = match &*self.route.exchange {
            "" => Some(subject_of(&String::from_utf8_lossy(key)).into_bytes()),
            topics::EXCHANGE => topics::routed_subject(key),
            _ => None,
        };
        conn.restricts_publish()
            && !self.route.has_extra_keys()
            && subject.is_some_and(|subject| conn.admit_publish(&subject))
    }

    /// Applies the account's mappings to the keys of a publish to `amq.topic`. Returns false if they drop the message.
    fn map_keys(&mut self, account: &Account, id: &[u8]) -> Result<bool, PublishError> {
        if !account.has_table() {
            return Ok(true);
        }
        if !map_key(account, &mut self.route.key, id)? {
            return Ok(false);
        }
        for keys in [&mut self.route.cc_keys, &mut self.route.bcc_keys] {
            for mut key in std::mem::take(keys) {
                if map_key(account, &mut key, id)? {
                    keys.push(key);
                }
            }
        }
        Ok(true)
    }

    /// Like [`Route::advance`], and finds out whether a message without queues has other receivers.
    pub fn advance<H: PublishHost>(
        &mut self,
        connection: &Connection<H>,
    ) -> Result<RouteStatus, PublishError> {
        if self.has_looked_up_receivers {
            return Ok(RouteStatus::Done);
        }
        // The default exchange ignores properties.
        let properties = if self.route.exchange.is_empty() {
            Properties::default()
        } else {
            Properties::parse(&self.properties).unwrap_or_default()
        };
        let status = self.route.advance(connection, &properties);
        match &status {
            Err(PublishError::InternalExchange(_)) => self.receive.explain(reason::INVALID_DESTINATION),
            Err(PublishError::Exchange(Refusal::NoExchange(_))) => self.receive.explain(reason::NOT_FOUND),
            _ => {}
        }
        if status? == RouteStatus::NeedsLookup {
            return Ok(RouteStatus::NeedsLookup);
        }
        if self.route.reaches_topic && self.has_headers && self.is_for_own_service(connection)? {
            // Only the broker may tell a service who its requester is.
            self.properties = amqp::without_request_info(properties);
            self.sections = self.sections.as_deref().and_then(amqp10::without_request_info);
        }
        let Route { queues, subjects, .. } = &self.route;
        if queues.is_empty()
            && subjects.count() > 0
            && let Some(routes) = routes(connection)
        {
            self.has_receiver = subjects.messages().any(|message| routes.has_receiver(&message));
            if self.is_mandatory && !self.has_receiver {
                return Ok(RouteStatus::NeedsLookup);
            }
        }
        Ok(RouteStatus::Done)
    }

    /// Sends a routed message to a delay queue instead, from which it is routed again after `delay_ms`. The caller
    /// [advances](Self::advance) it once more.
    pub fn postpone(&mut self, delay_ms: u64) {
        self.has_looked_up_receivers = false;
        self.route.postpone(delay_ms);
    }

    /// Whether one of the keys names a service that the client's own account exports.
    fn is_for_own_service<H: PublishHost>(&self, connection: &Connection<H>) -> Result<bool, PublishError> {
        with_publisher(connection, |_, principal| {
            let account = principal.account();
            let is_service = |key| account.exports_service(&topics::subject_of(key));
            Ok(account.has_table() && self.route.keys().any(is_service))
        })
    }

    /// Does the work for which [`advance`](Self::advance) has stopped.
    pub async fn look_up(&mut self, store: &Backend, account: &str) -> Result<(), PublishError> {
        if !self.route.is_done() {
            return self.route.look_up(store, account).await;
        }
        self.has_looked_up_receivers = true;
        let routes = store.queues.routes(account);
        // A Kafka topic with a schema accepts a message depending on its content.
        let headers = amqp::encode(None, &self.properties);
        let messages: Vec<_> = self.route.subjects.messages().collect();
        for message in messages {
            let message = Message {
                headers: &headers,
                payload: &self.body,
                ..message
            };
            if routes.find_receiver(&message).await? {
                self.has_receiver = true;
                break;
            }
        }
        Ok(())
    }

    /// Fails the span of an unroutable message, unless an MQTT session stores it.
    #[cold]
    pub fn trace_unroutable<H: PublishHost>(
        &mut self,
        connection: &Connection<H>,
        conn: &Rc<Conn>,
        is_confirmed: bool,
    ) {
        // The routing of a mandatory message has already checked the sessions.
        if !self.is_mandatory
            && let Some(message) = self.route.subjects.messages().next()
        {
            let routes = routes(connection);
            let sender = Sender::new(&connection.local.worker, conn, routes.as_ref());
            sender.trace_unroutable(&mut self.receive, message.subject, is_confirmed);
        } else {
            self.receive.lose(reason::UNROUTABLE);
        }
    }

    /// Sends the routed message. Each of its [outcomes](Self::outcome_count) goes to `on_outcome` or to `ticket`. `encode` returns
    /// the header block for the queues, as [`amqp::encode`] does.
    pub fn send<H: PublishHost>(
        &self,
        connection: &Connection<H>,
        conn: &Rc<Conn>,
        ticket: Ticket,
        is_confirmed: bool,
        encode: impl FnOnce(ExchangeRoute<'_>, &[u8]) -> Rc<[u8]>,
        mut on_outcome: impl FnMut(EarlyOutcome<'_>),
    ) {
        let route = &self.route;
        for message in route.subjects.messages() {
            let routes = routes(connection);
            let sender = Sender {
                is_delegated: self.is_response || &*route.exchange != topics::EXCHANGE,
                ..Sender::new(&connection.local.worker, conn, routes.as_ref())
            };
            let message = Message {
                headers: &self.receive.extend(self.header_block(None)),
                payload: &self.body,
                // A mandatory message is not returned to its publisher if a persistent session matches it, so it must be stored for
                // that session.
                at_least_once: is_confirmed || self.is_mandatory,
                ..message
            };
            match to_subject(connection, sender, &message, &route.queues, Some(ticket)) {
                Ok(true) => {}
                Ok(false) => on_outcome(EarlyOutcome::NothingToStore),
                Err(_) => on_outcome(EarlyOutcome::Forbidden),
            }
        }
        if route.queues.is_empty() {
            return;
        }
        let is_direct = route.exchange.is_empty() && !route.has_extra_keys() && route.delay.is_none();
        let mut headers = encode(
            (!is_direct).then_some((&route.exchange, &route.key)),
            &self.properties,
        );
        if let Some(sections) = &self.sections {
            headers = amqp10::with_sections(&headers, sections).into();
        }
        headers = self.receive.extended(&headers).map_or(headers, Rc::from);
        if route.has_extra_keys() {
            headers = mainstem_message::with_cc_keys(&headers, &route.cc_keys, &route.bcc_keys).into();
        }
        let message = QueueMessage {
            headers: &headers,
            payload: &self.body,
            priority: self.priority,
            delay: route.delay.as_ref(),
            is_fan_out: !route.exchange.is_empty(),
            has_room: self.has_room,
        };
        let Ok(()) = to_queues(connection, &route.queues, &message, ticket, |queue, error| {
            on_outcome(EarlyOutcome::Refused(queue, error));
            Ok::<_, Infallible>(())
        });
    }
}

/// Returns false if the account's mappings drop the key.
fn map_key(account: &Account, key: &mut Box<[u8]>, id: &[u8]) -> Result<bool, OperationError> {
    match topics::map_key(account, key, id) {
        Mapped::Same => {}
        Mapped::To(mapped) => *key = mapped.into(),
        Mapped::Dropped => return Ok(false),
        Mapped::Refused => {
            let key = String::from_utf8_lossy(key);
            let text = format!("routing key {key:?} is mapped to an invalid or reserved subject");
            return Err(OperationError::new(ReplyCode::ACCESS_REFUSED, text));
        }
    }
    Ok(true)
}

/// Limits the [copied bytes](Content::copied_bytes) of a message or a transaction.
pub fn check_copy_limit(bytes: usize) -> Result<(), OperationError> {
    if bytes > MAX_COPIED_BYTES {
        return Err(OperationError::precondition(format!(
            "per-queue message copies and those for CC and BCC keys exceed the limit of {MAX_COPIED_BYTES} bytes"
        )));
    }
    Ok(())
}
