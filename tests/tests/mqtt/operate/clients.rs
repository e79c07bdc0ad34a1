//! Listing and kicking clients and sessions.

use anyhow::{Context, Result, ensure};
use mainstem_tests::cluster::Cluster;
use mainstem_tests::mqtt::{Broker, Login, Publish, Version, address};
use mainstem_tests::watch;
use serde_json::{Value, json};

use super::{json_of, stderr_of, stdout_of};

const ACCOUNTS: &str = r#"
auth:
  accounts: [{ name: A }, { name: B }]
  users:
    - { name: a, password: a, account: A }
    - { name: b, password: b, account: B }
    - { name: sys, password: sys, account: $SYS }
"#;

fn client_ids(list: &Value) -> Vec<&str> {
    let list = list.as_array().into_iter().flatten();
    list.filter_map(|client| client["client_id"].as_str()).collect()
}

#[tokio::test]
async fn mqttz_lists_connected_and_offline_clients() -> Result<()> {
    let broker = Broker::start()?;
    let server = &broker.server;
    let away = Login::v5("away/1").persistent();
    let mut session = away.connect(broker.address()?).await?;
    session.subscribe("a/#", 1).await?;
    session.disconnect().await?;
    let login = Login::new(Version::V3_1_1, "here").keep_alive(40);
    let mut here = login
        .will(Publish::new("gone", "secret"))
        .connect(broker.address()?)
        .await?;
    here.subscribe("b", 2).await?;
    here.subscribe("c", 0).await?;
    for topic in ["a/1", "a/2", "b", "b", "b"] {
        here.publish(&Publish::new(topic, "x").qos(1)).await?;
    }
    let mqttz = watch::until(server, "/mqttz?subs=1", |mqttz| {
        mqttz["clients"][0]["inflight"] == 3 && mqttz["clients"][1]["waiting"] == 2
    })
    .await?;
    ensure!(mqttz["connected"] == 1 && mqttz["next"].is_null(), "{mqttz}");
    let [here, away] = [&mqttz["clients"][0], &mqttz["clients"][1]];
    for (name, value) in [
        ("client_id", json!("here")),
        ("state", json!("connected")),
        ("account", json!("$G")),
        ("protocol", json!("3.1.1")),
        ("keep_alive_s", json!(40)),
        ("will_topic", json!("gone")),
        ("subscriptions", json!(2)),
    ] {
        assert_eq!(here[name], value, "{name}: {here}");
    }
    assert_eq!(here["subscriptions_list"][0], json!({ "filter": "b", "qos": 2 }));
    ensure!(!mqttz.to_string().contains("secret"), "{mqttz}");
    assert_eq!(
        (&away["client_id"], &away["state"]),
        (&"away/1".into(), &"away".into())
    );
    // With `limit=1`, the `next` cursor of the first page leads to the second client.
    let first = watch::get_json(server, "/mqttz?limit=1")?;
    let next = first["next"].as_str().context("there is more")?;
    let second = watch::get_json(server, &format!("/mqttz?limit=1&after={next}"))?;
    assert_eq!(
        (client_ids(&first["clients"]), client_ids(&second["clients"])),
        (vec!["here"], vec!["away/1"])
    );
    for (query, wanted) in [
        ("state=away", vec!["away/1"]),
        ("state=connected", vec!["here"]),
        ("client_id=away/1", vec!["away/1"]),
        ("client_id=nobody", vec![]),
        ("account=$G&client_id=here", vec!["here"]),
    ] {
        let mqttz = watch::get_json(server, &format!("/mqttz?{query}"))?;
        assert_eq!(client_ids(&mqttz["clients"]), wanted, "{query}");
    }
    for query in ["state=x", "limit=x", "after=x", "account=none"] {
        let refused = watch::get_json(server, &format!("/mqttz?{query}"));
        let refused = refused.err().context("it is taken")?.to_string();
        ensure!(refused.contains("400 Bad Request"), "{query}: {refused}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn list_and_kick_cover_all_nodes() -> Result<()> {
    let cluster = Cluster::start_with(3, "mqtt { listen: \"127.0.0.1:-1\" }").await?;
    let away = Login::v5("away")
        .persistent()
        .connect(address(cluster.node(0))?)
        .await?;
    away.disconnect().await?;
    watch::until(cluster.node(0), "/mqttz?client_id=away", |mqttz| {
        mqttz["clients"][0]["state"] == "away"
    })
    .await?;
    let mut clients = Vec::new();
    for number in 0..cluster.len() {
        let login = Login::v5(&format!("c{number}")).persistent();
        clients.push(login.connect(address(cluster.node(number))?).await?);
    }
    for number in 0..cluster.len() {
        let list = json_of(cluster.node(number), &["clients"])?;
        assert_eq!(client_ids(&list), ["away", "c0", "c1", "c2"], "{list}");
        let nodes = (1..4).map(|at| list[at]["node"].as_str().unwrap_or_default());
        assert_eq!(nodes.collect::<Vec<_>>(), ["n0", "n1", "n2"], "{list}");
    }
    stdout_of(cluster.node(0), &["kick", "c2", "--forget"])?;
    assert_eq!(clients[2].await_close().await?, Some(0x98));
    let back = Login::v5("c2")
        .persistent()
        .connect(address(cluster.node(1))?)
        .await?;
    ensure!(!back.session_present, "its session is still there");
    Ok(())
}

#[tokio::test]
async fn kick_disconnects_and_forget_deletes_the_session() -> Result<()> {
    let broker = Broker::start()?;
    let server = &broker.server;
    let login = Login::v5("c").persistent();
    let mut client = login.connect(broker.address()?).await?;
    stdout_of(server, &["kick", "c"])?;
    assert_eq!(client.await_close().await?, Some(0x98));
    let mut client = login.connect(broker.address()?).await?;
    ensure!(
        client.session_present,
        "a client that is only cut keeps its session"
    );
    client.subscribe("a", 1).await?;
    client.disconnect().await?;
    // `--forget` also deletes the sessions of offline clients.
    let will = Publish::new("will", "said").qos(1);
    let late = Login::v5("late")
        .persistent()
        .will(will.with(mainstem_tests::mqtt::id::WILL_DELAY, 3_000));
    drop(late.connect(broker.address()?).await?);
    let mut watcher = Login::v5("watcher").connect(broker.address()?).await?;
    watcher.subscribe("will", 1).await?;
    for id in ["c", "late"] {
        stdout_of(server, &["kick", id, "--forget"])?;
    }
    // Ending a session publishes its delayed will.
    assert_eq!(watcher.receive_and_ack().await?.payload_text(), "said");
    ensure!(
        !login.connect(broker.address()?).await?.session_present,
        "it is still there"
    );
    let complaint = stderr_of(server, &["kick", "no\u{1b}body"])?;
    ensure!(
        complaint.contains(r"client no\u{1b}body not found"),
        "{complaint}"
    );
    Ok(())
}

#[tokio::test]
async fn users_see_their_own_account() -> Result<()> {
    let broker = Broker::start_with(ACCOUNTS)?;
    let server = &broker.server;
    let login = |name: &str| Login::v5(&format!("of-{name}")).user(name, name);
    let mut clients = [
        login("a").connect(broker.address()?).await?,
        login("b").connect(broker.address()?).await?,
    ];
    let credentials = |user: &'static str| ["--user", user, "--password", user];
    for (user, wanted) in [
        ("a", vec!["of-a"]),
        ("b", vec!["of-b"]),
        ("sys", vec!["of-a", "of-b"]),
    ] {
        let list = json_of(server, &[&credentials(user)[..], &["clients"]].concat())?;
        assert_eq!(client_ids(&list), wanted, "{user}: {list}");
    }
    let refused = stderr_of(
        server,
        &[&credentials("a")[..], &["clients", "--account", "B"]].concat(),
    )?;
    ensure!(refused.contains("system account"), "{refused}");
    stderr_of(server, &[&credentials("a")[..], &["kick", "of-b"]].concat())?;
    // A system account user sees all accounts, so it must name one.
    let ambiguous = stderr_of(server, &[&credentials("sys")[..], &["kick", "of-b"]].concat())?;
    ensure!(ambiguous.contains("--account"), "{ambiguous}");
    clients[1].round_trip().await?;
    stdout_of(
        server,
        &[&credentials("sys")[..], &["kick", "of-b", "--account", "B"]].concat(),
    )?;
    assert_eq!(clients[1].await_close().await?, Some(0x98));
    clients[0].round_trip().await?;
    Ok(())
}
