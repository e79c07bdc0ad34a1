//! Tests the `full` account JWT resolver: pushes, deletions, its files on disk, and nodes that catch up on missed updates.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use async_nats::Client;
use futures_util::StreamExt as _;
use mainstem_tests::backoff::Backoff;
use mainstem_tests::cluster::free_ports;
use mainstem_tests::deadline::{Deadline, in_time};
use mainstem_tests::server::{Launch, Server, Signal};
use mainstem_tests::{binaries, clients, kafka, watch};
use serde_json::{Value, json};

use super::issuing::{Key, Operator, User, now};
use crate::leaf::support::{Hub, Proxy, listener, start_leaf};

const FULL: &str = "{type: full, dir: jwt, allow_delete: true}";
const UPDATE: &str = "$SYS.REQ.CLAIMS.UPDATE";
const DELETE: &str = "$SYS.REQ.CLAIMS.DELETE";

fn launch(config: &str) -> Result<Launch> {
    Launch::nats_server(&binaries::broker()?, &format!("http: \"127.0.0.1:-1\"\n{config}"))
}

async fn connect(server: &Server, user: &User) -> Result<Client> {
    Ok(in_time(user.options().connect(server.nats_address()?.to_string())).await??)
}

async fn request(client: &Client, subject: &str, body: &str) -> Result<String> {
    let response = client.request(subject.to_owned(), body.to_owned().into()).await?;
    Ok(String::from_utf8(response.payload.to_vec())?)
}

/// Sends a JWT to the account resolver, and returns the text of its success or error response.
async fn change(client: &Client, subject: &str, jwt: &str) -> Result<String> {
    let response: Value = serde_json::from_str(&request(client, subject, jwt).await?)?;
    ensure!(response["server"]["id"].is_string(), "{response}");
    let text = response["data"]["message"]
        .as_str()
        .or(response["error"]["description"].as_str());
    Ok(text.context("a message")?.to_owned())
}

fn deletion(signer: &Key, account: &Key, issued_at: i64) -> String {
    signer.jwt(
        "generic",
        &signer.id,
        json!({"accounts": [account.id]}),
        json!({"iat": issued_at}),
    )
}

/// Waits until the resolver's file for the account contains `jwt` or, if `jwt` is `None`, is deleted.
async fn until_stored(server: &Server, account: &Key, jwt: Option<&str>) -> Result<()> {
    let path = server.dir().join(format!("jwt/{}.jwt", account.id));
    let deadline = Deadline::start();
    let backoff = Backoff::start(watch::POLL_INTERVAL);
    while fs::read_to_string(&path).ok().as_deref() != jwt {
        deadline.check().with_context(|| server.log())?;
        backoff.sleep().await;
    }
    Ok(())
}

