//! Tests the handshake and authentication on the leaf node port.

use std::net::Ipv4Addr;

use anyhow::{Context, Result};
use mainstem_tests::deadline::in_time;
use mainstem_tests::wire::Wire;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use super::support::*;
use crate::accounts::issuing::{Key, Operator, User, now};

const ESTABLISHED: &str = "Leafnode connection established";

/// A fake leaf node, through which a test sends raw protocol lines.
pub(super) struct RawLeaf {
    stream: BufReader<TcpStream>,
    pub(super) info: Value,
}

impl RawLeaf {
    async fn open(port: u16) -> Result<Self> {
        let mut leaf = Self {
            stream: BufReader::new(TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?),
            info: Value::Null,
        };
        leaf.info = serde_json::from_str(&leaf.await_line("INFO ").await?)?;
        Ok(leaf)
    }

    /// Connects as a leaf node and sends CONNECT. Returns the connection, or the hub's error if the login is refused.
    pub(super) async fn login(port: u16, fields: Value) -> Result<Result<Self, String>> {
        Self::open(port).await?.connect(fields).await
    }

    async fn login_with_jwt(port: u16, user: &User) -> Result<Result<Self, String>> {
        let leaf = Self::open(port).await?;
        let signature = user
            .key
            .pair
            .sign(leaf.info["nonce"].as_str().context("a nonce")?.as_bytes())?;
        let sig = data_encoding::BASE64URL_NOPAD.encode(&signature);
        leaf.connect(json!({"jwt": user.jwt, "sig": sig})).await
    }

    async fn connect(mut self, fields: Value) -> Result<Result<Self, String>> {
        self.send(format!("CONNECT {fields}\r\n")).await?;
        let answer = self.await_line("").await?;
        let Some(info) = answer.strip_prefix("INFO ") else {
            return Ok(Err(answer));
        };
        self.info = serde_json::from_str(info)?;
        Ok(Ok(self))
    }

    pub(super) async fn send(&mut self, text: impl AsRef<[u8]>) -> Result<()> {
        Ok(self.stream.write_all(text.as_ref()).await?)
    }

    /// Reads up to the next protocol line that starts with `prefix`, and returns the text after the prefix.
    pub(super) async fn await_line(&mut self, prefix: &str) -> Result<String> {
        loop {
            let mut line = String::new();
            anyhow::ensure!(
                in_time(self.stream.read_line(&mut line)).await?? > 0,
                "closed before {prefix:?}"
            );
            if let Some(rest) = line.strip_prefix(prefix) {
                return Ok(rest.trim_end().to_owned());
            }
        }
    }
}

pub(super) async fn linked(port: u16, fields: Value) -> Result<RawLeaf> {
    RawLeaf::login(port, fields).await?.map_err(anyhow::Error::msg)
}

async fn refusal(port: u16, fields: Value) -> Result<String> {
    RawLeaf::login(port, fields)
        .await?
        .err()
        .context("the login was admitted")
}

const VIOLATION: &str = "-ERR 'Authorization Violation'";

const ACCOUNTS: &str = r#"
no_auth_user: app
system_account: SYS
accounts {
  SYS { users: [{user: sys, password: pw}] }
  A { users: [
    {user: app, password: pw}
    {user: client, password: pw, allowed_connection_types: [STANDARD]}
    {user: link, password: hunter2, allowed_connection_types: [LEAFNODE], permissions: {publish: {deny: secret}}}
  ] }
}"#;

#[tokio::test]
async fn nothing_but_a_leafs_login_opens_the_port() -> Result<()> {
    let hub = Hub::start("authorization { timeout: 1 }", ACCOUNTS)?;
    let mut silent = RawLeaf::open(hub.port).await?;
    let mut app = client(&hub.server, "app").await?;
    app.send("SUB > 1\r\n").await?;
    app.round_trip().await?;
    const MESSAGE: &str = "LMSG a 1\r\nx\r\n";
    for first in ["", "PING\r\n", "INFO {}\r\n", "LS+ >\r\n", "CONNECT {}\r\n"] {
        let mut leaf = RawLeaf::open(hub.port).await?;
        leaf.send(format!("{first}{MESSAGE}")).await?;
        assert_eq!(leaf.await_line("").await?, VIOLATION, "{first:?}");
    }
    for (user, pass) in [("link", "hunter3"), ("client", "pw"), ("nobody", "hunter2")] {
        assert_eq!(
            refusal(hub.port, json!({"user": user, "pass": pass})).await?,
            VIOLATION
        );
    }
    let from_client = json!({"user": "link", "pass": "hunter2", "lang": "go"});
    assert!(refusal(hub.port, from_client).await?.contains("leaf node port"));
    let mut mistyped = RawLeaf::open(hub.port).await?;
    mistyped.send("CONNECT {\"headers\":\"hunter2\"}\r\n").await?;
    assert!(mistyped.await_line("INFO").await.is_err());
    assert_eq!(silent.await_line("-ERR ").await?, "'Authentication Timeout'");
    assert_eq!(app.round_trip().await?, []);

    let leaf = start_leaf(hub.server.nats_address()?.port(), "link:hunter2", "", "")?;
    leaf.await_log("it is not a leaf node port")?;
    assert!(!(hub.server.log() + &leaf.log()).contains("hunter"));
    Ok(())
}

