//! Tests how backups and offline operations on a data directory handle API-managed users.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use mainstem_tests::cluster::free_ports;
use mainstem_tests::jetstream::Api;
use mainstem_tests::operator::until;
use mainstem_tests::process::Timed as _;
use mainstem_tests::random::Random;
use mainstem_tests::server::{Launch, Server, Signal};
use mainstem_tests::wire::{Message, Wire};
use mainstem_tests::{binaries, http, watch};
use serde_json::{Value, json};
use tokio::net::TcpStream;

/// The magic bytes that start every backup archive: Snappy's stream identifier.
const ARCHIVE_START: &[u8] = b"\xff\x06\0\0sNaPpY";

/// Returns the test broker's configuration, in which each user's password is its name.
fn config() -> Value {
    json!({"auth": {"users": [
        {"name": "sys", "password": "sys", "account": "$SYS"},
        {"name": "viewer", "password": "viewer", "account": "$SYS", "admin_role": "viewer", "permissions": {}},
        {"name": "limited", "password": "limited", "account": "$SYS", "admin_role": "administrator",
         "permissions": {"publish": {"deny": ["secret"]}}},
    ]}})
}

fn launch(config: &Value) -> Result<Server> {
    Launch::serve(&binaries::broker()?, &config.to_string())?.start()
}

async fn await_ready(server: &Server) -> Result<()> {
    until("the node is ready", async || {
        watch::get_text(server, "/readyz").map(|_| Some(()))
    })
    .await
}

async fn start() -> Result<Server> {
    let server = launch(&config())?;
    await_ready(&server).await.map(|()| server)
}

fn cluster_config(number: usize, ports: &[u16], name: &str) -> Value {
    let peers: Vec<_> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
    let mut config = config();
    config["server_name"] = json!(format!("n{number}"));
    config["cluster"] = json!({"name": name, "listen": peers[number], "peers": peers});
    config
}

