//! Helpers for transferring leadership and waiting for replicas to catch up.

use anyhow::{Context as _, Result};
use async_nats::ConnectOptions;
use mainstem_tests::cluster::Cluster;
use mainstem_tests::jetstream::Api;
use mainstem_tests::operator::until;
use serde_json::{Value, json};

/// Transfers leadership of a stream's group to `node`, and waits for it.
pub async fn transfer(cluster: &Cluster, stream: &str, node: usize) -> Result<()> {
    let name = format!("n{node}");
    let placement = json!({"placement": {"preferred": name}});
    until(&format!("{name} leads {stream}"), async || {
        let mut api = Api::open(cluster.node(node)).await?;
        let info = api
            .call_ok(&format!("STREAM.INFO.{stream}"), &Value::Null)
            .await?;
        if info["cluster"]["leader"] == name {
            return Ok(Some(()));
        }
        api.call_ok(&format!("STREAM.LEADER.STEPDOWN.{stream}"), &placement)
            .await?;
        Ok(None)
    })
    .await
}

/// Transfers leadership of the metadata group to `node`, and waits for it.
pub async fn transfer_metadata(cluster: &Cluster, node: usize) -> Result<()> {
    let name = format!("n{node}");
    let url = cluster.urls()?.swap_remove(node);
    let options = ConnectOptions::with_user_and_password("sys".to_owned(), "secret".to_owned());
    let client = options.connect(url).await?;
    let placement = json!({"placement": {"preferred": name}}).to_string();
    until(&format!("{name} leads the names"), async || {
        let jsz = mainstem_tests::watch::get_json(cluster.node(node), "/jsz")?;
        if jsz["meta_cluster"]["leader"] == name {
            return Ok(Some(()));
        }
        let request = client.request("$JS.API.META.LEADER.STEPDOWN", placement.clone().into());
        let response: Value = serde_json::from_slice(&request.await?.payload)?;
        anyhow::ensure!(response["success"] == true, "{response}");
        Ok(None)
    })
    .await
}

/// Waits until all replicas of a stream have caught up.
pub async fn await_replicas_current(cluster: &Cluster, stream: &str) -> Result<()> {
    until(&format!("all replicas of {stream} are current"), async || {
        let mut api = Api::open(cluster.node(0)).await?;
        let info = api
            .call_ok(&format!("STREAM.INFO.{stream}"), &Value::Null)
            .await?;
        let replicas = info["cluster"]["replicas"].as_array().context("replicas")?;
        let current = replicas.iter().filter(|replica| replica["current"] == true);
        let all_current = current.count() + 1 == cluster.len();
        anyhow::ensure!(all_current, "{}", info["cluster"]);
        Ok(Some(()))
    })
    .await
}
