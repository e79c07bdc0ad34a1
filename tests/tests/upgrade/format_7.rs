//! Tests that data format version 7 is written only once all nodes support it, and that older nodes are then rejected.

use anyhow::{Context as _, Result, ensure};
use mainstem_tests::jetstream::Api;
use mainstem_tests::kafka::{start_cluster_binary, start_cluster_with};
use mainstem_tests::operator::until;
use mainstem_tests::server::{Server, Signal};
use mainstem_tests::{amqp10, binaries};
use serde_json::json;

use crate::identity::rabbitmq_tags::{rights, set_role, set_tags};
use crate::repair::{logs, until_erased};
use crate::upgrade::replace_binary;

pub(super) const ACTIVATED: &str = "format version 8 is now in use";
const NOT_ERASED: &str = "a deleted message is not erased";

pub(super) async fn until_logged(nodes: &[Server], text: &str) -> Result<()> {
    until(text, async || Ok(logs(nodes).contains(text).then_some(()))).await
}

pub(super) async fn create_stream(node: &Server, name: &str) -> Result<()> {
    until("the stream exists", async || {
        Api::open(node)
            .await?
            .stream(name, json!({"num_replicas": 3}))
            .await?;
        Ok(Some(()))
    })
    .await
}

/// Stores a message and deletes it securely, retrying with a new payload each time. Returns the payload that succeeded.
async fn store_and_erase(node: &Server, stream: &str) -> Result<String> {
    let mut attempts = 0;
    until("a message is stored and deleted", async || {
        attempts += 1;
        let secret = format!("<secret {attempts} in {stream}>");
        let mut api = Api::open(node).await?;
        let sequence = api.publish_stored(&format!("{stream}.a"), &secret).await?;
        api.call_ok(&format!("STREAM.MSG.DELETE.{stream}"), &json!({"seq": sequence}))
            .await?;
        Ok(Some(secret))
    })
    .await
}

/// Checks that the old binary can neither open the last node's data nor join with an empty directory. Then
/// upgrades the node again.
pub(super) async fn check_downgrade_is_refused(nodes: &mut [Server]) -> Result<()> {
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

#[tokio::test]
#[ignore = "needs a binary of format 6: make upgrade"]
async fn secure_delete_erases_only_after_the_last_upgrade() -> Result<()> {
    let mut nodes = start_cluster_binary(&binaries::previous()?.canonicalize()?)?;
    let test = async {
        until_logged(&nodes, "format version 6 is now in use").await?;
        create_stream(&nodes[0], "mixed").await?;
        for node in &mut nodes[..2] {
            replace_binary(node, true)?;
        }
        // Move leadership to an upgraded node: the leader decides whether to erase, and the old release does not log that.
        until("an upgraded leader declines to erase", async || {
            let placement = json!({"placement": {"preferred": "n0"}});
            Api::open(&nodes[0])
                .await?
                .call("STREAM.LEADER.STEPDOWN.mixed", &placement)
                .await?;
            store_and_erase(&nodes[0], "mixed").await?;
            Ok(logs(&nodes).contains(NOT_ERASED).then_some(()))
        })
        .await?;
        ensure!(!logs(&nodes).contains(ACTIVATED), "activated despite an old node");

        replace_binary(&mut nodes[2], true)?;
        until_logged(&nodes, ACTIVATED).await?;
        // Create a stream as a barrier: a node that has applied it has also applied the earlier activation of format 7.
        create_stream(&nodes[2], "upgraded").await?;
        check_downgrade_is_refused(&mut nodes).await?;

        let secret = store_and_erase(&nodes[2], "upgraded").await?;
        for node in &nodes {
            until_erased(node, &[&secret]).await?;
        }
        Ok(())
    };
    test.await.with_context(|| logs(&nodes))
}

#[tokio::test]
#[ignore = "needs a binary of format 6: make upgrade"]
async fn no_user_with_rabbitmq_tags_gains_a_right() -> Result<()> {
    let config = "auth: {users: [{name: guest, password: guest, admin_role: administrator}]}";
    let mut nodes = start_cluster_with(&binaries::previous()?.canonicalize()?, config)?;
    let expected = [
        ("management", "publish purge close-own"),
        ("monitoring", "nodes see"),
        ("policymaker", "publish purge declare policy close-own"),
        ("promoted", "publish purge nodes see close-own close"),
    ];
    for (name, _) in expected {
        until("the user exists", async || {
            set_tags(&nodes[0], name, name).map(Some)
        })
        .await?;
    }
    assert_eq!(set_role(&nodes[0], "users/promoted", "operator")?, 200);
    for (name, kept) in expected {
        let before = until("the rights are known", async || {
            rights(&nodes[0], name).await.map(Some)
        })
        .await?;
        ensure!(
            kept.split(' ')
                .all(|right| before.split(' ').any(|had| had == right)),
            "{name}: {before}"
        );
    }

    // An old node must be able to read the tags that an upgraded one writes.
    replace_binary(&mut nodes[0], true)?;
    until("an old node knows the user", async || {
        set_tags(&nodes[0], "mixed", "management")?;
        rights(&nodes[2], "mixed").await.map(Some)
    })
    .await?;

    for node in &mut nodes[1..] {
        replace_binary(node, true)?;
    }
    until_logged(&nodes, ACTIVATED).await?;
    for (name, kept) in expected {
        let after = until("the rights are known", async || {
            rights(&nodes[0], name).await.map(Some)
        })
        .await?;
        assert_eq!(after, kept, "{name}");
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs a binary of format 6: make upgrade"]
async fn amqp10_is_refused_until_the_last_upgrade() -> Result<()> {
    let mut nodes = start_cluster_binary(&binaries::previous()?.canonicalize()?)?;
    until_logged(&nodes, "format version 6 is now in use").await?;
    for node in &mut nodes[..2] {
        replace_binary(node, true)?;
    }
    let address = nodes[0].address("amqp")?;
    until("the refusal names the upgrade", async || {
        let error = amqp10::Client::connect(address)
            .err()
            .context("connected despite an old node")?;
        Ok(error
            .to_string()
            .contains("all nodes to be upgraded")
            .then_some(()))
    })
    .await?;

    replace_binary(&mut nodes[2], true)?;
    until("a message is accepted", async || {
        let mut client = amqp10::Client::connect(address)?;
        let sender = client.sender(Some("q"))?;
        client.publish(sender, &amqp10::text_message("m")).map(Some)
    })
    .await
    .map(drop)
}
