//! RabbitMQ's management link, over which its clients declare queues, exchanges and bindings, and renew their tokens.
//!
//! A request is a message whose `subject` is an HTTP method and whose `to` is a path. The response has the HTTP status as its
//! `subject`, and is sent on the client's receiving link that has the same name as the request link.

mod bindings;
mod queues;

use std::pin::Pin;

use front_queues::amqp::declarations::{declare_exchange, delete_exchange};
use front_queues::amqp::login;
use mainstem_core::auth::AuthError;
use mainstem_exchanges::Exchange;
use mainstem_message::amqp10::{decode_segment, named_entries, to_table};
use mainstem_queues::operations::OperationError;
use wire_amqp::{ReplyCode, Table};
use wire_amqp10::{Encoded, Field, Map, Message, Properties, Section, Value, condition};

use crate::connection::Context;
use crate::consume::outbound::Source;
use crate::consume::replies::check_capacity;
use crate::error::{CloseReason, Refusal};
use crate::publish::outcomes::{Outcome, conclude};
use crate::publish::transfers::Delivery;
use crate::session::{Link, LinkId, link};

pub(crate) const ADDRESS: &str = "/management";

/// Maximum size of a management request's body. Equals the default frame size, which limits arguments in AMQP 0-9-1.
const MAX_BODY_BYTES: usize = 128 << 10;

struct Response {
    status: &'static str,
    body: Encoded,
}

impl Response {
    fn no_content() -> Self {
        Self {
            status: "204",
            body: Encoded::default(),
        }
    }

    fn ok(body: Encoded) -> Self {
        Self { status: "200", body }
    }

    fn error(status: &'static str, text: &str) -> Self {
        Self {
            status,
            body: Encoded::new(&text),
        }
    }
}

impl From<OperationError> for Response {
    fn from(error: OperationError) -> Self {
        let status = match error.code {
            _ if error.is_inequivalent() => "409",
            _ if error.cause.as_deref().is_some_and(mainstem_routing::is_transient) => "503",
            ReplyCode::ACCESS_REFUSED => "403",
            ReplyCode::NOT_FOUND => "404",
            ReplyCode::RESOURCE_ERROR => "503",
            _ => "400",
        };
        Self::error(status, &error.text)
    }
}

impl From<Refusal> for Response {
    fn from(refusal: Refusal) -> Self {
        let status = if refusal.condition == condition::INVALID_FIELD {
            "400"
        } else {
            "503"
        };
        Self::error(status, &refusal.description)
    }
}

/// The work that a management request runs on the store's runtime. Both `Ok` and `Err` hold a response for the client.
type Work = Pin<Box<dyn Future<Output = Result<Response, Response>> + Send>>;

/// The data needed to respond to a management request.
struct Requester {
    delivery: Delivery,
    link_name: Box<str>,
    message_id: Encoded,
}

/// Strips a leading null body section, which RabbitMQ's Python client puts before the properties of a management request.
pub(crate) fn skip_leading_body(encoded: &[u8]) -> &[u8] {
    const NULL_BODY: &[u8] = b"\x00\x53\x77\x40";
    encoded.strip_prefix(NULL_BODY).unwrap_or(encoded)
}

