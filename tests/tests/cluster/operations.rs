//! Tests of operating a three-node cluster: monitoring, system account requests and leadership transfer.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use async_nats::{Client, ConnectOptions};
use futures_util::StreamExt as _;
use mainstem_tests::binaries;
use mainstem_tests::cluster::Cluster;
use mainstem_tests::jetstream::Api;
use mainstem_tests::operator::until;
use mainstem_tests::process::Timed as _;
use mainstem_tests::watch;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

pub(super) const CONFIG: &str = "accounts {\n\
    $SYS { users: [{user: sys, password: secret}] }\n\
    A { jetstream: enabled, users: [{user: a, password: a}] }\n\
}\nno_auth_user: a\n";

const TIMEOUT: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

async fn start_cluster_with_stream() -> Result<Cluster> {
    let cluster = Cluster::start_with(3, CONFIG).await?;
    for number in 0..3 {
        watch::until(cluster.node(number), "/routez", |routez| {
            routez["num_routes"] == 2
        })
        .await?;
    }
    cluster
        .create_stream(0, "s", json!({"subjects": ["s.>"], "num_replicas": 3}))
        .await?;
    for number in 0..3 {
        until_health(&cluster, number, true).await?;
    }
    // A new group transfers leadership to its preferred leader once, and is stable afterwards.
    watch::until(cluster.node(0), "/raftz", has_preferred_leader).await?;
    Ok(cluster)
}

/// Returns whether the stream's group has its preferred leader.
fn has_preferred_leader(raftz: &Value) -> bool {
    let groups = raftz["$SYS"].as_object().into_iter().flatten();
    let mut used = groups.filter(|(_, group)| group["streams"] == 1);
    used.any(|(name, group)| watch::is_led_by_preferred_node(name, group))
}

/// Waits until the node's `/healthz` result matches `is_healthy`.
async fn until_health(cluster: &Cluster, number: usize, is_healthy: bool) -> Result<()> {
    let polling = async {
        while watch::get_json(cluster.node(number), "/healthz").is_ok() != is_healthy {
            sleep(POLL_INTERVAL).await;
        }
    };
    let result = timeout(TIMEOUT, polling).await;
    result.with_context(|| format!("n{number} does not become well: {is_healthy}"))
}

async fn connect_as_system_user(cluster: &Cluster, number: usize) -> Result<Client> {
    let url = cluster.urls()?.swap_remove(number);
    let options = ConnectOptions::with_user_and_password("sys".to_owned(), "secret".to_owned());
    Ok(options.connect(url).await?)
}

/// Sends one request and collects `count` responses.
async fn request_many(client: &Client, subject: &str, body: &str, count: usize) -> Result<Vec<Value>> {
    let inbox = client.new_inbox();
    let mut subscription = client.subscribe(inbox.clone()).await?;
    client
        .publish_with_reply(subject.to_owned(), inbox, body.to_owned().into())
        .await?;
    let mut all = Vec::new();
    while all.len() < count {
        let next = timeout(TIMEOUT, subscription.next()).await;
        let response = next
            .with_context(|| format!("{subject}: {all:?}"))?
            .context("it ended")?;
        ensure!(response.status.is_none(), "{subject}: {response:?}");
        all.push(serde_json::from_slice(&response.payload)?);
    }
    Ok(all)
}

fn server_names(responses: &[Value]) -> Vec<String> {
    let name = |response: &Value| response["server"]["name"].as_str().unwrap_or_default().to_owned();
    let mut names: Vec<_> = responses.iter().map(name).collect();
    names.sort();
    names
}

/// Waits until node 0 reports a stream leader other than `before`, and returns its name.
async fn await_stream_leader(cluster: &Cluster, before: Option<&str>) -> Result<String> {
    let polling = async {
        loop {
            let mut api = Api::open(cluster.node(0)).await?;
            let info = api.call("STREAM.INFO.s", &Value::Null).await?;
            match info["cluster"]["leader"].as_str() {
                Some(leader) if Some(leader) != before => return Ok(leader.to_owned()),
                _ => sleep(POLL_INTERVAL).await,
            }
        }
    };
    timeout(TIMEOUT, polling).await.context("nobody else leads")?
}

