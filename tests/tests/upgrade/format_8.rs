//! Tests that data format version 8 is written only once all nodes support it, and that older nodes are then rejected.

use anyhow::{Context as _, Result, ensure};
use mainstem_tests::jetstream::Api;
use mainstem_tests::kafka::start_cluster_with;
use mainstem_tests::operator::until;
use mainstem_tests::server::{Server, Signal};
use mainstem_tests::{binaries, http};
use serde_json::{Value, json};

use super::replace_binary;
use crate::repair::logs;

const CONFIG: &str =
    "auth: {no_auth_user: admin, users: [{name: admin, password: admin, admin_role: administrator}]}";

const ACTIVATED: &str = "format version 8 is now in use";

async fn until_logged(nodes: &[Server], text: &str) -> Result<()> {
    until(text, async || Ok(logs(nodes).contains(text).then_some(()))).await
}

async fn create_stream(node: &Server, name: &str) -> Result<()> {
    until("the stream exists", async || {
        Api::open(node)
            .await?
            .stream(name, json!({"num_replicas": 3}))
            .await?;
        Ok(Some(()))
    })
    .await
}

/// Checks that the old binary can neither open the last node's data nor join with an empty directory. Then
/// upgrades the node again.
async fn check_downgrade_is_refused(nodes: &mut [Server]) -> Result<()> {
    ensure!(
        replace_binary(&mut nodes[2], false).is_err(),
        "the old binary started"
    );
    nodes[2].await_exit()?;
    nodes[2].await_log("the data directory uses format version 8")?;

    let [data_dir, aside] = ["mainstem-data", "aside"].map(|name| nodes[2].dir().join(name));
    std::fs::rename(&data_dir, &aside)?;
    nodes[2].start_again()?;
    until_logged(nodes, "uses format version 8: upgrade it").await?;
    nodes[2].signal(Signal::KILL)?;
    nodes[2].await_exit()?;

    // The peers may have rejected the node before it created the directory.
    if data_dir.exists() {
        std::fs::remove_dir_all(&data_dir)?;
    }
    std::fs::rename(&aside, &data_dir)?;
    nodes[2].set_program(&binaries::broker()?.canonicalize()?);
    nodes[2].start_again()?;
    nodes[2].await_ready()
}

/// Calls the admin API until it succeeds. A user's password is its name.
async fn call(node: &Server, user: &str, request: &str, body: Value) -> Result<Value> {
    let (method, path) = request.split_once(' ').context("no method")?;
    until(request, async || {
        let client = http::Client::for_api(node, "console")?.login(user, user);
        client
            .json(method, &format!("/api/v1/{path}"), &body)?
            .ok()
            .map(Some)
    })
    .await
}

#[tokio::test]
#[ignore = "needs a binary of an earlier format: make upgrade"]
async fn routes_outlive_the_users_deleted_after_the_last_upgrade() -> Result<()> {
    let mut nodes = start_cluster_with(&binaries::previous()?.canonicalize()?, CONFIG)?;
    let test = async {
        call(&nodes[0], "admin", "POST queues", json!({"name": "q"})).await?;
        for user in ["early", "late", "mixed"] {
            let settings = json!({"password": user, "full_access": true, "admin_role": "administrator"});
            call(&nodes[0], "admin", &format!("PUT users/{user}"), settings).await?;
            let binding = json!({"source": "amq.topic", "destination": "q", "routing_key": user});
            call(&nodes[0], user, "POST bindings", binding).await?;
        }
        call(&nodes[0], "admin", "DELETE users/early", Value::Null).await?;
        for node in &mut nodes[..2] {
            replace_binary(node, true)?;
        }
        call(&nodes[0], "admin", "DELETE users/mixed", Value::Null).await?;
        ensure!(!logs(&nodes).contains(ACTIVATED), "activated despite an old node");

        replace_binary(&mut nodes[2], true)?;
        until_logged(&nodes, ACTIVATED).await?;
        call(&nodes[0], "admin", "DELETE users/late", Value::Null).await?;
        for node in &nodes {
            until("the node lists the routes", async || {
                let page = call(node, "admin", "GET routes", Value::Null).await?;
                let states = [0, 1, 2].map(|index| &page["items"][index]["state"]);
                ensure!(states == ["suspended", "orphaned", "suspended"], "{page}");
                Ok(Some(()))
            })
            .await?;
        }
        ensure!(
            !logs(&nodes).contains("malformed row"),
            "an old node got a new row"
        );
        // A node that has applied a new stream has also applied the earlier activation.
        create_stream(&nodes[2], "upgraded").await?;
        check_downgrade_is_refused(&mut nodes).await
    };
    test.await.with_context(|| logs(&nodes))
}
