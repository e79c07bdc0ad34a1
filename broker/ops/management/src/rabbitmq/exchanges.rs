//! Exchanges, including the default one, which the service does not list.

use bytes::Bytes;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::activity::Activity;
use super::rates::add_counter;
use super::request::{Fields, Request, Vhost};
use super::{Reply, merged, no_content, put_response};
use crate::Result;
use crate::model::{Exchange, ListQuery};

fn default_exchange() -> Exchange {
    Exchange {
        kind: "direct".into(),
        durable: true,
        ..Exchange::default()
    }
}

pub(super) fn render(vhost: &Vhost, exchange: &Exchange) -> Value {
    merged(json!(exchange), json!({ "vhost": vhost.name }))
}

/// Renders an exchange with its `message_stats`. As in RabbitMQ, an unused exchange has none.
fn with_stats(request: &Request, vhost: &Vhost, exchange: &Exchange, activity: &Activity) -> Value {
    let mut item = render(vhost, exchange);
    let account = &vhost.actor.account().name;
    if let Some(&(published, routed)) = activity.exchanges.get(&exchange.name) {
        let rates = request
            .rates
            .observe(
                account,
                ("exchange", &exchange.name),
                Instant::now(),
                [published, routed, 0],
            )
            .unwrap_or_default();
        add_counter(&mut item["message_stats"], "publish_in", published, rates[0]);
        add_counter(&mut item["message_stats"], "publish_out", routed, rates[1]);
    }
    item
}

pub(super) fn parse(name: &str, fields: &Fields) -> Result<Exchange> {
    Ok(Exchange {
        name: name.to_owned(),
        kind: fields.text("type")?.unwrap_or("direct").to_owned(),
        durable: fields.flag("durable")?,
        auto_delete: fields.flag("auto_delete")?,
        internal: fields.flag("internal")?,
        arguments: fields.arguments()?,
        ..Exchange::default()
    })
}

pub(super) async fn list(request: Request) -> Reply {
    let request = &request;
    let mut all = Vec::new();
    for vhost in request.vhosts()? {
        let mut exchanges = request
            .service
            .exchanges(&vhost.actor, &ListQuery::all())
            .await?
            .items;
        exchanges.insert(0, default_exchange());
        let activity = Activity::gather(request, &vhost, Vec::new()).await?;
        all.push((vhost, exchanges, activity));
    }
    let items = all.iter().flat_map(|(vhost, exchanges, activity)| {
        exchanges
            .iter()
            .map(move |exchange| with_stats(request, vhost, exchange, activity))
    });
    Ok(request.listing()?.respond(items)?)
}

pub(super) async fn show(request: Request) -> Reply {
    let vhost = request.vhost()?;
    let exchange = match request.path("exchange") {
        "" => default_exchange(),
        name => request.service.exchange(&vhost.actor, name).await?,
    };
    let activity = Activity::gather(&request, &vhost, Vec::new()).await?;
    Ok(request.respond_with(with_stats(&request, &vhost, &exchange, &activity)))
}

pub(super) async fn declare(request: Request, body: Bytes) -> Reply {
    let actor = request.vhost()?.actor;
    let exchange = parse(request.path("exchange"), &Fields::parse(&body)?)?;
    let before = request.service.exchange(&actor, &exchange.name).await;
    request.service.create_exchange(&actor, &exchange).await?;
    Ok(put_response(&before))
}

pub(super) async fn delete(request: Request) -> Reply {
    request
        .service
        .delete_exchange(
            &request.vhost()?.actor,
            request.path("exchange"),
            request.flag("if-unused"),
        )
        .await?;
    Ok(no_content())
}
