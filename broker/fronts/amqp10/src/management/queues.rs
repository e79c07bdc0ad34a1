//! The management link's requests for queues.

use std::sync::Arc;

use front_queues::amqp::declarations::queue_declaration;
use front_queues::publish::replies;
use mainstem_queues::operations::{
    OperationError, QueueRequester, counts, declare_queue, delete_queue, purge_queue,
};
use mainstem_queues::{
    Arguments, Backend, Counts, Lifetime, QueueDeclaration, Value as Argument, name_of, permissions,
    stream_name_of,
};
use mainstem_streams::{LeaderLocation, StreamRef};
use wire_amqp10::{Encoded, Value};

use super::{Fields, Response, Work, string_map};
use crate::connection::Context;
use crate::session::nodes;

/// A queue's description, in the form that RabbitMQ's clients expect.
#[derive(Default)]
struct Description {
    name: String,
    lifetime: Lifetime,
    arguments: Arguments,
    counts: Counts,
    leader: String,
    replicas: Vec<String>,
}

impl Description {
    async fn of(
        requester: &QueueRequester,
        store: &Backend,
        queue: &StreamRef,
        own_node: String,
    ) -> Result<Self, OperationError> {
        let name = name_of(queue);
        let counts = counts(store, queue).await;
        let counts =
            counts.map_err(|error| OperationError::from_queue_error(&error, &name, &requester.vhost))?;
        let metadata = store
            .streams
            .metadata(queue.account(), queue.name())
            .unwrap_or_default();
        let cluster = store.streams.cluster();
        let node_name = |id| cluster.node_name(id).unwrap_or_else(|| own_node.clone());
        let leader = match cluster.leader_location(queue) {
            LeaderLocation::Remote(id) => node_name(id),
            _ => own_node.clone(),
        };
        Ok(Self {
            name,
            lifetime: Lifetime::from_metadata(&metadata),
            arguments: Arguments::from_metadata(&metadata).unwrap_or_default(),
            counts,
            leader,
            replicas: cluster.replicas_of(queue).0.into_iter().map(node_name).collect(),
        })
    }

    fn encode(&self, vhost: &str) -> Encoded {
        let arguments = string_map(self.arguments.iter().map(|(name, argument)| match argument {
            Argument::Text(text) => (name, Value::String(text)),
            Argument::Integer(number) => (name, Value::Long(*number)),
            Argument::Boolean(flag) => (name, Value::Bool(*flag)),
        }));
        let replicas = Encoded::array(self.replicas.iter().map(|name| Value::String(name)));
        string_map([
            ("name", Value::String(&self.name)),
            ("vhost", Value::String(vhost)),
            (
                "type",
                Value::String(arguments.as_map().get("x-queue-type").text().unwrap_or("classic")),
            ),
            ("durable", Value::Bool(!self.lifetime.is_transient)),
            ("auto_delete", Value::Bool(self.lifetime.is_auto_delete)),
            ("exclusive", Value::Bool(self.lifetime.owner.is_some())),
            ("arguments", arguments.value()),
            ("message_count", Value::ULong(self.counts.ready)),
            (
                "consumer_count",
                Value::UInt(self.counts.readers.try_into().unwrap_or(u32::MAX)),
            ),
            ("leader", Value::String(&self.leader)),
            ("replicas", replicas.value()),
        ])
    }
}

fn own_node(cx: Context<'_>) -> String {
    cx.front().state.node_name.get().cloned().unwrap_or_default()
}

pub(super) fn get(cx: Context<'_>, name: Box<str>) -> Result<Work, Response> {
    let (requester, store) = (cx.requester()?, cx.store()?);
    let own_node = own_node(cx);
    Ok(Box::pin(async move {
        let description = if replies::queue_exists(requester.principal.account(), &name) {
            let mut reply_address = Description {
                name: name.into(),
                leader: own_node,
                ..Description::default()
            };
            reply_address.counts.readers = 1;
            reply_address
        } else {
            let queue = nodes::resolve(&requester, &store, &QueueDeclaration::named(&name)).await?;
            Description::of(&requester, &store, &queue, own_node).await?
        };
        Ok(Response::ok(description.encode(&requester.vhost)))
    }))
}

pub(super) fn declare(cx: Context<'_>, name: &str, body: Value<'_>) -> Result<Work, Response> {
    if name.is_empty() {
        return Err(Response::error("400", "a queue needs a name"));
    }
    let (requester, store) = (cx.requester()?, cx.store()?);
    let fields = Fields::new(body, &["durable", "exclusive", "auto_delete", "arguments"])?;
    let is_exclusive = fields.get("exclusive")?.unwrap_or(false);
    let lifetime = Lifetime {
        is_transient: !fields.get("durable")?.unwrap_or(true),
        is_auto_delete: fields.get("auto_delete")?.unwrap_or(false),
        owner: is_exclusive.then(|| requester.owner.clone()),
    };
    let declaration = queue_declaration(&requester, name, lifetime, &fields.arguments(&mut Vec::new())?)?;
    if is_exclusive {
        cx.own_queue(name)?;
    }
    let own_node = own_node(cx);
    Ok(Box::pin(async move {
        let known = store
            .streams
            .find(requester.account(), &stream_name_of(&declaration.name));
        let queue = declare_queue(&requester, &store, &declaration).await?;
        let is_new = !known.is_ok_and(|known| known.id() == queue.id());
        Ok(Response {
            status: if is_new { "201" } else { "200" },
            body: Description::of(&requester, &store, &queue, own_node)
                .await?
                .encode(&requester.vhost),
        })
    }))
}

fn message_count(count: u64) -> Response {
    Response::ok(string_map([("message_count", Value::ULong(count))]))
}

pub(super) fn delete(cx: Context<'_>, name: Box<str>) -> Result<Work, Response> {
    let (requester, store) = (cx.requester()?, cx.store()?);
    Ok(Box::pin(async move {
        Ok(message_count(
            delete_queue(&requester, &store, &name, (false, false)).await?,
        ))
    }))
}

pub(super) fn purge(cx: Context<'_>, name: Box<str>) -> Result<Work, Response> {
    let (requester, store) = (cx.requester()?, cx.store()?);
    requester.check_permission(|principal| permissions::read_queue(principal, &name))?;
    let front = Arc::clone(&cx.connection.local.front);
    Ok(Box::pin(async move {
        let queue = requester.find(&store, &name).await?;
        front.state.recent_requeues.wait(&store, &queue).await;
        Ok(message_count(purge_queue(&requester, &store, &name).await?))
    }))
}
