//! Tests of the addresses that nodes use for each other and advertise to clients.

use std::net::{SocketAddr, TcpListener, TcpStream};

use anyhow::{Result, ensure};
use mainstem_tests::cluster::Cluster;
use mainstem_tests::watch;
use mainstem_tests::wire::Wire;
use serde_json::{Value, json};

/// Checks that nodes listening on a wildcard address are reachable through `host`, as given in their peers' routes.
async fn check_wildcard_listeners(host: &str) -> Result<()> {
    let cluster = Cluster::start_on_all_interfaces(3, host).await?;
    let test = async {
        let config = json!({"subjects": ["s"], "num_replicas": 3});
        cluster.create_stream(0, "s", config).await?;
        // The wildcard address covers both IPv4 and IPv6 if the host has both.
        if TcpListener::bind("[::1]:0").is_ok() {
            TcpStream::connect(("::1", cluster.peer_address(0).port()))?;
        }
        for number in 0..3 {
            let is_linked = |routez: &Value| routez["num_routes"] == 2;
            let routez = watch::until(cluster.node(number), "/routez", is_linked).await?;
            for route in routez["routes"].as_array().into_iter().flatten() {
                // A peer that dialed first is listed under its source address.
                ensure!(route["ip"] == host || route["ip"] == "127.0.0.1", "{route}");
            }
        }
        Ok(())
    };
    let result: Result<()> = test.await;
    result.map_err(|error| cluster.attach_logs(error))
}

#[tokio::test]
async fn wildcard_listeners_are_reachable_by_ip_address() -> Result<()> {
    check_wildcard_listeners("127.0.0.1").await
}

#[tokio::test]
async fn wildcard_listeners_are_reachable_by_host_name() -> Result<()> {
    check_wildcard_listeners("localhost").await
}

const WEBSOCKET: &str = "websocket { listen: \"127.0.0.1:-1\", no_tls: true }\n";

fn array_len(varz: &Value, key: &str) -> usize {
    varz[key].as_array().map_or(0, Vec::len)
}

#[tokio::test]
async fn no_advertise_hides_a_node_from_connect_urls() -> Result<()> {
    let mut cluster = Cluster::start_with(2, WEBSOCKET).await?;
    let test = async |cluster: &mut Cluster| {
        let hidden = cluster.add_with_cluster_block("no_advertise: true")?;
        let mut client = Wire::login(cluster.node(hidden).nats_address()?, "").await?;
        client.send("SUB x 1\r\n").await?;
        client.round_trip().await?;
        for number in 0..2 {
            // A node sends its client URLs before its subscription interest, so waiting for the interest covers both.
            let has_interest = |route: &Value| route["remote_name"] == "n2" && route["subscriptions"] != 0;
            watch::until(cluster.node(number), "/routez", |routez| {
                routez["routes"]
                    .as_array()
                    .is_some_and(|all| all.iter().any(has_interest))
            })
            .await?;
            let varz = watch::until(cluster.node(number), "/varz", |varz| {
                array_len(varz, "connect_urls") == 2 && array_len(varz, "ws_connect_urls") == 2
            })
            .await?;
            for (key, kind) in [("connect_urls", "nats"), ("ws_connect_urls", "websocket")] {
                let urls: Vec<SocketAddr> = serde_json::from_value(varz[key].clone())?;
                for known in [cluster.node(0).address(kind)?, cluster.node(1).address(kind)?] {
                    ensure!(urls.contains(&known), "{key}: {urls:?}");
                }
            }
        }
        let varz = watch::get_json(cluster.node(hidden), "/varz")?;
        ensure!(
            array_len(&varz, "connect_urls") + array_len(&varz, "ws_connect_urls") == 0,
            "{varz}"
        );
        Ok(())
    };
    let result: Result<()> = test(&mut cluster).await;
    result.map_err(|error| cluster.attach_logs(error))
}
