//! Configuration reload on a running broker.

use anyhow::{Result, bail, ensure};
use mainstem_tests::server::{Launch, PATIENCE, Server, Signal};
use mainstem_tests::watch::{serve, start};
use mainstem_tests::wire::{Frame, Wire};
use tokio::time::timeout;

use crate::info_with;

const STAYS: &str = r#""user":"stays","pass":"p""#;
const GOES: &str = r#""user":"goes","pass":"p""#;

fn reload(server: &Server, config: &str) -> Result<()> {
    std::fs::write(server.folder().join("server.conf"), config)?;
    server.signal(Signal::HUP)
}

#[tokio::test]
async fn a_reload_cuts_users_that_are_gone_and_nobody_else() -> Result<()> {
    let server = start("authorization { users [ {user: stays, password: p}, {user: goes, password: p} ] }")?;
    let address = server.nats_address()?;
    let mut stays = Wire::login(address, STAYS).await?;
    let mut goes = Wire::login(address, GOES).await?;
    stays.send("SUB a 1\r\n").await?;
    stays.round_trip().await?;
    // The monitoring listener cannot change on reload, so the new file must still declare it.
    let http = "http: \"127.0.0.1:-1\"\n";
    let users = "authorization { users [ {user: stays, password: p}, {user: new, password: p} ] }";
    reload(&server, &format!("{http}{users}"))?;
    let errors = goes.end().await?;
    assert_eq!(errors, [""; 0], "it may come back as somebody else");
    server.await_log("Reloaded")?;
    stays.publish("a", "still here").await?;
    assert_eq!(stays.message().await?.payload, b"still here");
    ensure!(Wire::login(address, GOES).await.is_err(), "a user that is gone");
    Wire::login(address, r#""user":"new","pass":"p""#).await?;
    Ok(())
}

#[tokio::test]
async fn a_reload_ends_subscriptions_that_it_forbids() -> Result<()> {
    let server = start("authorization { users [ {user: stays, password: p} ] }")?;
    let mut stays = Wire::login(server.nats_address()?, STAYS).await?;
    stays.send("SUB a 1\r\nSUB b 2\r\n").await?;
    stays.round_trip().await?;
    reload(
        &server,
        "http: \"127.0.0.1:-1\"\nauthorization { users [ {user: stays, password: p, permissions: { subscribe: b } } ] }",
    )?;
    let error = loop {
        match stays.frame().await? {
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
    stays.publish("a", "forbidden").await?;
    stays.publish("b", "allowed").await?;
    assert_eq!(stays.message().await?.payload, b"allowed");
    Ok(())
}

#[tokio::test]
async fn a_reload_announces_a_new_max_payload() -> Result<()> {
    let server = start("max_payload: 1000")?;
    let mut wire = Wire::login(server.nats_address()?, "").await?;
    reload(&server, "http: \"127.0.0.1:-1\"\nmax_payload: 2000")?;
    info_with(&mut wire, |info| info["max_payload"] == 2000).await?;
    wire.send("SUB a 1\r\n").await?;
    wire.publish("a", [b'x'; 2000]).await?;
    assert_eq!(wire.message().await?.payload.len(), 2000);
    wire.publish("a", [b'x'; 2001]).await?;
    assert_eq!(wire.end().await?, ["Maximum Payload Violation"]);
    Ok(())
}

#[tokio::test]
async fn a_reload_closes_connections_beyond_a_lower_limit() -> Result<()> {
    let server = start("max_connections: 10")?;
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
async fn no_connection_at_all_is_a_limit_too() -> Result<()> {
    const EXCEEDED: &str = "maximum connections exceeded";
    let server = start("")?;
    let mut wire = Wire::login(server.nats_address()?, "").await?;
    reload(&server, "http: \"127.0.0.1:-1\"\nmax_connections: 0")?;
    assert_eq!(wire.end().await?, [EXCEEDED]);
    let mut later = Wire::open(server.nats_address()?).await?;
    assert_eq!(later.end().await?, [EXCEEDED]);
    Ok(())
}

#[tokio::test]
async fn a_reload_closes_who_may_not_be_there_any_more() -> Result<()> {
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
        let server = start(&config("", ""))?;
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
async fn max_subs_of_an_account_is_of_each_connection_also_after_a_reload() -> Result<()> {
    const EXCEEDED: &str = "maximum subscriptions exceeded";
    let config = |most: u32| {
        format!("accounts {{ A {{ users: [{{user: a, password: a}}], limits {{ max_subs: {most} }} }} }}")
    };
    let server = start(&config(2))?;
    let login = async || Wire::login(server.nats_address()?, r#""user":"a","pass":"a""#).await;
    let (mut modest, mut greedy) = (login().await?, login().await?);
    modest.send("SUB a 1\r\n").await?;
    modest.round_trip().await?;
    greedy.send("SUB a 1\r\nSUB b 2\r\n").await?;
    greedy.round_trip().await?;
    greedy.send("SUB c 3\r\n").await?;
    assert_eq!(greedy.frame().await?, Frame::Error(EXCEEDED.into()));

    reload(&server, &format!("http: \"127.0.0.1:-1\"\n{}", config(1)))?;
    server.await_log("Reloaded")?;
    assert_eq!(greedy.end().await?, [EXCEEDED]);
    modest.round_trip().await?;
    Ok(())
}

#[tokio::test]
async fn a_reload_keeps_the_bounds_of_an_account() -> Result<()> {
    let config = |max_payload: u32| {
        format!(
            "nats:\n  max_payload: {max_payload}B\nauth:\n  accounts:\n    - {{ name: A, max_payload: 10B }}\n  \
             users:\n    - {{ name: a, password: p, account: A }}\n"
        )
    };
    let server = serve(&config(1000))?;
    let mut wire = Wire::login(server.nats_address()?, r#""user":"a","pass":"p""#).await?;
    std::fs::write(server.folder().join("mainstem.yaml"), config(2000))?;
    server.signal(Signal::HUP)?;
    server.await_log("Reloaded")?;
    wire.publish("a", [b'x'; 11]).await?;
    assert_eq!(wire.end().await?, ["Maximum Payload Violation"]);
    Ok(())
}

#[tokio::test]
async fn what_needs_a_restart_is_named_and_the_rest_takes_effect() -> Result<()> {
    let server = start("max_payload: 1000")?;
    let mut wire = Wire::login(server.nats_address()?, "").await?;
    let folder = server.folder();
    reload(
        &server,
        &format!(
            "http: \"127.0.0.1:-1\"\nmax_payload: 2000\nmax_pending: 1000000\nports_file_dir: {folder:?}"
        ),
    )?;
    info_with(&mut wire, |info| info["max_payload"] == 2000).await?;
    server.await_log("max_pending and other process limits changed in the configuration")?;
    server.await_log("Reloaded")?;
    let files = std::fs::read_dir(folder)?.flatten();
    let ports = files.filter(|file| file.file_name().to_string_lossy().ends_with(".ports"));
    assert_eq!(ports.count(), 1);
    Ok(())
}

#[tokio::test]
async fn protocol_lines_are_logged_while_the_file_wants_them() -> Result<()> {
    let config = |more: &str| format!("http: \"127.0.0.1:-1\"\nmax_traced_msg_len: 4\n{more}");
    let server = start("max_traced_msg_len: 4")?;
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
            tokio::task::yield_now().await;
        }
    };
    timeout(PATIENCE, reloaded).await?;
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
    let server = start("max_payload: 1000")?;
    let mut wire = Wire::login(server.nats_address()?, "").await?;
    reload(
        &server,
        "http: \"127.0.0.1:-1\"\nmax_payload: 2000\nauthorization { users: nonsense",
    )?;
    server.await_log("Failed to reload server configuration")?;
    assert_eq!(wire.round_trip().await?, []);
    wire.publish("a", [b'x'; 1001]).await?;
    assert_eq!(wire.end().await?, ["Maximum Payload Violation"]);
    Ok(())
}

#[tokio::test]
async fn secrets_that_change_are_read_again_without_a_signal() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("password");
    std::fs::write(&file, "old\n")?;
    let user = format!("{{name: a, password_file: {}}}", file.display());
    let server = serve(&format!("reload_interval: 100ms\nauth: {{users: [{user}]}}\n"))?;
    let address = server.nats_address()?;
    let mut client = Wire::login(address, r#""user":"a","pass":"old""#).await?;
    std::fs::write(&file, "new\n")?;
    // Clients that logged in with the old password are disconnected.
    assert_eq!(client.end().await?, ["Authorization Violation"]);
    server.await_log("Reloaded")?;
    ensure!(Wire::login(address, r#""user":"a","pass":"old""#).await.is_err());
    Wire::login(address, r#""user":"a","pass":"new""#).await?;
    Ok(())
}

#[test]
fn listeners_follow_the_first_and_the_last_user() -> Result<()> {
    const PORTS: &str = "mqtt: {port: 0}\namqp: {port: 0}\nstomp: {port: 0}\nkafka: {port: 0}\n";
    let server = serve(PORTS)?;
    let users = "auth: {users: [{name: u, password: p}]}";
    for (auth, host, is_reachable) in [(users, "0.0.0.0", true), ("", "127.0.0.1", false)] {
        std::fs::write(server.folder().join("mainstem.yaml"), format!("{PORTS}{auth}"))?;
        server.signal(Signal::HUP)?;
        for protocol in ["MQTT", "AMQP", "STOMP", "Kafka", "HTTP", "REST", "Registry"] {
            let port = server.address(&protocol.to_lowercase())?.port();
            server.await_log(&format!("{protocol} now listens on {host}:{port}"))?;
            std::net::TcpStream::connect(("127.0.0.1", port))?;
            let other_address = std::net::TcpStream::connect(("127.0.0.2", port));
            assert_eq!(other_address.is_ok(), is_reachable, "{protocol} on {host}");
        }
    }
    server.await_log("clients can now connect without credentials")?;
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
        std::fs::write(launch.folder().join("mainstem.yaml"), config)?;
        launch.start()
    };
    launch("0.0.0.0", "{}")?.await_log(WARNING)?;
    ensure!(!launch("127.0.0.1", "{}")?.log().contains(WARNING));
    let server = launch("0.0.0.0", "auth: {users: [{name: a, password: p}]}")?;
    ensure!(!server.log().contains(WARNING));
    std::fs::write(server.folder().join("mainstem.yaml"), "{}")?;
    server.signal(Signal::HUP)?;
    server.await_log(WARNING).map(drop)
}
