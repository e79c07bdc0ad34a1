//! Tests NATS operator mode: JWT logins on every port, account JWT updates on open connections, and JWT users' permissions.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use mainstem_tests::operator::until;
use mainstem_tests::process::Timed as _;
use mainstem_tests::server::{Server, Signal};
use mainstem_tests::wire::Wire;
use mainstem_tests::{binaries, http, kafka, mqtt, stomp, watch};
use serde_json::{Value, json};
use tokio::net::TcpStream;

use super::issuing::{Key, Operator, User, now};
use crate::identity::oidc::ports::{Connection, PORTS, amqp_login};

fn yaml(operator: &Operator) -> String {
    let system = operator.account(&operator.system, json!({}), json!({}));
    let section = json!({"jwts": [operator.jwt()], "preload": [system], "resolver": {"allow_delete": true}});
    format!("auth: {{operator: {section}}}\n")
}

fn with_streams(mut nats: Value) -> Value {
    nats["limits"] = json!({"disk_storage": -1, "mem_storage": -1});
    nats
}

fn bearer(signer: &Key, mut nats: Value, claims: Value) -> User {
    nats["bearer_token"] = true.into();
    User::new(signer, nats, claims)
}

async fn login(server: &Server, user: &User) -> Result<Wire<TcpStream>> {
    Wire::login(server.nats_address()?, &format!(r#""jwt":"{}""#, user.jwt)).await
}

async fn request(server: &Server, user: &User, subject: &str, body: &str) -> Result<Value> {
    let mut wire = login(server, user).await?;
    let inbox = format!("_INBOX.{}", Key::user().id);
    wire.send(format!(
        "SUB {inbox} 1\r\nPUB {subject} {inbox} {}\r\n{body}\r\n",
        body.len()
    ))
    .await?;
    let message = wire.message().await?;
    serde_json::from_slice(&message.payload).with_context(|| format!("{message:?}"))
}

async fn push(server: &Server, operator: &Operator, jwt: &str) -> Result<()> {
    let response = request(
        server,
        &User::bearer(&operator.system),
        "$SYS.REQ.CLAIMS.UPDATE",
        jwt,
    )
    .await?;
    ensure!(response["data"]["code"] == 200, "{response}");
    Ok(())
}

async fn create_stream(server: &Server, user: &User, config: &Value) -> Result<Value> {
    let subject = format!(
        "$JS.API.STREAM.CREATE.{}",
        config["name"].as_str().context("a name")?
    );
    request(server, user, &subject, &config.to_string()).await
}

#[tokio::test]
async fn a_bearer_jwt_logs_in_on_every_port_until_it_is_revoked_or_its_account_expires() -> Result<()> {
    let operator = Operator::new();
    let server = kafka::start(&yaml(&operator))?;
    let shop = Key::account();
    let version = |nats, claims| operator.account(&shop, with_streams(nats), claims);
    push(&server, &operator, &version(json!({}), json!({"name": "shop"}))).await?;
    let [leaver, stayer] = [(); 2].map(|()| User::bearer(&shop));
    let admin = User::bearer(&operator.system);
    let remote = bearer(&shop, json!({"src": ["192.0.2.0/24"]}), json!({}));
    let mut open = Vec::new();
    for (port, refusal) in PORTS {
        for jwt in [&operator.admin.jwt, &remote.jwt, &leaver.jwt[..200], "password"] {
            let error = Connection::login(&server, port, jwt).await.err().context(port)?;
            ensure!(format!("{error:#}").contains(refusal), "{port}: {error:#}");
        }
        if matches!(port, "console" | "management") {
            Connection::login(&server, port, &admin.jwt).await.context(port)?;
            ensure!(
                Connection::login(&server, port, &leaver.jwt).await.is_err(),
                "{port}"
            );
        } else {
            let revoked = Connection::login(&server, port, &leaver.jwt)
                .await
                .context(port)?;
            open.push((
                port,
                revoked,
                Connection::login(&server, port, &stayer.jwt).await?,
            ));
        }
    }
    amqp_login(&server, &format!("{}\n", stayer.jwt)).await?;
    let local = bearer(&shop, json!({"src": ["127.0.0.0/8"], "subs": 1}), json!({}));
    let mut by_name = stomp::Client::open(stomp::address(&server)?)?;
    let headers = [
        ("accept-version", "1.2"),
        ("host", "shop"),
        ("passcode", &local.jwt),
    ];
    by_name.send("CONNECT", &headers, "")?;
    assert_eq!(by_name.frame()?.command, "CONNECTED");
    by_name.send_with_receipt("SUBSCRIBE", &[("id", "1"), ("destination", "/topic/a")], "")?;
    let options = r#"{"subscriptions":true}"#;
    let listed = request(&server, &stayer, "$SYS.REQ.ACCOUNT.PING.CONNZ", options).await?;
    ensure!(listed.to_string().contains(r#"["(stomp)"]"#), "{listed}");
    by_name.send("SUBSCRIBE", &[("id", "2"), ("destination", "/topic/b")], "")?;
    ensure!(format!("{:?}", by_name.expect_error()?).contains("too many subscriptions"));
    let connz = watch::get_text(&server, "/connz?auth=1&state=all")?;

    push(
        &server,
        &operator,
        &version(json!({"revocations": {&leaver.key.id: now()}}), json!({})),
    )
    .await?;
    let mut remaining = Vec::new();
    for (port, revoked, other) in open {
        let reason = revoked.await_close().await.context(port)?;
        ensure!(
            port != "nats" || reason == "User Authentication Revoked",
            "{reason}"
        );
        remaining.push((port, other));
    }
    push(&server, &operator, &version(json!({}), json!({"exp": now() + 3}))).await?;
    for (port, connection) in remaining {
        let reason = connection.await_close().await.context(port)?;
        let expected = match port {
            "nats" => "Account Authentication Expired",
            "mqtt" => "Some(A0)",
            "amqp" | "stomp" => "the account's JWT has expired",
            _ => "",
        };
        ensure!(reason.contains(expected), "{port}: {reason}");
    }
    let signature = leaver.jwt.rsplit('.').next().context("a signature")?;
    ensure!(
        connz.contains(&leaver.key.id) && !connz.contains(signature),
        "{connz}"
    );
    ensure!(!server.log().contains(signature));
    Ok(())
}

#[tokio::test]
async fn a_system_user_administers_tenants_whose_tiers_limit_their_streams() -> Result<()> {
    let operator = Operator::new();
    let server = kafka::start(&yaml(&operator))?;
    let shop = Key::account();
    let user = User::bearer(&shop);
    for (tiers, name, max_bytes, code) in [
        (json!({}), "A", 0, json!(10039)),
        (json!({"R3": {"disk_storage": -1}}), "A", 0, json!(10120)),
        (
            json!({"R3": {"disk_storage": -1}, "R1": {"disk_storage": 1000}}),
            "A",
            1001,
            json!(10047),
        ),
        (
            json!({"R1": {"disk_storage": 1000, "streams": 1}}),
            "A",
            1000,
            json!(null),
        ),
        (
            json!({"R3": {"disk_storage": -1}, "R1": {"disk_storage": -1, "streams": 1}}),
            "B",
            0,
            json!(10027),
        ),
    ] {
        let account = operator.account(
            &shop,
            json!({"limits": {"tiered_limits": tiers}}),
            json!({"name": "shop"}),
        );
        push(&server, &operator, &account).await?;
        let response = create_stream(&server, &user, &json!({"name": name, "max_bytes": max_bytes})).await?;
        assert_eq!(response["error"]["err_code"], code, "{response}");
    }
    let plain = Key::account();
    push(
        &server,
        &operator,
        &operator.account(&plain, json!({}), json!({})),
    )
    .await?;
    let mut client = amqp_login(&server, &User::bearer(&plain).jwt).await?;
    let refused = client.declare("q").await.err().context("a refusal")?;
    ensure!(format!("{refused:#}").contains("account's JWT"), "{refused:#}");
    let produce = format!(
        "-P -t t -X security.protocol=SASL_PLAINTEXT -X sasl.mechanism=PLAIN -X sasl.username=x -X sasl.password={}",
        User::bearer(&plain).jwt
    );
    let produced = kafka::kcat(&server, &produce.split(' ').collect::<Vec<_>>(), "x");
    ensure!(
        format!("{produced:?}").contains("authorization failed"),
        "{produced:?}"
    );
    let info = request(&server, &user, "$JS.API.INFO", "").await?;
    assert_eq!(info["tiers"]["R1"]["reserved_storage"], 1000, "{info}");

    let admin = User::bearer(&operator.system);
    std::fs::write(server.dir().join("sys.creds"), operator.admin.creds())?;
    std::fs::write(server.dir().join("sys.jwt"), &admin.jwt)?;
    let nats = server.nats_address()?;
    let api = server.address("console")?;
    std::fs::write(server.dir().join("shop.creds"), user.creds())?;
    let _connected = login(&server, &user).await?;
    let list = format!("connection ls --server {nats} --creds sys.creds --account");
    for (command, expected) in [
        (
            format!("account ls --url http://{api} --password-file sys.jwt"),
            &*operator.system.id,
        ),
        (
            format!("account ls --url http://{api} --password-file sys.creds"),
            "must hold one line",
        ),
        (format!("{list} {}", operator.system.id), &operator.system.id),
        (format!("{list} shop"), &shop.id),
        (
            format!("cluster status --server {nats} --creds shop.creds"),
            "--creds",
        ),
    ] {
        let output = Command::new(binaries::broker()?.canonicalize()?)
            .args(command.split(' '))
            .current_dir(server.dir())
            .timed_output()?;
        let text = [output.stdout, output.stderr].concat();
        let text = String::from_utf8_lossy(&text);
        ensure!(
            text.contains(expected) && !text.contains("denied"),
            "{command}: {text}"
        );
    }

    let console = http::Client::for_api(&server, "console")?.with_header("x-mainstem-console", "1");
    let response = console.json("POST", "/api/v1/login", &json!({"password": admin.jwt}))?;
    let cookie = response
        .header("set-cookie")
        .and_then(|line| line.split(';').next());
    let console = console.with_header("cookie", cookie.with_context(|| response.text())?);
    let session = console.get("/api/v1/session")?.ok()?;
    ensure!(session["role"] == "administrator" && session["accounts"].to_string().contains(&shop.id));
    let revoking = json!({"revocations": {&admin.key.id: now()}});
    push(
        &server,
        &operator,
        &operator.account(&operator.system, revoking, json!({})),
    )
    .await?;
    assert_eq!(console.get("/api/v1/session")?.status, 401);
    Ok(())
}

#[tokio::test]
async fn an_import_ends_when_its_activation_token_expires() -> Result<()> {
    let operator = Operator::new();
    let server = watch::start_with_yaml(&yaml(&operator))?;
    let [bank, shop] = [(); 2].map(|()| Key::account());
    let exports = json!([{"type": "stream", "subject": "rates.*", "token_req": true}]);
    let import = |subject: &str, expires: i64| {
        let token = bank.jwt(
            "activation",
            &shop.id,
            json!({"kind": "stream", "subject": subject}),
            json!({"exp": expires}),
        );
        json!({"type": "stream", "account": bank.id, "subject": subject, "token": token})
    };
    push(
        &server,
        &operator,
        &operator.account(&bank, json!({"exports": exports}), json!({})),
    )
    .await?;
    let mut exporter = login(&server, &User::bearer(&bank)).await?;
    let imports = json!({"imports": [import("rates.brief", now() + 4), import("rates.lasting", 0)]});
    push(&server, &operator, &operator.account(&shop, imports, json!({}))).await?;
    let mut importer = login(&server, &User::bearer(&shop)).await?;
    importer.send("SUB rates.* 1\r\n").await?;
    importer.round_trip().await?;
    let mut crosses = async || -> Result<bool> {
        exporter.publish("rates.brief", "").await?;
        exporter.publish("rates.lasting", "").await?;
        let has_crossed = importer.message().await?.subject == "rates.brief";
        if has_crossed {
            importer.message().await?;
        }
        Ok(has_crossed)
    };
    ensure!(crosses().await?);
    until("the import ends", async || Ok((!crosses().await?).then_some(()))).await
}

#[tokio::test]
async fn what_a_jwt_user_sets_up_works_on_all_nodes_until_it_is_revoked() -> Result<()> {
    let operator = Operator::new();
    let mut nodes = stomp::start_cluster_with(&binaries::broker()?, &yaml(&operator))?;
    for node in &nodes {
        until("the cluster has formed", async || {
            watch::get_text(node, "/healthz").map(Some)
        })
        .await?;
    }
    let shop = Key::account();
    let version = |nats| operator.account(&shop, with_streams(nats), json!({}));
    push(&nodes[0], &operator, &version(json!({}))).await?;
    let other = User::bearer(&shop);
    let owner = bearer(&shop, json!({"sub": {"deny": ["secret"]}}), json!({}));
    for node in &nodes {
        until("the account is known", async || {
            Ok(login(node, &other).await.ok())
        })
        .await?;
    }
    let mut binder = amqp_login(&nodes[1], &owner.jwt).await?;
    binder.declare("orders").await?;
    binder.bind("orders", "new").await?;
    let config = json!({"name": "S", "subjects": ["new"], "num_replicas": 3});
    let created = create_stream(&nodes[2], &owner, &config).await?;
    let consumer = json!({"stream_name": "S", "config": {"durable_name": "c", "ack_policy": "none"}});
    let consumer = request(
        &nodes[0],
        &owner,
        "$JS.API.CONSUMER.CREATE.S.c",
        &consumer.to_string(),
    )
    .await?;
    ensure!(
        created["error"].is_null() && consumer["error"].is_null(),
        "{created} {consumer}"
    );

    // Through each node, the stream owner's MQTT will message is published, stored, and then pulled from a consumer.
    for node in &nodes {
        let will = mqtt::Login::v5("").will(mqtt::Publish::new("new", "7").qos(1));
        drop(will.user("any", &owner.jwt).connect(mqtt::address(node)?).await?);
        assert_eq!(
            request(node, &owner, "$JS.API.CONSUMER.MSG.NEXT.S.c", "1").await?,
            7
        );
    }
    let await_length = async |node: &Server, length: u32| {
        until("the queue is filled", async || {
            let counted = async { amqp_login(node, &other.jwt).await?.declare("orders").await };
            Ok(counted.await.ok().filter(|count| *count == length))
        })
        .await
    };
    let publish = async |node: &Server| -> Result<()> {
        let mut client = amqp_login(node, &other.jwt).await?;
        client.enable_confirms().await?;
        client.publish_to_exchange("amq.direct", "new", "").await?;
        client.next().await.map(drop)
    };
    publish(&nodes[0]).await?;
    await_length(&nodes[0], 1).await?;

    for node in &mut nodes {
        node.restart(Signal::KILL)?;
    }
    await_length(&nodes[2], 1).await?;
    publish(&nodes[2]).await?;
    await_length(&nodes[2], 2).await?;

    let revoking = json!({"revocations": {&owner.key.id: now()}});
    push(&nodes[0], &operator, &version(revoking)).await?;
    let line = nodes[2].await_log("suspended")?;
    ensure!(line.contains(&format!("jwt:{}", owner.key.id)), "{line}");
    publish(&nodes[2]).await?;
    await_length(&nodes[2], 2).await.map(drop)
}