/// Handles a message to the management address. After an error, the caller rejects the message.
pub(crate) fn on_request(
    cx: Context<'_>,
    delivery: Delivery,
    link_name: &str,
    message: &Message<'_>,
) -> Result<(), Refusal> {
    let (Some(method), Some(path)) = (message.properties.subject, message.properties.to) else {
        return Err(Refusal::invalid(
            "a management request needs a method in `subject` and a path in `to`",
        ));
    };
    if delivery.transaction.is_some() {
        return Err(Refusal::unsupported("management requests in a transaction"));
    }
    if mainstem_message::amqp10::payload(message.body).len() > MAX_BODY_BYTES {
        return Err(Refusal::invalid(format!(
            "a management request is limited to {MAX_BODY_BYTES} bytes"
        )));
    }
    response_link(cx, delivery.link.channel, link_name)?;
    let body = message.body.value()?;
    let requester = Requester {
        delivery,
        link_name: link_name.into(),
        message_id: Encoded::new(&message.properties.message_id),
    };
    if let ("PUT", "/auth/tokens", Value::Binary(token)) = (method, path, body) {
        renew_token(cx, token, requester);
        return Ok(());
    }
    match plan(cx, method, path, body) {
        Err(response) => requester.respond(cx, &response),
        Ok(work) => cx.run(&*cx.store()?, async { Ok(work.await) }, move |cx, result| {
            let (Ok(response) | Err(response)) = result.unwrap_or_else(|refusal| Err(refusal.into()));
            requester.respond(cx, &response);
        }),
    }
    Ok(())
}

fn plan(cx: Context<'_>, method: &str, path: &str, body: Value<'_>) -> Result<Work, Response> {
    let (path, query) = path.split_once('?').unwrap_or((path, ""));
    let segments: Vec<&str> = path.split('/').collect();
    match (method, &segments[..]) {
        ("GET", ["", "queues", name]) => queues::get(cx, decode(name)?),
        ("PUT", ["", "queues", name]) => queues::declare(cx, &decode(name)?, body),
        ("DELETE", ["", "queues", name]) => queues::delete(cx, decode(name)?),
        ("DELETE", ["", "queues", name, "messages"]) => queues::purge(cx, decode(name)?),
        ("PUT", ["", "exchanges", name]) => put_exchange(cx, decode(name)?, body),
        ("DELETE", ["", "exchanges", name]) => remove_exchange(cx, decode(name)?),
        ("GET", ["", "bindings"]) => bindings::list(cx, query),
        ("POST", ["", "bindings"]) => bindings::add(cx, body),
        ("DELETE", ["", "bindings", location]) => bindings::remove(cx, location),
        _ => Err(Response::error("400", "unknown method or path")),
    }
}

fn decode(segment: &str) -> Result<Box<str>, Refusal> {
    let name = decode_segment(segment).ok_or_else(|| Refusal::invalid("a name in the path is not UTF-8"))?;
    check_length(&name)?;
    Ok(name)
}

fn check_length(name: &str) -> Result<(), Refusal> {
    if name.len() > wire_amqp::MAX_SHORT_STRING_BYTES {
        return Err(Refusal::invalid("names and keys are limited to 255 bytes"));
    }
    Ok(())
}

/// The fields of a management request's body, which is an AMQP map.
struct Fields<'a>(Map<'a>);

impl<'a> Fields<'a> {
    /// Decodes a management request's `body` as a map. Fails if the map has a field that is not in `known`.
    fn new(body: Value<'a>, known: &[&str]) -> Result<Self, Refusal> {
        let map = Map::decode(body).map_err(|_| Refusal::invalid("the body must be a map"))?;
        match map
            .iter()
            .find(|(key, _)| !key.text().is_some_and(|name| known.contains(&name)))
        {
            Some((key, _)) => Err(Refusal::invalid(format!(
                "unknown field {:?}",
                key.text().unwrap_or_default()
            ))),
            None => Ok(Self(map)),
        }
    }

    fn get<T: Field<'a>>(&self, name: &str) -> Result<Option<T>, Refusal> {
        Option::decode(self.0.get(name))
            .map_err(|_| Refusal::invalid(format!("field {name:?} has the wrong type")))
    }

    fn arguments<'b>(&self, buffer: &'b mut Vec<u8>) -> Result<Table<'b>, Refusal> {
        let arguments: Map<'_> = self.get("arguments")?.unwrap_or_default();
        for (name, _) in arguments.iter() {
            check_length(
                name.text()
                    .ok_or_else(|| Refusal::invalid("the name of an argument must be a string"))?,
            )?;
        }
        Ok(to_table(named_entries(arguments), buffer))
    }
}

