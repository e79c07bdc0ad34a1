//! Token logins and managed users work on every node during a rolling upgrade.

use std::time::Duration;

use anyhow::{Result, ensure};
use mainstem_tests::issuer::Issuer;
use mainstem_tests::protocols::retry;
use mainstem_tests::server::{Server, WAIT_TIMEOUT};
use mainstem_tests::{binaries, http, stomp, watch};
use serde_json::json;

use crate::cross::brokers::{ADMIN, administrator, issuer_config};
use crate::upgrade::exercise_during_upgrade;

fn publish(node: &Server, user: &str, password: &str) -> Result<http::Response> {
    let gateway = http::Client::for_api(node, "http")?.login(user, password);
    gateway.send("POST", "/v1/nats/news", b"x")
}

fn create_user(node: &Server, name: &str) -> Result<http::Response> {
    let api = http::Client::for_api(node, "console")?.login(ADMIN, ADMIN);
    api.json(
        "PUT",
        &format!("/api/v1/users/{name}"),
        &json!({"password": "secret", "full_access": true}),
    )
}

#[test]
#[ignore = "needs an older binary: make upgrade"]
fn tokens_and_managed_users_survive_a_rolling_upgrade() -> Result<()> {
    let issuer = Issuer::start()?;
    let token = issuer.token("bob", &["all"], Duration::from_secs(3_600));
    let auth =
        json!({"users": [administrator()], "roles": [{"name": "all"}], "issuers": [issuer_config(&issuer)]});
    let mut nodes = stomp::start_cluster_with(&binaries::previous()?, &json!({"auth": auth}).to_string())?;
    let mut users = Vec::new();
    exercise_during_upgrade(&mut nodes, |nodes| {
        for node in nodes {
            retry(WAIT_TIMEOUT, || watch::get_text(node, "/healthz"))?;
            retry(WAIT_TIMEOUT, || publish(node, "", &token)?.ok())?;
        }
        let name = format!("user{}", users.len());
        retry(WAIT_TIMEOUT, || {
            let created = create_user(&nodes[0], &name)?.ok()?;
            ensure!(created["missing"] == json!([]), "{created}");
            Ok(())
        })?;
        users.push(name);
        for node in nodes {
            for user in &users {
                publish(node, user, "secret")?.ok()?;
            }
        }
        Ok(())
    })
}
