//! Configuration reload on a running broker.

use anyhow::{Result, bail, ensure};
use mainstem_tests::server::{Launch, Server, Signal, WAIT_TIMEOUT};
use mainstem_tests::watch::{POLL_INTERVAL, start_monitored_broker, start_with_yaml};
use mainstem_tests::wire::{Frame, Wire};
use tokio::time::timeout;

use crate::lifecycle::await_info;

const KEPT_USER: &str = r#""user":"stays","pass":"p""#;
const REMOVED_USER: &str = r#""user":"goes","pass":"p""#;

fn reload(server: &Server, config: &str) -> Result<()> {
    std::fs::write(server.dir().join("server.conf"), config)?;
    server.signal(Signal::HUP)
}

#[tokio::test]
async fn a_reload_disconnects_only_removed_users() -> Result<()> {
    let server = start_monitored_broker(
        "authorization { users [ {user: stays, password: p}, {user: goes, password: p} ] }",
    )?;
    let address = server.nats_address()?;
    let mut kept = Wire::login(address, KEPT_USER).await?;
    let mut removed = Wire::login(address, REMOVED_USER).await?;
    kept.send("SUB a 1\r\n").await?;
    kept.round_trip().await?;
    // The monitoring listener cannot change on reload, so the new file must still declare it.
    let http = "http: \"127.0.0.1:-1\"\n";
    let users = "authorization { users [ {user: stays, password: p}, {user: new, password: p} ] }";
    reload(&server, &format!("{http}{users}"))?;
    let errors = removed.await_close().await?;
    assert_eq!(errors, [""; 0], "it may come back as somebody else");
    server.await_log("Reloaded")?;
    kept.publish("a", "still here").await?;
    assert_eq!(kept.message().await?.payload, b"still here");
    ensure!(
        Wire::login(address, REMOVED_USER).await.is_err(),
        "a user that is gone"
    );
    Wire::login(address, r#""user":"new","pass":"p""#).await?;
    Ok(())
}

#[tokio::test]
async fn a_reload_ends_subscriptions_that_it_forbids() -> Result<()> {
    let server = start_monitored_broker("authorization { users [ {user: stays, password: p} ] }")?;
    let mut kept = Wire::login(server.nats_address()?, KEPT_USER).await?;
    kept.send("SUB a 1\r\nSUB b 2\r\n").await?;
    kept.round_trip().await?;
    reload(
        &server,
        "http: \"127.0.0.1:-1\"\nauthorization { users [ {user: stays, password: p, permissions: { subscribe: b } } ] }",
    )?;
    let error = loop {
        match kept.frame().await? {
            Frame::Error(text) => break text,
            Frame::Info(_) => {}
            other => bail!("{other:?}"),
        }
    };
    assert_eq!(
        error,
        "Permissions Violation for Subscription to \"a\" (sid \"1\")"
    );
    server.await_log("Reloaded")?;
    kept.publish("a", "forbidden").await?;
    kept.publish("b", "allowed").await?;
    assert_eq!(kept.message().await?.payload, b"allowed");
    Ok(())
}

#[tokio::test]
async fn a_reload_announces_a_new_max_payload() -> Result<()> {
    let server = start_monitored_broker("max_payload: 1000")?;
    let mut wire = Wire::login(server.nats_address()?, "").await?;
    reload(&server, "http: \"127.0.0.1:-1\"\nmax_payload: 2000")?;
    await_info(&mut wire, |info| info["max_payload"] == 2000).await?;
    wire.send("SUB a 1\r\n").await?;
    wire.publish("a", [b'x'; 2000]).await?;
    assert_eq!(wire.message().await?.payload.len(), 2000);
    wire.publish("a", [b'x'; 2001]).await?;
    assert_eq!(wire.await_close().await?, ["Maximum Payload Violation"]);
    Ok(())
}

#[tokio::test]
async fn a_reload_closes_connections_beyond_a_lower_limit() -> Result<()> {
    let server = start_monitored_broker("max_connections: 10")?;
    let mut wires = Vec::new();
    for _ in 0..5 {
        wires.push(Wire::login(server.nats_address()?, "").await?);
    }
    reload(&server, "http: \"127.0.0.1:-1\"\nmax_connections: 2")?;
    server.await_log("Closed 3 connections to fall within max_connections")?;
    let mut closed = 0;
    for wire in &mut wires {
        match wire.round_trip().await {
            Ok(_) => {}
            Err(error) if error.to_string().contains("maximum connections exceeded") => closed += 1,
            Err(error) => return Err(error),
        }
    }
    assert_eq!(closed, 3);
    Ok(())
}

#[tokio::test]
async fn max_connections_zero_refuses_all_clients() -> Result<()> {
    const EXCEEDED: &str = "maximum connections exceeded";
    let server = start_monitored_broker("")?;
    let mut wire = Wire::login(server.nats_address()?, "").await?;
    reload(&server, "http: \"127.0.0.1:-1\"\nmax_connections: 0")?;
    assert_eq!(wire.await_close().await?, [EXCEEDED]);
    let mut later = Wire::open(server.nats_address()?).await?;
    assert_eq!(later.await_close().await?, [EXCEEDED]);
    Ok(())
}

#[tokio::test]
async fn a_reload_enforces_account_connection_limits_and_types() -> Result<()> {
    const CLIENTS: usize = 5;
    let login = r#""user":"a","pass":"a""#;
    let config = |limits: &str, types: &str| {
        format!("accounts {{ A {{ users: [{{user: a, password: a{types}}}], limits {{ {limits} }} }} }}")
    };
    for (limits, types, error, left) in [
        (
            "max_conn: 2",
            "",
            "maximum account active connections exceeded",
            2,
        ),
        (
            "",
            ", allowed_connection_types: [WEBSOCKET]",
            "Authorization Violation",
            0,
        ),
    ] {
        let server = start_monitored_broker(&config("", ""))?;
        let mut wires = Vec::new();
        for _ in 0..CLIENTS {
            wires.push(Wire::login(server.nats_address()?, login).await?);
        }
        reload(
            &server,
            &format!("http: \"127.0.0.1:-1\"\n{}", config(limits, types)),
        )?;
        server.await_log("Reloaded")?;
        let mut stayed = 0;
        for wire in &mut wires {
            match wire.round_trip().await {
                Ok(_) => stayed += 1,
                Err(closed) => ensure!(closed.to_string().contains(error), "{closed}"),
            }
        }
        assert_eq!(stayed, left, "{error}");
    }
    Ok(())
}

/// Matches nats-server 2.14.5, except that its reload also closes a connection that is exactly at the limit.
#[tokio::test]
async fn account_max_subs_applies_per_connection_and_after_a_reload() -> Result<()> {
    const EXCEEDED: &str = "maximum subscriptions exceeded";
    let config = |max_subs: u32| {
        format!("accounts {{ A {{ users: [{{user: a, password: a}}], limits {{ max_subs: {max_subs} }} }} }}")
    };
    let server = start_monitored_broker(&config(2))?;
    let login = async || Wire::login(server.nats_address()?, r#""user":"a","pass":"a""#).await;
    let mut within_limit = login().await?;
    let mut over_limit = login().await?;
    within_limit.send("SUB a 1\r\n").await?;
    within_limit.round_trip().await?;
    over_limit.send("SUB a 1\r\nSUB b 2\r\n").await?;
    over_limit.round_trip().await?;
    over_limit.send("SUB c 3\r\n").await?;
    assert_eq!(over_limit.frame().await?, Frame::Error(EXCEEDED.into()));

    reload(&server, &format!("http: \"127.0.0.1:-1\"\n{}", config(1)))?;
    server.await_log("Reloaded")?;
    assert_eq!(over_limit.await_close().await?, [EXCEEDED]);
    within_limit.round_trip().await?;
    Ok(())
}

#[tokio::test]
async fn a_reload_keeps_the_account_max_payload() -> Result<()> {
    let config = |max_payload: u32| {
        format!(
            "nats:\n  max_payload: {max_payload}B\nauth:\n  accounts:\n    - {{ name: A, max_payload: 10B }}\n  \
             users:\n    - {{ name: a, password: p, account: A }}\n"
        )
    };
    let server = start_with_yaml(&config(1000))?;
    let mut wire = Wire::login(server.nats_address()?, r#""user":"a","pass":"p""#).await?;
    std::fs::write(server.dir().join("mainstem.yaml"), config(2000))?;
    server.signal(Signal::HUP)?;
    server.await_log("Reloaded")?;
    wire.publish("a", [b'x'; 11]).await?;
    assert_eq!(wire.await_close().await?, ["Maximum Payload Violation"]);
    Ok(())
}

#[tokio::test]
async fn a_reload_logs_settings_that_need_a_restart_and_applies_the_rest() -> Result<()> {
    let server = start_monitored_broker("max_payload: 1000")?;
    let mut wire = Wire::login(server.nats_address()?, "").await?;
    let directory = server.dir();
    reload(
        &server,
        &format!(
            "http: \"127.0.0.1:-1\"\nmax_payload: 2000\nmax_pending: 1000000\nports_file_dir: {directory:?}"
        ),
    )?;
    await_info(&mut wire, |info| info["max_payload"] == 2000).await?;
    server.await_log("max_pending and other process limits changed in the configuration")?;
    server.await_log("Reloaded")?;
    let files = std::fs::read_dir(directory)?.flatten();
    let ports = files.filter(|file| file.file_name().to_string_lossy().ends_with(".ports"));
    assert_eq!(ports.count(), 1);
    Ok(())
}

#[tokio::test]
async fn a_reload_toggles_protocol_tracing() -> Result<()> {
    let config = |more: &str| format!("http: \"127.0.0.1:-1\"\nmax_traced_msg_len: 4\n{more}");
    let server = start_monitored_broker("max_traced_msg_len: 4")?;
    let fields = r#""name":"me","version":"1","lang":"rust","user":"u","pass":"secret""#;
    let mut wire = Wire::login(server.nats_address()?, fields).await?;
    wire.publish("quiet", "quiet").await?;
    wire.round_trip().await?;
    reload(&server, &config("trace: true"))?;
    server.await_log("Reloaded")?;
    wire.send("SUB a 1\r\nPUB a r 5\r\nhello\r\nUNSUB 1\r\nSUB b..c 2\r\n")
        .await?;
    wire.send(format!("CONNECT {{{fields}}}\r\n")).await?;
    wire.message().await?;
    server.await_log("<<- [CONNECT")?;
    reload(&server, &config("trace: false"))?;
    let reloaded = async {
        while server.log().matches("Reloaded server configuration").count() < 2 {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    timeout(WAIT_TIMEOUT, reloaded).await?;
    wire.publish("quiet", "quiet").await?;
    let log = server.log();
    let label = r#" - "v1:rust:me" - "$G/user:u" - "#;
    for line in [
        "<<- [SUB a 1]",
        "<<- [PUB a r 5]",
        "<<- MSG_PAYLOAD: [\"hell...\"]",
        "->> [MSG a 1 r 5]",
        "->> MSG_PAYLOAD: [\"hell...\"]",
        "<<- [UNSUB 1]",
        "<-> [DELSUB 1]",
        "->> [-ERR Invalid Subject]",
    ] {
        ensure!(log.contains(&format!("{label}{line}\n")), "no {line} in:\n{log}");
    }
    ensure!(log.contains("[TRC] 127.0.0.1:"), "{log}");
    ensure!(!log.contains("secret") && !log.contains("quiet"), "{log}");
    Ok(())
}

#[tokio::test]
async fn a_broken_file_changes_nothing() -> Result<()> {
    let server = start_monitored_broker("max_payload: 1000")?;
    let mut wire = Wire::login(server.nats_address()?, "").await?;
    reload(
        &server,
        "http: \"127.0.0.1:-1\"\nmax_payload: 2000\nauthorization { users: nonsense",
    )?;
    server.await_log("Failed to reload server configuration")?;
    assert_eq!(wire.round_trip().await?, []);
    wire.publish("a", [b'x'; 1001]).await?;
    assert_eq!(wire.await_close().await?, ["Maximum Payload Violation"]);
    Ok(())
}

#[tokio::test]
async fn secrets_that_change_are_read_again_without_a_signal() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let file = directory.path().join("password");
    std::fs::write(&file, "old\n")?;
    let user = format!("{{name: a, password_file: {}}}", file.display());
    let server = start_with_yaml(&format!("reload_interval: 100ms\nauth: {{users: [{user}]}}\n"))?;
    let address = server.nats_address()?;
    let mut client = Wire::login(address, r#""user":"a","pass":"old""#).await?;
    std::fs::write(&file, "new\n")?;
    // Clients that logged in with the old password are disconnected.
    assert_eq!(client.await_close().await?, ["Authorization Violation"]);
    server.await_log("Reloaded")?;
    ensure!(Wire::login(address, r#""user":"a","pass":"old""#).await.is_err());
    Wire::login(address, r#""user":"a","pass":"new""#).await?;
    Ok(())
}

#[test]
fn an_open_nats_port_is_reported_at_startup_and_after_a_reload() -> Result<()> {
    const WARNING: &str = "NATS accepts anonymous clients";
    let program = mainstem_tests::binaries::broker()?.canonicalize()?;
    let launch = |host: &str, config: &str| {
        let launch = Launch::program(&program, "Server is ready")?
            .free_http_ports()
            .args(["serve", "--config", "mainstem.yaml", "--nats-host", host])
            .args(["nats", "mqtt", "amqp", "stomp", "kafka", "admin"].map(|name| format!("--{name}-port=0")));
        std::fs::write(launch.dir().join("mainstem.yaml"), config)?;
        launch.start()
    };
    launch("0.0.0.0", "{}")?.await_log(WARNING)?;
    ensure!(!launch("127.0.0.1", "{}")?.log().contains(WARNING));
    let server = launch("0.0.0.0", "auth: {users: [{name: a, password: p}]}")?;
    ensure!(!server.log().contains(WARNING));
    std::fs::write(server.dir().join("mainstem.yaml"), "{}")?;
    server.signal(Signal::HUP)?;
    server.await_log(WARNING).map(drop)
}