#[tokio::test]
async fn only_the_latest_trusted_jwt_is_stored_and_survives_a_restart() -> Result<()> {
    let operator = Operator::new();
    let [shop, existing, damaged] = [(); 3].map(|()| Key::account());
    let issued = now() - 60;
    let version =
        |iat: i64, name: &str| operator.account(&shop, json!({}), json!({"iat": iat, "name": name}));
    let launch = launch(&operator.conf(FULL, &[&version(issued, "preloaded")]))?;
    let dir = launch.dir().join("jwt");
    fs::create_dir(&dir)?;
    let existing_jwt = operator.account(&existing, json!({}), json!({}));
    fs::write(dir.join(format!("{}.jwt", existing.id)), &existing_jwt)?;
    fs::write(dir.join(format!("{}.jwt", damaged.id)), &existing_jwt[..100])?;
    let mut server = launch.start()?;
    connect(&server, &User::bearer(&existing)).await?;
    server.await_log(&format!("{}.jwt", damaged.id))?;
    watch::until_metric(&server, "mainstem_resolver_file_errors_total 1").await?;

    let admin = connect(&server, &operator.admin).await?;
    let latest = version(issued, "second");
    assert_eq!(
        change(&admin, UPDATE, &version(issued, "first")).await?,
        "jwt updated"
    );
    let own_subject = format!("$SYS.REQ.ACCOUNT.{}.CLAIMS.UPDATE", shop.id);
    assert_eq!(change(&admin, &own_subject, &latest).await?, "jwt updated");
    let foreign = Operator::new();
    for (subject, jwt, error) in [
        (UPDATE, version(issued - 1, "older"), "is newer"),
        (UPDATE, version(issued + 1_000_000, "early"), "in the future"),
        (
            UPDATE,
            foreign.account(&shop, json!({}), json!({})),
            "resulted in error",
        ),
        (UPDATE, "junk".to_owned(), "resulted in error"),
        (&own_subject, existing_jwt.clone(), "subject does not match"),
        (DELETE, deletion(&foreign.key, &shop, now()), "not trusted"),
        (DELETE, deletion(&operator.key, &shop, issued - 1), "failed for 1"),
        (
            DELETE,
            deletion(&operator.key, &operator.system, now()),
            "system account",
        ),
    ] {
        let response = change(&admin, subject, &jwt).await?;
        ensure!(response.contains(error), "{response}");
    }
    server.restart(Signal::KILL)?;
    let admin = connect(&server, &operator.admin).await?;
    let lookup = format!("$SYS.REQ.ACCOUNT.{}.CLAIMS.LOOKUP", shop.id);
    assert_eq!(request(&admin, &lookup, "").await?, latest);
    let mut pack = admin.subscribe("pack").await?;
    admin
        .publish_with_reply("$SYS.REQ.CLAIMS.PACK", "pack", "".into())
        .await?;
    let mut lines = Vec::new();
    while let Some(line) = in_time(pack.next())
        .await?
        .filter(|line| !line.payload.is_empty())
    {
        lines.push(String::from_utf8(line.payload.to_vec())?);
    }
    ensure!(
        lines.len() == 3 && lines.contains(&format!("{}|{latest}", shop.id)),
        "{lines:?}"
    );

    let deleted = change(&admin, DELETE, &deletion(&operator.key, &shop, issued + 1)).await?;
    assert_eq!(deleted, "deleted 1 accounts");
    server.restart(Signal::KILL)?;
    let admin = connect(&server, &operator.admin).await?;
    ensure!(
        change(&admin, UPDATE, &latest)
            .await?
            .contains("was deleted later")
    );
    ensure!(
        !request(&admin, "$SYS.REQ.CLAIMS.LIST", "")
            .await?
            .contains(&shop.id)
    );
    ensure!(connect(&server, &User::bearer(&shop)).await.is_err());
    assert_eq!(
        change(&admin, UPDATE, &version(now(), "again")).await?,
        "jwt updated"
    );
    connect(&server, &User::bearer(&shop)).await.map(drop)
}

