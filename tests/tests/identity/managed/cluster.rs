//! Tests that changes to users and quotas reach three clustered nodes, and a fourth node that stores no streams.

use anyhow::{Result, ensure};
use mainstem_tests::cluster::free_ports;
use mainstem_tests::protocols::{Client as _, Message, Mqtt, Nats, retry};
use mainstem_tests::server::{Server, Signal, WAIT_TIMEOUT};
use mainstem_tests::{http, kafka, watch};
use serde_json::{Value, json};

use super::{Admin, BAD_LOGIN, NO_PERMISSION, await_ready, cli, config, expect_error, login, login_with};
use crate::management::support::endpoint;

/// Starts `count` nodes, of which the first three have streams, and waits until they tolerate a failure.
fn start(count: usize) -> Result<Vec<Server>> {
    let peers: Vec<_> = free_ports(count)?
        .iter()
        .map(|port| format!("127.0.0.1:{port}"))
        .collect();
    let start = |(number, listen)| {
        let mut config = config();
        config["server_name"] = json!(format!("n{number}"));
        config["cluster"] = json!({"listen": listen, "peers": peers[..3]});
        config["streams"] = json!({"enabled": number < 3});
        kafka::start(&config.to_string())
    };
    let nodes: Vec<_> = peers.iter().enumerate().map(start).collect::<Result<_>>()?;
    for node in &nodes[..3] {
        await_ready(node)?;
        retry(WAIT_TIMEOUT, || {
            let voters = watch::get_json(node, "/raftz")?["$SYS"]["_meta_"]["size"].take();
            ensure!(voters == 3, "{voters} voters");
            Ok(())
        })?;
        await_online(node, count)?;
    }
    Ok(nodes)
}

fn await_online(node: &Server, count: usize) -> Result<()> {
    let sys = Admin::new(node, "sys")?;
    retry(WAIT_TIMEOUT, || {
        let nodes = sys.0.get("overview")?["nodes"].take();
        let online = nodes
            .as_array()
            .into_iter()
            .flatten()
            .filter(|node| node["online"] == true);
        ensure!(online.count() == count, "{nodes}");
        Ok(())
    })
}

fn kill(node: &mut Server) -> Result<()> {
    node.signal(Signal::KILL)?;
    node.await_exit().map(drop)
}

fn publishing(subject: &str) -> Value {
    json!({"permissions": {"publish": {"allow": [subject]}}})
}

#[test]
fn changes_reach_every_node_before_they_are_confirmed() -> Result<()> {
    let nodes = start(4)?;
    let message = Message::new("m");
    let admins = [0, 1, 2].map(|number| Admin::new(&nodes[number], "admin"));
    let admins: Vec<_> = admins.into_iter().collect::<Result<_>>()?;
    for (number, admin) in admins.iter().enumerate() {
        let name = format!("user{number}");
        admin.change(&format!("PUT users/{name}"), &json!({"password": name}))?;
        for node in &nodes {
            expect_error(login(node, &name)?.publish("a", &message), NO_PERMISSION)?;
            expect_error(login(node, &name)?.subscribe("a"), NO_PERMISSION)?;
        }
    }

    let connect_all = || {
        nodes
            .iter()
            .map(|node| login(node, "user0"))
            .collect::<Result<Vec<_>>>()
    };
    let mut clients = connect_all()?;
    admins[1].change("PUT roles/writer", &publishing("a"))?;
    admins[2].change(
        "PUT users/user0",
        &json!({"password": "user0", "roles": ["writer"]}),
    )?;
    clients
        .iter_mut()
        .try_for_each(|client| client.publish("a", &message))?;
    admins[0].change("PUT roles/writer", &publishing("b"))?;
    for client in &mut clients {
        client.publish("b", &message)?;
        expect_error(client.publish("a", &message), NO_PERMISSION)?;
    }

    // Throttling on one node is reported by another.
    let mut clients = connect_all()?;
    admins[0].change("PUT quotas/default_user", &json!({"messages_per_second": 20}))?;
    retry(WAIT_TIMEOUT, || {
        (0..10).try_for_each(|_| clients[2].publish("b", &message))?;
        let throttled =
            json!({"user": "user0", "source": null, "throttled": true, "throttled_nodes": ["n2"]});
        admins[1].expect(
            "quotas?search=user0",
            &json!({"items": [throttled], "missing": []}),
        )
    })?;
    admins[0].change("DELETE quotas/default_user", &Value::Null)?;

    admins[1].change(
        "PUT users/user0",
        &json!({"password": "new", "roles": ["writer"]}),
    )?;
    for (client, node) in clients.iter_mut().zip(&nodes) {
        ensure!(
            client.publish("b", &message).is_err(),
            "the old password's connection is open"
        );
        expect_error(login(node, "user0"), BAD_LOGIN)?;
        login_with(node, "user0", "new")?.publish("b", &message)?;
    }

    for (number, admin) in admins.iter().enumerate() {
        admin.change(&format!("DELETE users/user{number}"), &Value::Null)?;
    }
    for node in &nodes {
        expect_error(login(node, "user2"), BAD_LOGIN)?;
        expect_error(login(node, ""), BAD_LOGIN)?;
    }
    Ok(())
}

