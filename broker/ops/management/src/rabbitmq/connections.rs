//! Connections, channels and consumers for the protocols that RabbitMQ supports. A connection's name is its ID in the service.

use std::net::{Ipv4Addr, SocketAddr};

use front_common::connection_registry::AMQP10_SOFTWARE;
use mainstem_queues::{Queues, stream_name_of};
use serde_json::{Value, json};

use super::request::{Request, Vhost};
use super::{Reply, no_content};
use crate::model::{ClientSubscription, Connection, ConnectionFilter, ListQuery, Protocol};
use crate::{Error, Kind, Result};

async fn list_connections<'a>(
    request: &Request,
    vhosts: &'a [Vhost],
    protocols: &[Protocol],
    subscriptions: bool,
) -> Result<Vec<(&'a Vhost, Connection)>> {
    let mut all = Vec::new();
    for vhost in vhosts {
        for protocol in protocols {
            let filter = ConnectionFilter {
                protocol: Some(*protocol),
                subscriptions,
                ..ConnectionFilter::default()
            };
            let page = request
                .service
                .connections(&vhost.actor, &ListQuery::all(), &filter)
                .await?;
            all.extend(
                page.items
                    .into_iter()
                    .filter(|connection| subscriptions || !connection.embedded)
                    .map(|connection| (vhost, connection)),
            );
        }
    }
    Ok(all)
}

pub(super) async fn count_channels(request: &Request, vhosts: &[Vhost]) -> Result<usize> {
    Ok(list_connections(request, vhosts, &[Protocol::Amqp], false)
        .await?
        .iter()
        .map(|(_, connection)| connection.channels)
        .sum())
}

/// The connection's peer address. Typed clients reject null, so an embedded client gets the unspecified address.
fn peer(connection: &Connection) -> SocketAddr {
    let unspecified = (Ipv4Addr::UNSPECIFIED, 0).into();
    connection.address.parse().unwrap_or(unspecified)
}

fn render(vhost: &Vhost, connection: &Connection) -> Value {
    let protocol = match connection.protocol {
        Protocol::Amqp if connection.client.ends_with(AMQP10_SOFTWARE) => "AMQP 1-0".to_owned(),
        Protocol::Amqp => "AMQP 0-9-1".to_owned(),
        other => format!("{other:?}").to_uppercase(),
    };
    json!({
        "name": connection.id,
        "vhost": vhost.name,
        "node": connection.node,
        "user": connection.user.as_deref().unwrap_or_default(),
        "state": "running",
        "type": "network",
        "protocol": protocol,
        "ssl": connection.tls,
        "peer_host": peer(connection).ip(),
        "peer_port": peer(connection).port(),
        "connected_at": connection.since.parse::<jiff::Timestamp>().unwrap_or_default().as_millisecond(),
        "channels": connection.channels,
        "recv_oct": connection.bytes_in,
        "send_oct": connection.bytes_out,
        "send_pend": connection.pending_bytes,
        "user_provided_name": connection.name,
        "client_properties": { "connection_name": connection.name, "product": connection.client },
    })
}

pub(super) async fn list(request: Request) -> Reply {
    let vhosts = request.vhosts()?;
    let all = list_connections(
        &request,
        &vhosts,
        &[Protocol::Amqp, Protocol::Mqtt, Protocol::Stomp],
        false,
    )
    .await?;
    Ok(request
        .listing()?
        .respond(all.iter().map(|(vhost, connection)| render(vhost, connection)))?)
}

fn channel_name(connection: &Connection, number: u16) -> String {
    format!("{} ({number})", connection.id)
}