#[tokio::test]
async fn every_node_shows_the_cluster() -> Result<()> {
    let cluster = start_cluster_with_stream().await?;
    let mut meta_leaders = Vec::new();
    for number in 0..3 {
        let node = cluster.node(number);
        let varz = watch::until(node, "/varz", |varz| {
            varz["connect_urls"]
                .as_array()
                .is_some_and(|urls| urls.len() == 3)
        })
        .await?;
        ensure!(varz["cluster"]["name"] == "test", "{varz}");
        ensure!(varz["routes"] == 2, "{varz}");
        let healthz = until("the node is healthy", async || {
            watch::get_json(node, "/healthz").map(Some)
        })
        .await?;
        ensure!(healthz["status"] == "ok", "{healthz}");
        // Nodes are promoted to voters one at a time.
        let raftz = watch::until(node, "/raftz", |raftz| raftz["$SYS"]["_meta_"]["size"] == 3).await?;
        let metadata_group = &raftz["$SYS"]["_meta_"];
        ensure!(
            metadata_group["size"] == 3 && metadata_group["quorum_needed"] == 2,
            "{raftz}"
        );
        // A follower applies the creation of the stream after it was acknowledged.
        watch::until(node, "/raftz?acc=A", |raftz| {
            raftz["A"].as_object().is_some_and(|groups| groups.len() == 1)
        })
        .await?;
        let jsz = watch::until(node, "/jsz?acc=A&streams=1", |jsz| jsz["streams"] == 1).await?;
        let meta = &jsz["meta_cluster"];
        ensure!(meta["cluster_size"] == 3, "{jsz}");
        if let Some(replicas) = meta["replicas"].as_array() {
            meta_leaders.push(number);
            ensure!(replicas.len() == 2, "{jsz}");
        }
    }
    ensure!(meta_leaders.len() == 1, "{meta_leaders:?}");
    Ok(())
}

