//! What an operator sees of AMQP 1.0 clients.

use anyhow::Result;
use mainstem_tests::protocols::{Amqp10, Client as _, Message};
use mainstem_tests::{kafka, watch};
use serde_json::json;

use super::assert_contains;
use super::transactions::Transaction;
use crate::management::support::{Api, endpoint, first_item_field};

#[test]
fn a_connection_is_listed_counted_and_can_be_closed() -> Result<()> {
    let server = kafka::start("")?;
    let api = Api::new(&server)?;
    let mut client = Amqp10::connect(&endpoint(&server, "app")?)?;
    client.listen("q")?;
    client.send("q", &Message::new("hello"))?;
    client.receive()?;

    let shown = json!({"items": [{"messages_in": 1, "messages_out": 1, "subscriptions": 1}]});
    let page = api.await_matching("connections?protocol=amqp", &shown)?;
    assert_contains(&page.to_string(), "AMQP 1.0");
    let metrics = watch::get_text(&server, "/metrics")?;
    assert_contains(&metrics, "\nmainstem_amqp_connections 1\n");
    assert_contains(&watch::get_text(&server, "/amqpz")?, "\"1.0\"");

    let detailed = "connections?protocol=amqp&subscriptions=true";
    let channel = |is_on: bool| json!({"items": [{"channel_states": [{"transactional": is_on}]}]});
    api.await_matching(detailed, &channel(false))?;
    Transaction::declare(&mut client.client)?;
    api.await_matching(detailed, &channel(true))?;

    api.call(
        "DELETE",
        &format!("connection?id={}", first_item_field(&page, "id")?),
    )?;
    assert_contains(&client.client.ending(None), "disconnected by an operator");
    Ok(())
}