fn string_map<'a>(entries: impl IntoIterator<Item = (&'a str, Value<'a>)>) -> Encoded {
    Encoded::map(
        entries
            .into_iter()
            .map(|(name, value)| (Value::String(name), value)),
    )
}

fn put_exchange(cx: Context<'_>, name: Box<str>, body: Value<'_>) -> Result<Work, Response> {
    let fields = Fields::new(body, &["type", "durable", "auto_delete", "internal", "arguments"])?;
    let exchange = Exchange {
        durable: fields.get("durable")?.unwrap_or(true),
        auto_delete: fields.get("auto_delete")?.unwrap_or(false),
        internal: fields.get("internal")?.unwrap_or(false),
        ..Exchange::new(
            fields.get("type")?.unwrap_or("direct"),
            &fields.arguments(&mut Vec::new())?,
        )
    };
    let (requester, store) = (cx.requester()?, cx.store()?);
    Ok(Box::pin(async move {
        declare_exchange(&requester, &store, &name, Some(&exchange)).await?;
        Ok(Response::no_content())
    }))
}

fn remove_exchange(cx: Context<'_>, name: Box<str>) -> Result<Work, Response> {
    let (requester, store) = (cx.requester()?, cx.store()?);
    Ok(Box::pin(async move {
        delete_exchange(&requester, &store, &name, false).await?;
        Ok(Response::no_content())
    }))
}

/// Replaces the client's authentication token. If the new token is refused, the connection is closed.
fn renew_token(cx: Context<'_>, token: &[u8], requester: Requester) {
    let renewed = login::renew(cx.connection, cx.conn, token, move |connection, conn, renewed| {
        renewed.map_err(|error| match error {
            AuthError::Busy => CloseReason::error(condition::RESOURCE_LIMIT_EXCEEDED, error.to_string()),
            _ => CloseReason::error(
                condition::UNAUTHORIZED_ACCESS,
                format!("the new token was refused: {error}"),
            ),
        })?;
        requester.respond(Context { connection, conn }, &Response::no_content());
        Ok(())
    });
    if let Err(reason) = renewed {
        cx.connection.close(reason);
    }
}

/// Finds the session's response link that is paired with the management request link called `name`.
fn response_link(cx: Context<'_>, channel: u16, name: &str) -> Result<LinkId, Refusal> {
    let found = cx.with_client(|client| {
        client
            .sessions
            .get(&channel)?
            .links
            .iter()
            .find_map(|(&handle, link)| match link {
                Link::Outgoing(link) if link.source == Source::Management && *link.name == *name => {
                    Some(check_capacity(link).map(|()| LinkId { channel, handle }))
                }
                _ => None,
            })
    });
    let unpaired = || {
        Refusal::new(
            condition::PRECONDITION_FAILED,
            "the session has no receiving link of this name from /management",
        )
    };
    found.ok_or_else(unpaired)?
}

impl Requester {
    fn respond(&self, cx: Context<'_>, response: &Response) {
        let id = match response_link(cx, self.delivery.link.channel, &self.link_name) {
            Ok(id) => id,
            Err(refusal) => return link::fail(cx, self.delivery.link, &refusal),
        };
        let properties = Properties {
            subject: Some(response.status),
            correlation_id: self.message_id.value(),
            ..Properties::default()
        };
        let mut encoded = Vec::new();
        properties.encode(&mut encoded);
        Section::ApplicationProperties.write_map(
            &mut encoded,
            [(Value::String("http:response"), Value::String("1.1"))],
        );
        Section::Value.write(&mut encoded, response.body.value());
        conclude(cx, self.delivery, Outcome::Accepted);
        cx.write(|client, out| {
            let (link, mut sender) =
                client
                    .sessions
                    .get_mut(&id.channel)?
                    .outgoing(id.handle, &mut client.readers, out)?;
            link.send(&mut sender, &encoded, None);
            Some(())
        });
    }
}
