//! Tests of mutual TLS between cluster nodes.

#[allow(dead_code)] // This file uses only part of the module.
mod common;

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Result, ensure};
use common::Authority;
use mainstem_tests::cluster::Cluster;
use mainstem_tests::jetstream::Api;
use serde_json::json;

#[tokio::test]
async fn nodes_with_certificates_are_a_cluster_and_nobody_else_gets_in() -> Result<()> {
    let authority = Authority::new()?;
    let cluster = Cluster::start_inside(3, &authority.block("verify: true")).await?;
    let works = works(&cluster).await;
    works.map_err(|error| cluster.explain(error))
}

async fn works(cluster: &Cluster) -> Result<()> {
    cluster
        .create_stream(0, "secret", json!({"num_replicas": 3}))
        .await?;
    for node in 0..3 {
        let mut api = Api::open(cluster.node(node)).await?;
        let answer = api.request("secret.a", &[], b"x").await?;
        let answer: serde_json::Value = serde_json::from_slice(&answer.payload)?;
        ensure!(answer["seq"] == node + 1, "{answer}");
    }
    // Send a plaintext HTTP/2 preface, as a node without TLS would. The port may respond only with a TLS alert.
    let mut stranger = TcpStream::connect(cluster.peer_address(0))?;
    stranger.set_read_timeout(Some(Duration::from_secs(20)))?;
    stranger.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0")?;
    let mut said = Vec::new();
    // The connection may be closed or reset.
    let _ = stranger.read_to_end(&mut said);
    const ALERT: u8 = 21;
    ensure!(said.is_empty() || said[0] == ALERT, "{said:?}");
    Ok(())
}
