//! Large filter sets, and filters that a permission covers only in part.

use anyhow::{Result, ensure};
use mainstem_tests::protocols::{Client, Message, Mqtt, Nats, retry};
use mainstem_tests::server::WAIT_TIMEOUT;
use serde_json::json;

use crate::cross::brokers::{ADMIN, Brokers, user};

#[test]
fn a_large_filter_set_selects_the_same_messages_as_a_small_one() -> Result<()> {
    let brokers = Brokers::start(1, &json!({"auth": {"users": [user(ADMIN)]}}))?;
    let mut admin = Nats::connect(&brokers.endpoint(0, ADMIN))?;
    admin.create_stream("s", json!({}))?;
    for subject in ["s.a.x", "s.a", "s.b", "s.b.x.y", "s.b.x", "s.c", "s.c.x.y"] {
        admin.store(subject, &Message::new(subject))?;
    }
    for (name, unused) in [("small", 0), ("large", 100)] {
        let mut filters = ["s.a", "s.b.*", "s.c.>"].map(String::from).to_vec();
        filters.extend((0..unused).map(|number| format!("s.{number}.*")));
        admin.create_consumer("s", name, json!({"filter_subjects": filters}))?;
        let next = format!("$JS.API.CONSUMER.MSG.NEXT.s.{name}");
        for expected in ["s.a", "s.b.x", "s.c.x.y"] {
            assert_eq!(admin.request(&next, &Message::new("1"))?, expected);
        }
    }
    Ok(())
}

#[test]
fn shared_subscription_delivers_the_parent_topic_only_to_permitted_members() -> Result<()> {
    let mut app = user("app");
    app["permissions"] = json!({"subscribe": {"allow": ["a.>", "b.>"]}});
    // A short grace period makes the broker check often for stored MQTT messages that it can delete.
    let config = json!({"auth": {"users": [user(ADMIN), app]}, "mqtt": {"return_grace": "3s"}});
    let brokers = Brokers::start(1, &config)?;
    let admin = brokers.endpoint(0, ADMIN);
    Box::new(Mqtt::connect(&admin)?).create_durable("offline", "$share/g/a/#")?;
    let mut member = Mqtt::connect(&brokers.endpoint(0, "app"))?;
    member.subscribe("$share/g/a/#")?;
    member.subscribe("$share/g/b/#")?;
    let mut publisher = Mqtt::connect(&admin)?;
    for subject in ["a", "b", "b.x"] {
        publisher.publish(subject, &Message::new(subject))?;
    }
    assert_eq!(member.receive()?.body, "b.x");
    let mut operator = Nats::connect(&admin)?;
    retry(2 * WAIT_TIMEOUT, || {
        let info = operator.call("STREAM.INFO.$MQTT_msgs", &json!({}))?;
        ensure!(info["state"]["messages"] == 1, "{info}");
        Ok(())
    })?;
    member.disconnect()?;
    let mut resumed = Mqtt::session(&admin, "offline")?;
    assert_eq!(retry(WAIT_TIMEOUT, || resumed.receive())?.body, "a");
    Ok(())
}