fn render_channel(vhost: &Vhost, connection: &Connection, number: u16) -> Value {
    let consumers = connection.subscription_list.iter();
    let state = connection
        .channel_states
        .iter()
        .find(|state| state.number == number);
    let state = state.cloned().unwrap_or_default();
    json!({
        "name": channel_name(connection, number),
        "number": number,
        "vhost": vhost.name,
        "node": connection.node,
        "user": connection.user.as_deref().unwrap_or_default(),
        "state": "running",
        "consumer_count": consumers.filter(|consumer| consumer.channel == number).count(),
        "confirm": state.confirms,
        "transactional": state.transactional,
        "prefetch_count": state.prefetch,
        "messages_unacknowledged": state.unacknowledged,
        "messages_unconfirmed": state.unconfirmed,
        "connection_details": { "name": connection.id, "peer_host": peer(connection).ip(), "peer_port": peer(connection).port() },
    })
}

fn render_consumer(
    queues: &Queues,
    vhost: &Vhost,
    connection: &Connection,
    consumer: &ClientSubscription,
) -> Value {
    let timeout = queues.consumer_timeout(&vhost.actor.account().name, &stream_name_of(&consumer.target));
    json!({
        "consumer_tag": consumer.id,
        "ack_required": consumer.acknowledges,
        "active": true,
        "activity_status": "up",
        "exclusive": consumer.exclusive,
        "prefetch_count": consumer.prefetch,
        "consumer_timeout": timeout.map_or(0, |timeout| timeout.as_millis() as u64),
        "arguments": {},
        "queue": { "name": consumer.target, "vhost": vhost.name },
        "channel_details": {
            "name": channel_name(connection, consumer.channel),
            "number": consumer.channel,
            "connection_name": connection.id,
            "node": connection.node,
            "user": connection.user.as_deref().unwrap_or_default(),
            "peer_host": peer(connection).ip(),
            "peer_port": peer(connection).port(),
        },
    })
}

pub(super) async fn channels(request: Request) -> Reply {
    let vhosts = request.vhosts()?;
    let only = request.optional_path("channel");
    let mut all = list_connections(&request, &vhosts, &[Protocol::Amqp], true).await?;
    all.retain(|(_, connection)| !connection.embedded);
    if request.optional_path("connection").is_some() {
        let (_, wanted) = find(&request).await?;
        let wanted = wanted?;
        all.retain(|(_, connection)| connection.id == wanted.id);
    }
    let channels = all.iter().flat_map(|(vhost, connection)| {
        connection
            .channel_list
            .iter()
            .map(move |number| render_channel(vhost, connection, *number))
    });
    request.one_or_all(
        "channel",
        only,
        channels.filter(|channel| only.is_none_or(|name| channel["name"] == name)),
    )
}

pub(super) async fn consumers(request: Request) -> Reply {
    let vhosts = request.vhosts()?;
    let all = list_connections(&request, &vhosts, &[Protocol::Amqp, Protocol::Stomp], true).await?;
    let queues = &request.service.store()?.queues;
    let consumers = all.iter().flat_map(|(vhost, connection)| {
        connection
            .subscription_list
            .iter()
            .filter(|consumer| consumer.queue)
            .map(move |consumer| render_consumer(queues, vhost, connection, consumer))
    });
    Ok(request.listing()?.respond(consumers)?)
}

/// Returns the connection's virtual host, and its details or the reason why they cannot be shown.
async fn find(request: &Request) -> Result<(Vhost, crate::Result<Connection>)> {
    let id = request.path("connection");
    for vhost in request.vhosts()? {
        match request.service.connection(&vhost.actor, id).await {
            Err(error) if matches!(error.kind, Kind::NotFound | Kind::Invalid) => {}
            found => return Ok((vhost, found)),
        }
    }
    Err(Error::not_found("connection", id))
}

pub(super) async fn show(request: Request) -> Reply {
    let (vhost, connection) = find(&request).await?;
    Ok(request.respond_with(render(&vhost, &connection?)))
}

pub(super) async fn close(request: Request) -> Reply {
    let (vhost, _) = find(&request).await?;
    request
        .service
        .disconnect(&vhost.actor, request.path("connection"))
        .await?;
    Ok(no_content())
}