fn credentials(user: &str) -> String {
    format!(r#""user":"{user}","pass":"{user}""#)
}

async fn login(server: &Server, user: &str) -> Result<Api> {
    Api::login(server, &credentials(user)).await
}

/// Calls the admin API as `sys`.
fn admin(server: &Server, method: &str, path: &str, body: &Value) -> Result<Value> {
    let client = http::Client::for_api(server, "console")?.login("sys", "sys");
    client.json(method, &format!("/api/v1/{path}"), body)?.ok()
}

/// Creates account `shop` with user `ann` and stream `orders`. Its one message is incompressible, and spans several frames and
/// chunks of an archive.
async fn create_tenant(server: &Server) -> Result<()> {
    until("the account is created", async || {
        admin(server, "PUT", "accounts/shop", &json!({})).map(Some)
    })
    .await?;
    admin(
        server,
        "PUT",
        "users/ann?account=shop",
        &json!({"password": "ann", "full_access": true}),
    )?;
    let mut ann = login(server, "ann").await?;
    ann.stream("orders", json!({"subjects": ["orders"]})).await?;
    let payload = Random::new(1).bytes(200_000);
    ann.publish_stored("orders", payload).await.map(drop)
}

async fn check_tenant(server: &Server, messages: u64) -> Result<()> {
    let state = login(server, "ann").await?.state("orders").await?;
    ensure!(state["messages"] == messages, "{state}");
    Ok(())
}

/// Runs the `mainstem` CLI, and returns its standard output. On failure, the error has its standard error.
fn mainstem(args: &[&str], path: &Path) -> Result<Vec<u8>> {
    let mut command = Command::new(binaries::broker()?.canonicalize()?);
    let output = command.args(args).arg(path).timed_output()?;
    ensure!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(output.stdout)
}

/// Runs `backup` or `restore`, and returns its summary.
fn transfer(server: &Server, user: &str, args: &[&str], file: &Path) -> Result<Value> {
    let url = format!("--server=nats://{user}:{user}@{}", server.nats_address()?);
    let args = [args, &[&url, "--timeout=60s", "--json"]].concat();
    Ok(serde_json::from_slice(&mainstem(&args, file)?)?)
}

fn expect_error<T>(result: Result<T>, text: &str) -> Result<()> {
    let error = result.err().with_context(|| format!("expected {text:?}"))?;
    ensure!(
        format!("{error:#}").contains(text),
        "expected {text:?}: {error:#}"
    );
    Ok(())
}

/// Subscribes to everything in the system account.
async fn observe(server: &Server) -> Result<Wire<TcpStream>> {
    let mut observer = Wire::login(server.nats_address()?, &credentials("viewer")).await?;
    observer.send("SUB > 1\r\n").await?;
    observer.round_trip().await.map(|_| observer)
}

/// Publishes to the subject `marker` through `sender`, and returns the messages that `observer` received up to that point.
async fn observed(observer: &mut Wire<TcpStream>, sender: &Server, marker: &str) -> Result<Vec<Message>> {
    let mut sender = login(sender, "sys").await?;
    let mut messages = Vec::new();
    until("the observer gets the marker", async || {
        sender.send(marker, "").await?;
        sender.round_trip().await?;
        messages.extend(observer.round_trip().await?);
        Ok(messages
            .iter()
            .any(|message| message.subject == marker)
            .then_some(()))
    })
    .await?;
    Ok(messages)
}

/// Checks that an eavesdropping subscriber saw the backup or restore request, but no part of the archive.
fn check_hidden(messages: &[Message], request: &str, archive: &[u8]) -> Result<()> {
    ensure!(messages.iter().any(|message| message.subject == request));
    for message in messages {
        let start = message.payload.first_chunk::<16>();
        let is_chunk = start.is_some_and(|start| archive.windows(16).any(|part| part == start));
        ensure!(!is_chunk, "a chunk on {}", message.subject);
    }
    Ok(())
}

#[tokio::test]
async fn a_cluster_backup_restores_managed_users_and_hides_them_from_subscribers() -> Result<()> {
    let ports = free_ports(3)?;
    let nodes = (0..3).map(|number| launch(&cluster_config(number, &ports, "source")));
    let nodes = nodes.collect::<Result<Vec<_>>>()?;
    for node in &nodes {
        await_ready(node).await?;
    }
    create_tenant(&nodes[0]).await?;
    let directory = tempfile::tempdir()?;
    let file = directory.path().join("archive");
    let mut observers = [observe(&nodes[1]).await?, observe(&nodes[2]).await?];
    for observer in &mut observers {
        observed(observer, &nodes[1], "before").await?;
    }
    let summary = transfer(&nodes[1], "sys", &["backup"], &file)?;
    ensure!(
        summary["directory_rows"] == 2 && summary["warnings"] == json!([]),
        "{summary}"
    );
    let archive = fs::read(&file)?;
    for observer in &mut observers {
        check_hidden(
            &observed(observer, &nodes[1], "after").await?,
            "$JS.API.BACKUP.CREATE",
            &archive,
        )?;
    }

    // An older client gets its backup as ordinary messages. This also proves that the eavesdroppers can see such chunks.
    let mut older = login(&nodes[1], "sys").await?;
    let sid = older.subscribe("_INBOX.older").await?;
    let response = older
        .call_ok("BACKUP.CREATE", &json!({"deliver_subject": "_INBOX.older"}))
        .await?;
    ensure!(response["warnings"].to_string().contains("too old"), "{response}");
    let mut public = Vec::new();
    while let Some(chunk) = Some(older.next(&sid).await?).filter(|chunk| chunk.status().is_none()) {
        public.extend(chunk.payload);
    }
    let messages = observed(&mut observers[1], &nodes[1], "older").await?;
    ensure!(
        messages
            .iter()
            .any(|message| message.payload.starts_with(ARCHIVE_START))
    );
    let public_file = directory.path().join("public");
    fs::write(&public_file, public)?;
    let summary = transfer(&nodes[1], "sys", &["restore", "--check"], &public_file)?;
    ensure!(
        summary["directory_rows"] == 0 && summary["messages"] == 1,
        "{summary}"
    );
    drop(nodes);

    let target = start().await?;
    let mut observer = observe(&target).await?;
    let summary = transfer(&target, "sys", &["restore"], &file)?;
    ensure!(
        summary["directory_rows"] == 2 && summary["warnings"] == json!([]),
        "{summary}"
    );
    login(&target, "ann")
        .await?
        .publish_stored("orders", "new")
        .await?;
    check_tenant(&target, 2).await?;
    check_hidden(
        &observed(&mut observer, &target, "after").await?,
        "$JS.API.BACKUP.RESTORE",
        &archive,
    )?;
    observer.send("SUB $MAINSTEM.RESTORE.* 2\r\n").await?;
    expect_error(observer.round_trip().await, "Permissions Violation")
}

/// Uploads an archive without verifying it, as `sys`. Fails with the first error that the server reports.
async fn upload(server: &Server, request: Value, archive: &[u8]) -> Result<()> {
    let mut api = login(server, "sys").await?;
    let accepted = api.call_ok("BACKUP.RESTORE", &request).await?;
    let subject = accepted["deliver_subject"].as_str().context("no subject")?;
    for chunk in archive.chunks(16 << 10).chain([&[][..]]) {
        let response = api.request(subject, &[], chunk).await?.text();
        ensure!(!response.contains("\"error\""), "{response}");
    }
    Ok(())
}

#[tokio::test]
async fn users_need_an_administrator_an_intact_archive_and_no_different_rows() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let [file, other] = ["archive", "other"].map(|name| directory.path().join(name));
    let source = start().await?;
    let summary = transfer(&source, "viewer", &["backup"], &other)?;
    ensure!(summary["warnings"] == json!([]), "{summary}");
    create_tenant(&source).await?;
    for (user, flag, warnings) in [
        ("viewer", "-f", 1),
        ("limited", "-f", 1),
        ("sys", "-f --skip-users", 0),
    ] {
        let args: Vec<_> = ["backup"].into_iter().chain(flag.split(' ')).collect();
        let summary = transfer(&source, user, &args, &other)?;
        ensure!(
            summary["directory_rows"] == 0 && summary["messages"] == 1,
            "{summary}"
        );
        ensure!(
            summary["warnings"]
                .to_string()
                .matches("administrator role")
                .count()
                == warnings,
            "{summary}"
        );
    }
    transfer(&source, "sys", &["backup"], &file)?;
    drop(source);

    let target = start().await?;
    for user in ["viewer", "limited"] {
        expect_error(transfer(&target, user, &["restore"], &file), "--skip-users")?;
    }
    let mut archive = fs::read(&file)?;
    expect_error(
        upload(&target, json!({}), &archive).await,
        "only `mainstem restore`",
    )?;
    *archive.last_mut().context("an empty archive")? ^= 1;
    for damaged in [&archive[..], &archive[..archive.len() - 1]] {
        expect_error(upload(&target, json!({"users": true}), damaged).await, "damaged")?;
    }
    ensure!(login(&target, "ann").await.is_err());

    // Create one of the archive's accounts in advance, as an interrupted restore could have done.
    admin(&target, "PUT", "accounts/shop", &json!({}))?;
    admin(
        &target,
        "PUT",
        "users/bob?account=shop",
        &json!({"password": "bob", "full_access": true}),
    )?;
    expect_error(
        transfer(&target, "sys", &["restore"], &file),
        "differ from the archive's",
    )?;
    let summary = transfer(&target, "viewer", &["restore", "--skip-users"], &file)?;
    ensure!(summary["directory_rows"] == 0, "{summary}");
    ensure!(login(&target, "ann").await.is_err());
    let mut bob = login(&target, "bob").await?;
    ensure!(bob.state("orders").await?["messages"] == 1);
    bob.call_ok("STREAM.DELETE.orders", &json!({})).await?;
    admin(&target, "DELETE", "users/bob?account=shop", &json!({}))?;
    transfer(&target, "sys", &["restore"], &file)?;
    check_tenant(&target, 1).await
}