#[tokio::test]
async fn a_link_survives_bad_messages_until_it_is_replaced_or_kicked() -> Result<()> {
    let hub = Hub::start("", &format!("max_payload: 1024\n{ACCOUNTS}"))?;
    let mut sys = client(&hub.server, "sys").await?;
    sys.send("SUB $SYS.ACCOUNT.A.DISCONNECT 1\r\n").await?;
    let mut app = client(&hub.server, "app").await?;
    app.send("SUB * 1\r\n").await?;
    app.round_trip().await?;
    let login = json!({"user": "link", "pass": "hunter2", "name": "edge", "remote_account": "E"});
    let mut first = linked(hub.port, login.clone()).await?;
    assert_eq!(first.info["remote_account"], "A");
    assert_eq!(first.info["export"], json!({"deny": ["secret"]}));
    let large = "LMSG a 0\r\n\r\n".repeat(20_000);
    let size = large.len();
    first.send(format!("LMSG large {size}\r\n{large}\r\n")).await?;
    first
        .send("LMSG secret 0\r\n\r\nLS+ a..b\r\nLMSG kept 0\r\n\r\n")
        .await?;
    assert_eq!(app.message().await?.subject, "kept");
    hub.server.await_log("dropped 240000 bytes on \"large\"")?;

    let mut second = linked(hub.port, login).await?;
    assert_eq!(
        first.await_line("-ERR ").await?,
        "'Duplicate Remote LeafNode Connection'"
    );
    let mut event: Value = serde_json::from_slice(&sys.message().await?.payload)?;
    assert_eq!(
        [&event["client"]["kind"], &event["client"]["name"]],
        ["Leafnode", "edge"]
    );
    let kick = format!(
        "$SYS.REQ.SERVER.{}.KICK",
        event["server"]["id"].as_str().context("an ID")?
    );
    let request = json!({"cid": second.info["client_id"]}).to_string();
    sys.send(format!("PUB {kick} _INBOX.a {}\r\n{request}\r\n", request.len()))
        .await?;
    assert!(second.await_line("never").await.is_err());
    event = serde_json::from_slice(&sys.message().await?.payload)?;
    assert_eq!(event["reason"], "Kicked");
    Ok(())
}

#[tokio::test]
async fn the_users_of_the_leaf_port_replace_those_of_the_broker() -> Result<()> {
    let users = |password: &str| {
        format!("authorization {{ users: [{{user: edge, password: \"{password}\", account: A}}] }}")
    };
    let hub = Hub::start(&users("first"), ACCOUNTS)?;
    for (user, pass) in [("link", "hunter2"), ("edge", "")] {
        assert_eq!(
            refusal(hub.port, json!({"user": user, "pass": pass})).await?,
            VIOLATION
        );
    }
    let mut raw = linked(hub.port, json!({"user": "edge", "pass": "first"})).await?;
    assert_eq!(raw.info["remote_account"], "A");

    let key = Key::user();
    let nkey = format!("authorization {{ nkey: {}, account: A }}", key.id);
    reload(&hub.server, &(listener(hub.port, &nkey) + ACCOUNTS))?;
    assert_eq!(raw.await_line("-ERR ").await?, "'Authorization Violation'");
    assert_eq!(
        refusal(hub.port, json!({"nkey": key.id, "sig": "AAAA"})).await?,
        VIOLATION
    );
    let leaf = start_leaf(hub.port, "", &format!("nkey: {}", key.pair.seed()?), "")?;
    await_linked(
        &mut client(&hub.server, "app").await?,
        &mut client(&leaf, "").await?,
    )
    .await?;

    reload(
        &hub.server,
        &(listener(hub.port, "") + "authorization { token: hunter2 }"),
    )?;
    reload(&leaf, &remote(hub.port, "hunter2", ""))?;
    let mut up = Wire::login(hub.server.nats_address()?, r#""auth_token":"hunter2""#).await?;
    await_linked(&mut up, &mut client(&leaf, "").await?).await?;
    assert!(!(hub.server.log() + &leaf.log()).contains("hunter"));
    Ok(())
}

#[tokio::test]
async fn an_account_jwt_limits_and_revokes_links() -> Result<()> {
    let operator = Operator::new();
    let key = Key::account();
    let config = |nats, age: i64| {
        let account = operator.account(&key, nats, json!({"iat": now() - age}));
        operator.conf("MEMORY", &[&account])
    };
    let user = || User::new(&key, json!({}), json!({}));
    let hub = Hub::start("", &config(json!({"limits": {"leaf": 2}}), 30))?;
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("edge.creds");
    let revoked = user();
    std::fs::write(&file, revoked.creds())?;
    let leaf = start_leaf(hub.port, "", &format!("credentials: {file:?}"), "")?;
    leaf.await_log(ESTABLISHED)?;
    let mut newest = RawLeaf::login_with_jwt(hub.port, &user())
        .await?
        .map_err(anyhow::Error::msg)?;
    let beyond = RawLeaf::login_with_jwt(hub.port, &user()).await?.err();
    assert!(beyond.is_some_and(|error| error.contains("maximum account active connections")));
    reload(
        &hub.server,
        &(listener(hub.port, "") + &config(json!({"limits": {"leaf": 1}}), 20)),
    )?;
    assert!(newest.await_line("-ERR ").await?.contains("maximum account"));

    let revocation = json!({"revocations": {&revoked.key.id: now() + 1}});
    reload(&hub.server, &(listener(hub.port, "") + &config(revocation, 10)))?;
    leaf.await_log("User Authentication Revoked")?;
    std::fs::write(&file, user().creds())?;
    await_log_count(&leaf, ESTABLISHED, 2)?;

    // A reload also applies new credentials while the old ones are still valid.
    std::fs::write(
        &file,
        User::new(&key, json!({}), json!({"exp": now() + 5})).creds(),
    )?;
    reload(&leaf, &remote(hub.port, "", &format!("credentials: {file:?}")))?;
    leaf.await_log("User Authentication Expired")?;
    Ok(())
}
