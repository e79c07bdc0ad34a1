//! Token logins and managed users are refused while an older node remains, which could enforce neither.

use std::time::Duration;

use anyhow::{Result, ensure};
use mainstem_tests::issuer::Issuer;
use mainstem_tests::protocols::retry;
use mainstem_tests::server::{Server, Signal, WAIT_TIMEOUT};
use mainstem_tests::{binaries, http, stomp, watch};
use serde_json::json;

use crate::cross::brokers::{ADMIN, administrator, issuer_config};

fn publish(node: &Server, user: &str, password: &str) -> Result<http::Response> {
    let gateway = http::Client::for_api(node, "http")?.login(user, password);
    gateway.send("POST", "/v1/nats/news", b"x")
}

fn create_user(node: &Server) -> Result<http::Response> {
    let api = http::Client::for_api(node, "console")?.login(ADMIN, ADMIN);
    api.json(
        "PUT",
        "/api/v1/users/ann",
        &json!({"password": "secret", "full_access": true}),
    )
}

#[test]
#[ignore = "needs a binary of format 5: make upgrade FROM=fc8c57df"]
fn tokens_and_managed_users_work_after_the_last_upgrade() -> Result<()> {
    let issuer = Issuer::start()?;
    let token = issuer.token("bob", &["all"], Duration::from_secs(3_600));
    let mut config = json!({"auth": {"users": [administrator()]}});
    let mut nodes = stomp::start_cluster_with(&binaries::previous()?, &config.to_string())?;
    config["auth"]["roles"] = json!([{"name": "all"}]);
    config["auth"]["issuers"] = json!([issuer_config(&issuer)]);
    let await_health = |node: &Server| retry(WAIT_TIMEOUT, || watch::get_text(node, "/healthz"));

    for next in 0..nodes.len() {
        for node in &nodes {
            await_health(node)?;
        }
        for upgraded in &nodes[..next] {
            publish(upgraded, ADMIN, ADMIN)?.ok()?;
            assert_eq!(publish(upgraded, "", &token)?.status, 401);
            upgraded.await_log("token refused: tokens require all nodes to be upgraded")?;
            let refusal = create_user(upgraded)?;
            let reason = refusal.text();
            ensure!(
                refusal.status == 503 && reason.contains("managed users require all nodes to be upgraded"),
                "{reason}"
            );
        }
        std::fs::write(nodes[next].dir().join("mainstem.yaml"), config.to_string())?;
        nodes[next].set_program(&binaries::broker()?.canonicalize()?);
        nodes[next].restart(Signal::TERM)?;
    }

    // Tokens come first, because they must not depend on a change to activate the format.
    for node in &nodes {
        retry(WAIT_TIMEOUT, || publish(node, "", &token)?.ok())?;
        await_health(node)?;
    }
    assert_eq!(create_user(&nodes[0])?.ok()?["missing"], json!([]));
    for node in &nodes {
        publish(node, "ann", "secret")?.ok()?;
    }
    Ok(())
}