fn stop(server: &mut Server) -> Result<()> {
    server.signal(Signal::TERM)?;
    server.await_exit().map(drop)
}

#[tokio::test]
async fn managed_users_survive_a_repair_a_conversion_to_a_cluster_and_its_renaming() -> Result<()> {
    let mut server = start().await?;
    create_tenant(&server).await?;
    stop(&mut server)?;
    let data = server.dir().join("mainstem-data");
    fs::create_dir_all(data.join("oidc"))?;
    fs::write(data.join("oidc/corp.json"), "{}")?;
    mainstem(&["doctor"], &data)?;
    let damage_state = || -> Result<()> {
        for file in fs::read_dir(data.join("state"))? {
            let path = file?.path();
            if path.extension().is_some_and(|extension| extension == "sst") {
                fs::write(path, "damaged")?;
            }
        }
        Ok(())
    };
    damage_state()?;
    mainstem(&["doctor", "--accept-loss"], &data)?;

    let ports = free_ports(2)?;
    let mut peer = launch(&cluster_config(1, &ports, "first"))?;
    stop(&mut peer)?;
    for name in ["first", "second"] {
        for (number, node) in [&mut server, &mut peer].into_iter().enumerate() {
            fs::write(
                node.dir().join("mainstem.yaml"),
                cluster_config(number, &ports, name).to_string(),
            )?;
            node.start_again()?;
            node.await_ready()?;
        }
        for node in [&server, &peer] {
            until("the user reads its stream", async || {
                check_tenant(node, 1).await.map(Some)
            })
            .await?;
        }
        stop(&mut peer)?;
        stop(&mut server)?;
    }
    ensure!(data.join("oidc/corp.json").exists());

    damage_state()?;
    expect_error(
        mainstem(&["doctor"], &data),
        "single-replica streams exist only there",
    )
}
