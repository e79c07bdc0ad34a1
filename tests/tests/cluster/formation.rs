//! Tests of cluster formation: which configurations prevent it, and how nodes report them.

use std::net::TcpListener;

use anyhow::{Context as _, Result, ensure};
use mainstem_tests::binaries;
use mainstem_tests::cluster::Cluster;
use mainstem_tests::jetstream::Api;
use mainstem_tests::operator::until;
use mainstem_tests::server::{Launch, Server, Signal};
use serde_json::{Value, json};

use super::operations::{CONFIG, cluster_status};

/// Log prefix of the node's cluster listen address.
const ROUTE_LISTENER_LOG: &str = "Listening for route connections on ";

fn config(cluster: &str, routes: &[&str], block: &str) -> String {
    let routes: Vec<String> = routes.iter().map(|route| format!("\"nats://{route}\"")).collect();
    let routes = routes.join(", ");
    format!(
        "http: \"127.0.0.1:-1\"\ncluster {{ name: {cluster}, listen: \"127.0.0.1:-1\", routes: [{routes}]\n{block} }}\n"
    )
}

fn start(config: &str) -> Result<Server> {
    Launch::nats_server(&binaries::broker()?, config)?.start()
}

/// Returns the node's cluster listen address. Waits for the log line, which can appear after the node is ready.
fn route_address(node: &Server) -> Result<String> {
    node.await_log(ROUTE_LISTENER_LOG)?;
    Ok(node.logged_address(ROUTE_LISTENER_LOG)?.to_string())
}

/// Waits for a log line that contains both strings.
async fn await_log_line(node: &Server, one: &str, other: &str) -> Result<()> {
    let has_both = |line: &str| line.contains(one) && line.contains(other);
    let found = until(other, async || Ok(node.log().lines().any(has_both).then_some(()))).await;
    found.with_context(|| format!("{one}: {}", node.log()))
}

#[tokio::test]
async fn node_logs_why_a_peer_is_unreachable() -> Result<()> {
    let other = start(&config("other", &[], ""))?;
    let authenticated = start(&config("own", &[], "authorization { user: a, password: b }"))?;
    let closed = TcpListener::bind("127.0.0.1:0")?.local_addr()?;
    let table = [
        (closed.to_string(), "connection refused"),
        (route_address(&other)?, "belongs to cluster \"other\""),
        (other.nats_address()?.to_string(), "is a NATS client port"),
        (
            other.address("monitoring")?.to_string(),
            "immediately: not a cluster port",
        ),
        (route_address(&authenticated)?, "credentials are wrong or missing"),
        ("nowhere.invalid:6222".to_owned(), "cannot resolve host name"),
    ];
    let routes: Vec<&str> = table.iter().map(|(address, _)| address.as_str()).collect();
    let node = start(&config("own", &routes, ""))?;
    for (address, why) in &table {
        await_log_line(&node, address, why).await?;
    }
    await_log_line(&authenticated, "127.0.0.1", "wrong or missing credentials").await
}

#[tokio::test]
async fn cluster_forms_with_password_authentication() -> Result<()> {
    let mut cluster = Cluster::spawn(3, "authorization { user: a, password: b, timeout: 2 }", "")?;
    let test = async |cluster: &mut Cluster| {
        cluster.await_ready().await?;
        cluster.create_stream(0, "s", json!({"num_replicas": 3})).await
    };
    let result = test(&mut cluster).await;
    result.map(drop).map_err(|error| cluster.attach_logs(error))
}

/// Changes the cluster name in a stopped node's configuration.
fn rename_cluster(node: &Server, before: &str, after: &str) -> Result<()> {
    let file = node.dir().join("server.conf");
    let config = std::fs::read_to_string(&file)?;
    let names = [before, after].map(|name| format!("cluster {{ name: {name},"));
    ensure!(config.contains(&names[0]), "{config}");
    Ok(std::fs::write(file, config.replace(&names[0], &names[1]))?)
}

