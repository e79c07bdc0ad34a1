//! Bindings, which RabbitMQ identifies by source, destination and `properties_key`.

use axum::http::StatusCode;
use axum::http::header::LOCATION;
use axum::response::IntoResponse;
use bytes::Bytes;
use data_encoding::HEXLOWER;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::request::{Fields, Request, Vhost};
use super::{Reply, no_content};
use crate::model::{Binding, BindingFilter, DestinationType, ListQuery};
use crate::{Error, Result};

/// Form-encodes `text`, also escaping `~`, which is the separator in a `properties_key`.
fn escape(text: &str) -> String {
    let escape = |byte: u8| match byte {
        b' ' => "+".to_owned(),
        b'0'..=b'9' | b'A'..=b'Z' | b'a'..=b'z' | b'-' | b'.' | b'_' => char::from(byte).to_string(),
        _ => format!("%{byte:02X}"),
    };
    text.bytes().map(escape).collect()
}

fn properties_key(binding: &Binding) -> String {
    match (escape(&binding.routing_key), binding.arguments.is_empty()) {
        (key, true) if key.is_empty() => "~".to_owned(),
        (key, true) => key,
        (key, false) => {
            let digest = Sha256::digest(json!(binding.arguments).to_string());
            format!("{key}~{}", HEXLOWER.encode(&digest[..8]))
        }
    }
}

pub(super) fn render(vhost: &Vhost, binding: &Binding) -> Value {
    json!({
        "vhost": vhost.name,
        "source": binding.source,
        "destination": binding.destination,
        "destination_type": binding.destination_type,
        "routing_key": binding.routing_key,
        "arguments": binding.arguments,
        "properties_key": properties_key(binding),
    })
}

pub(super) fn parse(
    source: &str,
    (destination_type, destination): (DestinationType, &str),
    fields: &Fields,
) -> Result<Binding> {
    Ok(Binding {
        id: String::new(),
        source: source.to_owned(),
        destination: destination.to_owned(),
        destination_type,
        routing_key: fields.text("routing_key")?.unwrap_or_default().to_owned(),
        arguments: fields.arguments()?,
        suspended: false,
    })
}

fn destination(request: &Request) -> Option<(DestinationType, &str)> {
    let queue = request
        .optional_path("queue")
        .map(|name| (DestinationType::Queue, name));
    queue.or_else(|| Some((DestinationType::Exchange, request.optional_path("destination")?)))
}

/// Returns the declared bindings between the source and destination in the request path.
pub(super) async fn declared_bindings(request: &Request, vhost: &Vhost) -> Result<Vec<Binding>> {
    let (destination_type, destination) = destination(request).unzip();
    let filter = BindingFilter {
        source: request.optional_path("exchange").map(str::to_owned),
        destination: destination.map(str::to_owned),
        destination_type,
    };
    Ok(request
        .service
        .bindings(&vhost.actor, &ListQuery::all(), &filter)
        .await?
        .items)
}

pub(super) async fn list(request: Request) -> Reply {
    let vhosts = request.vhosts()?;
    let mut all = Vec::new();
    for vhost in &vhosts {
        // Each queue is bound to the default exchange by its name.
        if request.path("exchange").is_empty() && request.optional_path("destination").is_none() {
            let names: Vec<String> = match request.optional_path("queue") {
                // As in RabbitMQ, list this binding whether or not the queue exists.
                Some(name) => vec![name.to_owned()],
                None => {
                    let queues = request.service.queues(&vhost.actor, &ListQuery::all()).await?;
                    queues.items.into_iter().map(|queue| queue.name).collect()
                }
            };
            for name in names {
                all.push((
                    vhost,
                    Binding {
                        routing_key: name.clone(),
                        destination: name,
                        ..Binding::default()
                    },
                ));
            }
        }
        let bindings = declared_bindings(&request, vhost).await?;
        all.extend(bindings.into_iter().map(|binding| (vhost, binding)));
    }
    Ok(request
        .listing()?
        .respond(all.iter().map(|(vhost, binding)| render(vhost, binding)))?)
}

async fn find(request: &Request, vhost: &Vhost) -> Result<Binding> {
    let key = request.path("key");
    let all = declared_bindings(request, vhost).await?;
    let exact = all.iter().find(|binding| properties_key(binding) == key);
    // RabbitMQ also accepts a routing key that is not escaped.
    let found = exact.or_else(|| {
        all.iter().find(|binding| {
            !key.contains(['%', '+', '~']) && binding.arguments.is_empty() && binding.routing_key == key
        })
    });
    found.cloned().ok_or_else(|| Error::not_found("binding", key))
}

pub(super) async fn show(request: Request) -> Reply {
    let vhost = request.vhost()?;
    Ok(request.respond_with(render(&vhost, &find(&request, &vhost).await?)))
}

pub(super) async fn create(request: Request, body: Bytes) -> Reply {
    let binding = parse(
        request.path("exchange"),
        destination(&request).unwrap_or_default(),
        &Fields::parse(&body)?,
    )?;
    request
        .service
        .create_binding(&request.vhost()?.actor, &binding)
        .await?;
    let key = properties_key(&binding).replace('%', "%25").replace('+', "%2B");
    Ok((
        StatusCode::CREATED,
        [(LOCATION, format!("{}/{key}", escape(&binding.destination)))],
    )
        .into_response())
}

pub(super) async fn delete(request: Request) -> Reply {
    let vhost = request.vhost()?;
    request
        .service
        .delete_binding(&vhost.actor, &find(&request, &vhost).await?.id)
        .await?;
    Ok(no_content())
}