#[test]
fn logins_outlive_the_quorum_and_a_missing_node_catches_up() -> Result<()> {
    let mut nodes = start(3)?;
    let admin = Admin::new(&nodes[0], "admin")?;
    for name in ["ann", "bob"] {
        admin.change(&format!("PUT users/{name}"), &json!({"password": name}))?;
    }
    kill(&mut nodes[2])?;
    // Retry, because the killed node may have been the leader.
    let created = retry(WAIT_TIMEOUT, || {
        admin.send("PUT users/cid", &json!({"password": "cid"}))
    })?;
    assert_eq!(created, json!({"missing": ["n2"]}));
    let removed = cli::Cli::new(&nodes[0], "admin")?.run("user rm bob", "")?;
    assert!(removed.status.success(), "{removed:?}");
    assert!(String::from_utf8(removed.stderr)?.ends_with("when they return: n2\n"));

    kill(&mut nodes[0])?;
    kill(&mut nodes[1])?;
    nodes[0].start_again()?;
    nodes[0].await_ready()?;
    login(&nodes[0], "ann")?;
    login(&nodes[0], "cid")?;
    expect_error(login(&nodes[0], "bob"), BAD_LOGIN)?;
    let admin = Admin::new(&nodes[0], "admin")?;
    assert_eq!(admin.names("users?search=cid")?, ["cid"]);
    admin.expect_refusal("DELETE users/ann", &Value::Null, 503, "quorum")?;

    nodes[2].start_again()?;
    nodes[2].await_ready()?;
    retry(WAIT_TIMEOUT, || expect_error(login(&nodes[2], "bob"), BAD_LOGIN))?;
    login(&nodes[2], "cid")?;
    login(&nodes[2], "ann").map(drop)
}

#[test]
fn a_managed_account_has_streams_and_limits_and_leaves_nothing_behind() -> Result<()> {
    let nodes = start(3)?;
    let sys = Admin::new(&nodes[0], "sys")?;
    let create = || {
        sys.change(
            "PUT accounts/shop?create_only=true",
            &json!({"max_payload": 1000}),
        )?;
        let ann = json!({"password": "ann", "full_access": true, "admin_role": "administrator"});
        sys.change("PUT users/ann?account=shop", &ann)
    };
    create()?;
    sys.change("PUT users/guest?account=A", &json!({"password": "guest"}))?;
    sys.change("PUT users/guest?account=shop", &json!({"full_access": true}))?;
    for (number, node) in nodes.iter().enumerate() {
        let mut ann = login(node, "ann")?;
        let name = format!("orders{number}");
        ann.create_stream(&name, json!({"subjects": [name]}))?;
        ann.store(&name, &Message::new("old"))?;
    }
    ensure!(
        login(&nodes[1], "ann")?
            .publish("a", &Message::new("x".repeat(1001)))
            .is_err()
    );

    let ann = Admin::new(&nodes[1], "ann")?;
    let registry =
        |node: &Server| Ok::<_, anyhow::Error>(http::Client::for_api(node, "registry")?.login("ann", "ann"));
    ann.send("POST queues", &json!({"name": "jobs"}))?;
    ann.send("POST exchanges", &json!({"name": "old", "type": "fanout"}))?;
    ann.send("POST bindings", &json!({"source": "old", "destination": "jobs"}))?;
    ann.send("POST topics", &json!({"name": "events", "partitions": 2}))?;
    let schema = json!({"schema": "\"string\""});
    registry(&nodes[1])?
        .json("POST", "/subjects/old/versions", &schema)?
        .ok()?;
    let at = |number: usize| endpoint(&nodes[number], "ann");
    Mqtt::connect(&at(1)?)?
        .retaining()
        .publish("home.old", &Message::new("old"))?;
    Box::new(Mqtt::connect(&at(1)?)?).create_durable("device", "home.>")?;

    sys.expect_refusal("DELETE accounts/shop", &Value::Null, 409, "users: 2")?;
    let mut open = login(&nodes[2], "ann")?;
    sys.change("DELETE accounts/shop?force=true", &Value::Null)?;
    ensure!(
        open.publish("a", &Message::new("m")).is_err(),
        "a connection outlived its account"
    );
    assert_eq!(sys.names("accounts")?, ["$G", "$SYS", "A", "B"]);
    sys.expect("session", &json!({"accounts": ["$G", "$SYS", "A", "B"]}))?;
    sys.expect("users/guest", &json!({"access": [{"account": "A"}]}))?;
    sys.expect_refusal("DELETE accounts/shop?force=true", &Value::Null, 404, "not found")?;
    sys.expect_refusal("PUT users/bob?account=shop", &json!({}), 404, "not found")?;

    create()?;
    for node in &nodes {
        let ann = Admin::new(node, "ann")?;
        for list in [
            "streams",
            "queues",
            "topics",
            "bindings",
            "exchanges?search=old",
            "mqtt/sessions",
        ] {
            ann.expect(list, &json!({"total": 0}))?;
        }
        assert_eq!(registry(node)?.get("/subjects")?.ok()?, json!([]));
    }
    expect_error(Mqtt::connect(&at(1)?)?.resume("device", "home.>"), "is gone")?;
    let mut subscriber = Mqtt::connect(&at(1)?)?;
    subscriber.subscribe("home.>")?;
    Mqtt::connect(&at(1)?)?.publish("home.new", &Message::new("new"))?;
    assert_eq!(subscriber.receive()?.body, "new");

    sys.change("PUT accounts/one", &json!({"max_connections": 1}))?;
    sys.change("PUT users/uno?account=one", &json!({"password": "uno"}))?;
    let _first: Nats = login(&nodes[2], "uno")?;
    expect_error(login(&nodes[2], "uno"), "maximum account active connections")
}