#[tokio::test]
async fn nodes_without_streams_catch_up_after_being_down_or_new() -> Result<()> {
    let operator = Operator::new();
    let ports = free_ports(6)?;
    let (ports, leaf_ports) = ports.split_at(3);
    let routes: Vec<_> = ports
        .iter()
        .map(|port| format!("nats://127.0.0.1:{port}"))
        .collect();
    let start = |number: usize| {
        let listen = format!("listen: \"127.0.0.1:{}\"", ports[number]);
        let cluster = format!(
            "cluster {{ name: test, {listen}, routes: [{}] }}",
            routes.join(", ")
        );
        launch(&format!(
            "server_name: n{number}\n{cluster}\n{}{}",
            listener(leaf_ports[number], "no_advertise: true"),
            operator.conf(FULL, &[])
        ))?
        .start()
    };
    let [mut first, mut second] = [start(0)?, start(1)?];
    let [kept, deleted] = [(); 2].map(|()| Key::account());
    let issued = now();
    let version =
        |key: &Key, name: &str| operator.account(key, json!({}), json!({"iat": issued, "name": name}));
    let admin = connect(&first, &operator.admin).await?;
    for key in [&kept, &deleted] {
        let jwt = version(key, "first");
        assert_eq!(change(&admin, UPDATE, &jwt).await?, "jwt updated");
        until_stored(&second, key, Some(&jwt)).await?;
    }
    second.signal(Signal::KILL)?;
    second.await_exit()?;
    let latest = version(&kept, "second");
    assert_eq!(change(&admin, UPDATE, &latest).await?, "jwt updated");
    change(&admin, DELETE, &deletion(&operator.key, &deleted, issued)).await?;
    until_stored(&first, &kept, Some(&latest)).await?;
    until_stored(&first, &deleted, None).await?;
    first.restart(Signal::KILL)?;
    second.start_again()?;
    second.await_ready()?;
    let login = connect(&second, &User::bearer(&deleted)).await;
    ensure!(login.is_err(), "{}", second.log());
    let third = start(2)?;
    for node in [&third, &second, &first] {
        // A node applies the account JWT updates that it missed before it serves clients.
        ensure!(connect(node, &User::bearer(&deleted)).await.is_err());
        connect(node, &User::bearer(&kept)).await?;
        until_stored(node, &kept, Some(&latest)).await?;
        until_stored(node, &deleted, None).await?;
    }

    // The nodes that missed the deletion can prove it to a leaf.
    drop(first);
    let creds = tempfile::NamedTempFile::new()?;
    fs::write(creds.path(), operator.admin.creds())?;
    let login = format!("account: {}, credentials: {:?}", operator.system.id, creds.path());
    let config = operator.conf(FULL, &[&version(&deleted, "first")]);
    for port in &leaf_ports[1..] {
        until_stored(&start_leaf(*port, "", &login, &config)?, &deleted, None).await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_revocation_and_a_deletion_during_an_outage_reach_a_chain_of_leaves() -> Result<()> {
    let operator = Operator::new();
    let shop = Key::account();
    let user = User::bearer(&shop);
    let first = operator.account(&shop, json!({}), json!({"iat": now() - 60}));
    let revoking = operator.account(&shop, json!({"revocations": {"*": now()}}), json!({}));
    let creds = tempfile::NamedTempFile::new()?;
    fs::write(creds.path(), operator.admin.creds())?;
    let login = format!("account: {}, credentials: {:?}", operator.system.id, creds.path());
    let config = operator.conf(FULL, &[]);

    let closed = Key::account();
    let of_closed = operator.account(&closed, json!({}), json!({"iat": now() - 60}));
    let hub = Hub::start("no_advertise: true", &operator.conf(FULL, &[&first, &of_closed]))?;
    let proxy = Proxy::start(hub.port).await?;
    let url = format!("nats-leaf://127.0.0.1:{}", proxy.port);
    let remote = format!("reconnect: \"100ms\"\nremotes: [{{url: {url:?}, {login}}}]");
    let middle = Hub::start(&remote, &config)?;
    let edge = start_leaf(middle.port, "", &login, &config)?;
    for leaf in [&middle.server, &edge] {
        until_stored(leaf, &shop, Some(&first)).await?;
        connect(leaf, &user).await?;
        until_stored(leaf, &closed, Some(&of_closed)).await?;
    }

    proxy.cut();
    hub.server.await_log("Leafnode connection closed")?;
    let admin = connect(&hub.server, &operator.admin).await?;
    assert_eq!(change(&admin, UPDATE, &revoking).await?, "jwt updated");
    change(&admin, DELETE, &deletion(&operator.key, &closed, now())).await?;
    proxy.restore();
    for leaf in [&middle.server, &edge] {
        until_stored(leaf, &shop, Some(&revoking)).await?;
        ensure!(connect(leaf, &user).await.is_err());
        until_stored(leaf, &closed, None).await?;
        ensure!(connect(leaf, &User::bearer(&closed)).await.is_err());
    }
    Ok(())
}

#[test]
fn an_operator_made_with_nats_auth_pushes_accounts_and_revocations() -> Result<()> {
    let home = tempfile::tempdir()?;
    let nats = |url: &str, arguments: &str| -> Result<String> {
        let mut command: Command = clients::natscli(url)?;
        command.current_dir(home.path()).args(arguments.split(' '));
        for variable in ["HOME", "XDG_DATA_HOME", "XDG_CONFIG_HOME"] {
            command.env(variable, home.path());
        }
        kafka::run(&mut command, "")
    };
    for step in [
        "operator add test",
        "account add shop --defaults",
        "user add admin SYSTEM --defaults --credential admin.creds",
        "user add ann shop --defaults --credential ann.creds",
    ] {
        nats("none", &format!("auth {step}"))?;
    }
    let store = home.path().join("nats/nsc/stores/test");
    let system = fs::read_to_string(store.join("accounts/SYSTEM/SYSTEM.jwt"))?;
    let yaml = format!(
        "auth:\n  operator:\n    jwts: [{:?}]\n    preload: [{system:?}]\n    resolver: {{allow_delete: true}}\n",
        store.join("test.jwt")
    );
    let server = kafka::start(&yaml)?;
    let url = server.nats_address()?.to_string();
    let publish = || nats(&url, "--creds ann.creds pub orders 1");
    let push = || nats(&url, "--creds admin.creds auth account push shop");
    ensure!(publish().is_err());
    push()?;
    publish()?;
    nats(&url, "auth user rm ann shop --revoke --force")?;
    push()?;
    ensure!(publish().is_err());
    Ok(())
}