#[tokio::test]
async fn the_system_account_reaches_every_node() -> Result<()> {
    let cluster = start_cluster_with_stream().await?;
    let client = connect_as_system_user(&cluster, 1).await?;
    let all = request_many(&client, "$SYS.REQ.SERVER.PING", "", 3).await?;
    ensure!(server_names(&all) == ["n0", "n1", "n2"], "{all:?}");
    ensure!(
        all.iter()
            .all(|response| response["statsz"]["active_servers"] == 3),
        "{all:?}"
    );
    for kind in [
        "STATSZ", "VARZ", "CONNZ", "ROUTEZ", "SUBSZ", "JSZ", "RAFTZ", "HEALTHZ",
    ] {
        let all = request_many(&client, &format!("$SYS.REQ.SERVER.PING.{kind}"), "", 3).await?;
        ensure!(server_names(&all) == ["n0", "n1", "n2"], "{kind}: {all:?}");
        ensure!(
            all.iter().all(|response| response["error"].is_null()),
            "{kind}: {all:?}"
        );
    }
    let one = request_many(&client, "$SYS.REQ.SERVER.PING.VARZ", r#"{"server_name":"n2"}"#, 1).await?;
    ensure!(server_names(&one) == ["n2"], "{one:?}");
    let id = one[0]["server"]["id"].as_str().unwrap_or_default();
    let health = request_many(&client, &format!("$SYS.REQ.SERVER.{id}.HEALTHZ"), "", 1).await?;
    ensure!(
        health[0]["data"] == json!({"status": "ok", "status_code": 200}),
        "{health:?}"
    );
    let bad = request_many(&client, "$SYS.REQ.SERVER.PING.CONNZ", "{bad", 3).await?;
    ensure!(
        bad.iter().all(|response| response["error"]["code"] == 400),
        "{bad:?}"
    );
    let leader = request_many(&client, "$SYS.REQ.SERVER.PING.JSZ", r#"{"leader_only":true}"#, 1).await?;
    let meta = &leader[0]["data"]["meta_cluster"];
    ensure!(meta["leader"] == leader[0]["server"]["name"], "{leader:?}");
    // Other accounts cannot reach the system subjects.
    let response = Api::open(cluster.node(0))
        .await?
        .request("$SYS.REQ.SERVER.PING", &[], b"")
        .await?;
    ensure!(response.status() == Some(503), "{response:?}");
    Ok(())
}

#[tokio::test]
async fn step_down_transfers_leadership_and_it_stays() -> Result<()> {
    let cluster = start_cluster_with_stream().await?;
    let mut api = Api::open(cluster.node(0)).await?;
    api.consumer("s", "c", json!({"ack_policy": "explicit"})).await?;
    let before = await_stream_leader(&cluster, None).await?;
    api.call_ok("STREAM.LEADER.STEPDOWN.s", &Value::Null).await?;
    let after = await_stream_leader(&cluster, Some(&before)).await?;
    let preferred = ["n0", "n1", "n2"]
        .into_iter()
        .find(|name| **name != *after)
        .unwrap_or_default();
    let placement = json!({"placement": {"preferred": preferred}});
    api.call_ok("CONSUMER.LEADER.STEPDOWN.s.c", &placement).await?;
    ensure!(await_stream_leader(&cluster, Some(&after)).await? == preferred);
    let refused = api
        .call_refused(10005, "STREAM.LEADER.STEPDOWN.s", &placement)
        .await?;
    ensure!(refused["description"] == format!("preferred server \"{preferred}\" is already leader"));
    let unknown = json!({"placement": {"preferred": "nx"}});
    let refused = api
        .call_refused(10005, "STREAM.LEADER.STEPDOWN.s", &unknown)
        .await?;
    ensure!(refused["description"] == "preferred server \"nx\" not known");
    api.call_refused(10059, "STREAM.LEADER.STEPDOWN.nope", &Value::Null)
        .await?;
    api.call_refused(10014, "CONSUMER.LEADER.STEPDOWN.s.nope", &Value::Null)
        .await?;
    api.publish_stored("s.a", "still there").await?;
    ensure!(await_stream_leader(&cluster, None).await? == preferred);
    Ok(())
}

#[tokio::test]
async fn metadata_leader_steps_down() -> Result<()> {
    let cluster = start_cluster_with_stream().await?;
    let client = connect_as_system_user(&cluster, 0).await?;
    let leader = || watch::get_json(cluster.node(0), "/jsz").map(|jsz| jsz["meta_cluster"]["leader"].clone());
    let before = leader()?;
    let response = request_many(&client, "$JS.API.META.LEADER.STEPDOWN", "", 1).await?;
    ensure!(response[0]["success"] == true, "{response:?}");
    watch::until(cluster.node(0), "/jsz", |jsz| {
        let leader = &jsz["meta_cluster"]["leader"];
        leader.is_string() && *leader != before
    })
    .await?;
    cluster.create_stream(1, "t", json!({"num_replicas": 3})).await?;
    Ok(())
}

const LEADER_TRANSFERS: usize = 6;

#[tokio::test]
async fn streams_are_created_during_leadership_transfers() -> Result<()> {
    let cluster = start_cluster_with_stream().await?;
    let client = connect_as_system_user(&cluster, 0).await?;
    let transfers = async {
        let mut api = Api::open(cluster.node(0)).await?;
        for round in 0..LEADER_TRANSFERS {
            // Error responses are ignored: a refused step-down is requested again in a later round.
            if round % 2 == 0 {
                request_many(&client, "$JS.API.META.LEADER.STEPDOWN", "", 1).await?;
            } else {
                api.request("$JS.API.STREAM.LEADER.STEPDOWN.s", &[], b"").await?;
            }
            await_stream_leader(&cluster, None).await?;
        }
        anyhow::Ok(())
    };
    let creating = async |number: usize| {
        let mut api = Api::open(cluster.node(number)).await?;
        for round in 0.. {
            let name = format!("n{number}-{round}");
            api.stream(&name, json!({"subjects": [&name], "num_replicas": 3}))
                .await
                .with_context(|| name)?;
        }
        anyhow::Ok(())
    };
    tokio::select! {
        handed_over = transfers => handed_over,
        created = creating(0) => created,
        created = creating(1) => created,
        created = creating(2) => created,
    }
}

#[tokio::test]
async fn node_without_quorum_is_unhealthy() -> Result<()> {
    let mut cluster = start_cluster_with_stream().await?;
    cluster.kill(1)?;
    cluster.kill(2)?;
    let node = cluster.node(0);
    until_health(&cluster, 0, false).await?;
    for query in ["js-enabled-only=true", "js-server-only=true"] {
        ensure!(watch::get_json(node, &format!("/healthz?{query}"))?["status"] == "ok");
    }
    Ok(())
}

#[tokio::test]
async fn cluster_status_shows_group_leaders() -> Result<()> {
    let mut cluster = start_cluster_with_stream().await?;
    cluster.kill(2)?;
    // Retry, because leadership can change between the two requests, and `cluster status` omits nodes that respond late.
    until("the status shows the surviving leader", async || {
        let survivor = await_stream_leader(&cluster, Some("n2")).await?;
        check_status_without_n2(&cluster_status(&cluster)?, &survivor).map(Some)
    })
    .await
}

fn check_status_without_n2(status: &Value, survivor: &str) -> Result<()> {
    ensure!(status["cluster"] == "test", "{status}");
    let nodes = status["nodes"].as_array().context("nodes")?;
    let online: Vec<_> = nodes
        .iter()
        .map(|node| (&node["name"], &node["online"]))
        .collect();
    ensure!(
        nodes.len() == 3 && online[2] == (&json!("n2"), &json!(false)),
        "{status}"
    );
    let groups = status["groups"].as_array().context("groups")?;
    let used = groups
        .iter()
        .find(|group| group["streams"] == 1)
        .context("a group with a stream")?;
    ensure!(used["leader"] == survivor, "{status}");
    ensure!(
        used["replicas"]
            .as_array()
            .is_some_and(|replicas| replicas.len() == 3),
        "{status}"
    );
    Ok(())
}

pub(super) fn cluster_status(cluster: &Cluster) -> Result<Value> {
    // Resolve symbolic links, because the binary acts as `nats-server` when invoked under that name.
    let program = std::fs::canonicalize(binaries::broker()?)?;
    let url = cluster.urls()?.swap_remove(0);
    let output = Command::new(program)
        .args([
            "cluster",
            "status",
            "--json",
            "--user",
            "sys",
            "--password",
            "secret",
        ])
        .args(["--server", &url])
        .timed_output()?;
    ensure!(output.status.success(), "{output:?}");
    Ok(serde_json::from_slice(&output.stdout)?)
}
