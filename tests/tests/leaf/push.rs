//! Tests that a push consumer waits for its own subscriber, wherever observers with wildcards are.

use anyhow::{Context, Result, ensure};
use mainstem_tests::protocols::{Client, Endpoint, Message, Nats};
use serde_json::json;

use super::destinations::start;
use crate::cross::brokers::ADMIN;

#[test]
fn only_a_subscriber_of_the_deliver_subject_and_group_starts_a_push_consumer() -> Result<()> {
    let edge = json!({"name": "edge", "exports": [{"stream": "wide.*.*"}, {"stream": "exact.>"}]});
    let imports = json!([
        {"stream": "wide.*.*", "account": "edge", "to": "in.$2.$1"},
        {"stream": "exact.plain", "account": "edge", "to": "literal.plain"},
        {"stream": "exact.group", "account": "edge", "to": "literal.group"},
    ]);
    let member = |name, account| json!({"name": name, "password": name, "account": account});
    let auth = json!({
        "accounts": [edge, {"name": "reader", "imports": imports}],
        "users": [member(ADMIN, "edge"), member("reader", "reader")],
    });
    let hub = start(
        "hub",
        1,
        None,
        json!({"auth": auth, "streams": {"domain": "hub"}}),
    )?;
    let leaf = start("leaf", 3, Some(&hub), json!({"streams": {"domain": "edge"}}))?;
    let [home, peer] = [0, 1].map(|node| leaf.endpoint(node, ADMIN));
    let (up, importer) = (hub.endpoint(0, ADMIN), hub.endpoint(0, "reader"));
    let propagate = || {
        leaf.propagate_interest()?;
        home.propagate_interest(&up)?;
        peer.propagate_interest(&up)
    };
    propagate()?;
    let mut admin = Nats::connect(&home)?;
    admin.create_stream("S", json!({"subjects": ["stored"]}))?;
    admin.store("stored", &Message::new("order"))?;

    // Each case has a subscriber, its wildcard, the deliver subject, and the subscriber's name for that subject.
    let cases: [(&Endpoint, &str, &str, &str); 5] = [
        (&home, "*.*", "home.KIND", "home.KIND"),
        (&peer, "peer.*", "peer.KIND", "peer.KIND"),
        (&up, "hub.*", "hub.KIND", "hub.KIND"),
        (&importer, "in.>", "wide.x.KIND", "in.KIND.x"),
        (&importer, "other.>", "exact.KIND", "literal.KIND"),
    ];
    for (number, (endpoint, wildcard, deliver, local)) in cases.into_iter().enumerate() {
        for (kind, group) in [("plain", None), ("group", Some("workers"))] {
            let name = format!("{kind}{number}");
            let subject = local.replace("KIND", kind);
            let mut observer = Nats::connect(endpoint)?;
            observer.subscribe(wildcard)?;
            if group.is_some() {
                observer.subscribe(&subject)?;
                observer.join_queue_group(&subject, "others")?;
            }
            propagate()?;
            let config = json!({
                "deliver_subject": deliver.replace("KIND", kind), "deliver_group": group.unwrap_or_default(),
            });
            admin.create_consumer("S", &name, config)?;
            let info = admin.call(&format!("CONSUMER.INFO.S.{name}"), &json!({}))?;
            ensure!(
                info["push_bound"] != true && info["num_pending"] == 1,
                "{subject}: {info}"
            );

            let mut subscriber = Nats::connect(endpoint)?;
            match group {
                Some(group) => subscriber.join_queue_group(&subject, group)?,
                None => subscriber.subscribe(&subject)?,
            }
            assert_eq!(subscriber.receive().context(subject)?.body, "order");
        }
    }
    Ok(())
}
