//! The spans of a stream's deliveries across a leaf link.

use anyhow::{Result, ensure};
use mainstem_tests::binaries;
use mainstem_tests::cluster::free_ports;
use mainstem_tests::jetstream::Api;
use mainstem_tests::otlp::{Receiver, Span, traceparent};
use mainstem_tests::server::Launch;
use serde_json::json;

use super::live::PARENT;
use crate::leaf::support::{listener, remote};

#[tokio::test]
async fn a_delivery_across_a_link_has_its_span_at_the_origin() -> Result<()> {
    let receiver = Receiver::start()?;
    let port = free_ports(1)?[0];
    let start = |name: &str, config: String| {
        let config = format!("server_name: {name}\njetstream {{ domain: {name} }}\n{config}");
        Launch::jetstream(&binaries::broker()?, &config)?
            .env("OTEL_EXPORTER_OTLP_ENDPOINT", receiver.http_endpoint())
            .env("OTEL_BSP_SCHEDULE_DELAY", "20")
            .start()
    };
    let hub = start("hub", listener(port, ""))?;
    let edge = start("edge", remote(port, "", ""))?;
    let sides = [("hub", &hub), ("edge", &edge)];
    for (number, [(from, origin), (to, copy)]) in (1..).zip([sides, [sides[1], sides[0]]]) {
        let mut origin = Api::open(origin).await?;
        let mut copy = Api::open(copy).await?;
        origin.stream("S", json!({"subjects": [from]})).await?;
        let id = format!("{number:032x}");
        origin
            .put(from, &[("traceparent", &traceparent(&id, PARENT))], "x")
            .await?;
        let source = json!({"name": "S", "external": {"api": format!("$JS.{from}.API")}});
        copy.stream("COPY", json!({"subjects": [], "sources": [source]}))
            .await?;

        let trace = receiver.await_trace(&id, |trace| {
            trace.operations("commit").len() == 2 && !trace.operations("deliver").is_empty()
        });
        let trace = trace.await?;
        ensure!(trace.is_whole(PARENT), "{trace}");
        let describe = |span: &&Span| {
            let parent = trace.parent(span).map_or("", |parent| &parent.name);
            let keys = ["service.instance.id", "messaging.client.id", "mainstem.subject"];
            format!(
                "{parent}/{} {}",
                span.name,
                keys.map(|key| span.text(key)).join(" ")
            )
        };
        let deliveries: Vec<_> = trace.operations("deliver").iter().map(describe).collect();
        assert_eq!(deliveries, [format!("commit S/deliver S {from} {to} {from}")]);
    }
    Ok(())
}
