//! A viewer or operator without permissions acts in the admin API, and not on the messaging protocols.

use std::time::Duration;

use anyhow::{Result, ensure};
use mainstem_tests::issuer::Issuer;
use mainstem_tests::protocols::{Endpoint, Message, Protocol, is_timeout};
use serde_json::json;

use crate::cross::brokers::{ADMIN, Brokers, administrator, issuer_config};

#[test]
fn an_operator_without_permissions_acts_only_in_the_admin_api() -> Result<()> {
    let issuer = Issuer::start()?;
    let operator = json!({"name": "ann", "password": "ann", "admin_role": "operator"});
    let config = json!({"auth": {
        "users": [administrator(), operator],
        "roles": [{"name": "ops", "admin_role": "operator"}],
        "issuers": [issuer_config(&issuer)],
    }});
    let brokers = Brokers::start(3, &config)?;
    let admin = brokers.endpoint(0, ADMIN);
    let managed = json!({"password": "bob", "roles": ["ops"]});
    brokers.change(&admin, "PUT", "users/bob", &managed)?;
    let console = brokers.http("console", &admin)?;
    console
        .json("POST", "/api/v1/queues", &json!({"name": "jobs"}))?
        .ok()?;
    console
        .json("POST", "/api/v1/topics", &json!({"name": "orders"}))?
        .ok()?;

    let token = Endpoint {
        password: issuer.token("eve", &["ops"], Duration::from_secs(3_600)),
        ..brokers.endpoint(2, "eve")
    };
    for user in [brokers.endpoint(0, "ann"), brokers.endpoint(1, "bob"), token] {
        for protocol in Protocol::SUBJECT_BASED_VERSIONS {
            let subscribed = user.connect(protocol)?.subscribe("orders.>");
            ensure!(subscribed.is_err_and(|error| !is_timeout(&error)), "{protocol}");
        }
        for protocol in [Protocol::Nats, Protocol::Kafka] {
            let sent = user.connect(protocol)?.send("orders", &Message::new("refused"));
            ensure!(sent.is_err_and(|error| !is_timeout(&error)), "{protocol}");
        }
        let refused = brokers
            .http("http", &user)?
            .send("POST", "/v1/nats/orders", b"refused")?;
        ensure!(refused.status == 403, "{}", refused.text());

        let console = brokers.http("console", &user)?;
        for (kind, name) in [("queue", "jobs"), ("topic", "orders")] {
            let message = json!({"kind": kind, "name": name, "payload": "accepted"});
            console.json("POST", "/api/v1/messages", &message)?.ok()?;
            // Only one node leads the topic, so the other two forward the search.
            let found = console
                .get(&format!("/api/v1/messages?kind={kind}&name={name}&search=e"))?
                .ok()?;
            let found = found["items"].to_string();
            ensure!(
                found.contains("accepted") && !found.contains("refused"),
                "{found}"
            );
        }
        console
            .json("POST", "/api/v1/queue/purge?name=jobs", &json!({}))?
            .ok()?;
    }
    Ok(())
}