async fn message_count(node: &Server, stream: &str) -> Result<Value> {
    let info = Api::open(node)
        .await?
        .call(&format!("STREAM.INFO.{stream}"), &Value::Null)
        .await?;
    Ok(info["state"]["messages"].clone())
}

#[tokio::test]
async fn renamed_cluster_keeps_its_streams() -> Result<()> {
    Cluster::run(3, async |cluster| {
        let config = json!({"subjects": ["s"], "num_replicas": 3});
        cluster.create_stream(0, "s", config).await?;
        Api::open(cluster.node(0))
            .await?
            .publish_stored("s", "kept")
            .await?;
        // Rename the cluster one node at a time, as in a rolling restart.
        for number in 0..3 {
            cluster.stop(number, Signal::TERM)?;
            rename_cluster(cluster.node(number), "test", "proper")?;
            cluster.start_again(number)?;
        }
        cluster.await_ready().await?;
        for number in 0..3 {
            let wait = until("the stream is there", async || {
                let found = message_count(cluster.node(number), "s").await;
                Ok(found.ok().filter(|found| *found == 1))
            });
            wait.await?;
        }
        // The new name is persisted, so the next restart logs no rename.
        cluster.restart(1).await?;
        let log = cluster.node(1).await_log("Server is ready")?;
        ensure!(!log.contains("cluster renamed to"), "{log}");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn data_dir_of_another_cluster_is_rejected() -> Result<()> {
    Cluster::run(2, async |cluster| {
        let port = cluster.peer_address(0).to_string();
        let mut foreign_node = Launch::jetstream(&binaries::broker()?, &config("mine", &[], ""))?.start()?;
        let mut api = Api::open(&foreign_node).await?;
        until("it has begun", async || {
            Ok(api.stream("m", json!({"subjects": ["m"]})).await.ok())
        })
        .await?;
        foreign_node.signal(Signal::TERM)?;
        foreign_node.await_exit()?;
        let file = foreign_node.dir().join("server.conf");
        std::fs::write(&file, config("test", &[&port], ""))?;
        foreign_node.start_again()?;
        let status = foreign_node.await_exit()?;
        let log = foreign_node.log();
        ensure!(
            !status.success() && log.contains("does not belong to cluster \"test\""),
            "{log}"
        );
        // With its original cluster name, the node starts and still has its stream.
        std::fs::write(&file, config("mine", &[], ""))?;
        foreign_node.start_again()?;
        foreign_node.await_ready()?;
        let wait = until("the stream is there", async || {
            Ok(message_count(&foreign_node, "m").await.ok())
        });
        wait.await.map(drop)
    })
    .await
}

#[tokio::test]
async fn nodes_with_duplicate_names_get_distinct_ids() -> Result<()> {
    let twin = format!("server_name: twin\n{CONFIG}");
    let mut cluster = Cluster::spawn_each("", &[twin.as_str(), &twin, CONFIG])?;
    let test = async |cluster: &mut Cluster| {
        cluster.await_ready().await?;
        let status = until("all nodes are known", async || {
            let status = cluster_status(cluster)?;
            let nodes = status["nodes"].as_array().context("nodes")?;
            let is_known = |node: &Value| node["state"] == "active" && node["online"] == true;
            Ok((nodes.len() == 3 && nodes.iter().all(is_known)).then_some(status))
        })
        .await?;
        let nodes = status["nodes"].as_array().context("nodes")?;
        let names: Vec<_> = nodes.iter().map(|node| &node["name"]).collect();
        ensure!(names == ["n2", "twin", "twin"], "{status}");
        ensure!(nodes[1]["id"] != nodes[2]["id"], "{status}");
        for number in 0..3 {
            cluster.node(number).await_log("duplicate node name \"twin\"")?;
        }
        Ok(())
    };
    let result: Result<()> = test(&mut cluster).await;
    result.map_err(|error| cluster.attach_logs(error))
}
