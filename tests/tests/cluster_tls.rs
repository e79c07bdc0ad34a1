//! Tests of mutual TLS between cluster nodes.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Result, ensure};
use mainstem_tests::cluster::Cluster;
use mainstem_tests::jetstream::Api;
use serde_json::json;

use crate::certificates::CertificateAuthority;

#[tokio::test]
async fn mutual_tls_cluster_forms_and_rejects_plaintext_peers() -> Result<()> {
    let authority = CertificateAuthority::new()?;
    let cluster = Cluster::start_with_cluster_block(3, &authority.tls_block("verify: true")).await?;
    let result = check_cluster(&cluster).await;
    result.map_err(|error| cluster.attach_logs(error))
}

async fn check_cluster(cluster: &Cluster) -> Result<()> {
    cluster
        .create_stream(0, "secret", json!({"num_replicas": 3}))
        .await?;
    for node in 0..3 {
        let mut api = Api::open(cluster.node(node)).await?;
        let ack = api.request("secret.a", &[], b"x").await?;
        let ack: serde_json::Value = serde_json::from_slice(&ack.payload)?;
        ensure!(ack["seq"] == node + 1, "{ack}");
    }
    // Send a plaintext HTTP/2 preface, as a node without TLS would. The port may respond only with a TLS alert.
    let mut plaintext = TcpStream::connect(cluster.peer_address(0))?;
    plaintext.set_read_timeout(Some(Duration::from_secs(20)))?;
    plaintext.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0")?;
    let mut received = Vec::new();
    // The connection may be closed or reset.
    let _ = plaintext.read_to_end(&mut received);
    const ALERT: u8 = 21;
    ensure!(received.is_empty() || received[0] == ALERT, "{received:?}");
    Ok(())
}
