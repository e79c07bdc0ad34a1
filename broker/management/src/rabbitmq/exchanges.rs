//! Exchanges, including the default one, which the service does not list.

use bytes::Bytes;
use serde_json::{Value, json};

use super::request::{Fields, Request, Vhost};
use super::{Reply, merged, no_content, stored};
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

pub(super) fn parse(name: &str, fields: &Fields) -> Result<Exchange> {
    Ok(Exchange {
        name: name.to_owned(),
        kind: fields.text("type")?.unwrap_or("direct").to_owned(),
        durable: fields.flag("durable")?,
        auto_delete: fields.flag("auto_delete")?,
        internal: fields.flag("internal")?,
        arguments: fields.arguments()?,
    })
}

pub(super) async fn list(request: Request) -> Reply {
    let (vhosts, mut all) = (request.vhosts()?, Vec::new());
    for vhost in &vhosts {
        let page = request.service.exchanges(&vhost.actor, &ListQuery::all()).await?;
        all.extend(
            [default_exchange()]
                .into_iter()
                .chain(page.items)
                .map(|exchange| (vhost, exchange)),
        );
    }
    Ok(request
        .listing()?
        .respond(all.iter().map(|(vhost, exchange)| render(vhost, exchange)))?)
}

pub(super) async fn show(request: Request) -> Reply {
    let vhost = request.vhost()?;
    let exchange = match request.path("exchange") {
        "" => default_exchange(),
        name => request.service.exchange(&vhost.actor, name).await?,
    };
    Ok(request.one(render(&vhost, &exchange)))
}

pub(super) async fn declare(request: Request, body: Bytes) -> Reply {
    let (actor, exchange) = (
        request.vhost()?.actor,
        parse(request.path("exchange"), &Fields::parse(&body)?)?,
    );
    let before = request.service.exchange(&actor, &exchange.name).await;
    request.service.create_exchange(&actor, &exchange).await?;
    Ok(stored(&before))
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
