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
const ROUTES: &str = "Listening for route connections on ";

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
fn routes_of(node: &Server) -> Result<String> {
    node.await_log(ROUTES)?;
    Ok(node.logged_address(ROUTES)?.to_string())
}

/// Waits for a log line that contains both strings.
async fn line_with(node: &Server, one: &str, other: &str) -> Result<()> {
    let is_it = |line: &str| line.contains(one) && line.contains(other);
    let said = until(other, async || Ok(node.log().lines().any(is_it).then_some(()))).await;
    said.with_context(|| format!("{one}: {}", node.log()))
}

#[tokio::test]
async fn a_node_says_why_others_are_not_reached() -> Result<()> {
    let other = start(&config("other", &[], ""))?;
    let guarded = start(&config("own", &[], "authorization { user: a, password: b }"))?;
    let closed = TcpListener::bind("127.0.0.1:0")?.local_addr()?;
    let table = [
        (closed.to_string(), "connection refused"),
        (routes_of(&other)?, "belongs to cluster \"other\""),
        (other.nats_address()?.to_string(), "is a NATS client port"),
        (
            other.address("monitoring")?.to_string(),
            "immediately: not a cluster port",
        ),
        (routes_of(&guarded)?, "credentials are wrong or missing"),
        ("nowhere.invalid:6222".to_owned(), "cannot resolve host name"),
    ];
    let routes: Vec<&str> = table.iter().map(|(address, _)| address.as_str()).collect();
    let node = start(&config("own", &routes, ""))?;
    for (address, why) in &table {
        line_with(&node, address, why).await?;
    }
    line_with(&guarded, "127.0.0.1", "wrong or missing credentials").await
}

#[tokio::test]
async fn nodes_show_each_other_a_password() -> Result<()> {
    let mut cluster = Cluster::spawn(3, "authorization { user: a, password: b, timeout: 2 }", "")?;
    let test = async |cluster: &mut Cluster| {
        cluster.await_ready().await?;
        cluster.create_stream(0, "s", json!({"num_replicas": 3})).await
    };
    let result = test(&mut cluster).await;
    result.map(drop).map_err(|error| cluster.explain(error))
}

/// Changes the cluster name in a stopped node's configuration.
fn rename(node: &Server, before: &str, after: &str) -> Result<()> {
    let file = node.folder().join("server.conf");
    let config = std::fs::read_to_string(&file)?;
    let names = [before, after].map(|name| format!("cluster {{ name: {name},"));
    ensure!(config.contains(&names[0]), "{config}");
    Ok(std::fs::write(file, config.replace(&names[0], &names[1]))?)
}

async fn messages(node: &Server, stream: &str) -> Result<Value> {
    let info = Api::open(node)
        .await?
        .call(&format!("STREAM.INFO.{stream}"), &Value::Null)
        .await?;
    Ok(info["state"]["messages"].clone())
}

#[tokio::test]
async fn a_cluster_with_a_new_name_goes_on_with_its_streams() -> Result<()> {
    Cluster::run(3, async |cluster| {
        let config = json!({"subjects": ["s"], "num_replicas": 3});
        cluster.create_stream(0, "s", config).await?;
        Api::open(cluster.node(0)).await?.stored("s", "kept").await?;
        // Rename the cluster one node at a time, as in a rolling restart.
        for number in 0..3 {
            cluster.end(number, Signal::TERM)?;
            rename(cluster.node(number), "test", "proper")?;
            cluster.start_again(number)?;
        }
        cluster.await_ready().await?;
        for number in 0..3 {
            let there = until("the stream is there", async || {
                let found = messages(cluster.node(number), "s").await;
                Ok(found.ok().filter(|found| *found == 1))
            });
            there.await?;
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
async fn a_folder_of_another_cluster_is_not_mixed_in() -> Result<()> {
    Cluster::run(2, async |cluster| {
        let port = cluster.peer_address(0).to_string();
        let mut stranger = Launch::jetstream(&binaries::broker()?, &config("mine", &[], ""))?.start()?;
        let mut api = Api::open(&stranger).await?;
        until("it has begun", async || {
            Ok(api.stream("m", json!({"subjects": ["m"]})).await.ok())
        })
        .await?;
        stranger.signal(Signal::TERM)?;
        stranger.await_exit()?;
        let file = stranger.folder().join("server.conf");
        std::fs::write(&file, config("test", &[&port], ""))?;
        stranger.start_again()?;
        let status = stranger.await_exit()?;
        let log = stranger.log();
        ensure!(
            !status.success() && log.contains("does not belong to cluster \"test\""),
            "{log}"
        );
        // With its original cluster name, the node starts and still has its stream.
        std::fs::write(&file, config("mine", &[], ""))?;
        stranger.start_again()?;
        stranger.await_ready()?;
        let there = until("the stream is there", async || {
            Ok(messages(&stranger, "m").await.ok())
        });
        there.await.map(drop)
    })
    .await
}

#[tokio::test]
async fn equal_names_are_told_apart() -> Result<()> {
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
    result.map_err(|error| cluster.explain(error))
}
