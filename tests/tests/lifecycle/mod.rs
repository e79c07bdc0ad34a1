//! Broker startup, lame duck mode, draining and shutdown.

mod data_dir;
mod listeners;
mod reload;

use anyhow::{Context, Result, bail, ensure};
use mainstem_tests::binaries;
use mainstem_tests::deadline::Deadline;
use mainstem_tests::jetstream::Api;
use mainstem_tests::process::Timed as _;
use mainstem_tests::server::{Launch, Server, Signal};
use mainstem_tests::watch::{start_monitored_broker, start_with_yaml};
use mainstem_tests::wire::{Frame, Wire};
use serde_json::{Value, json};
use tokio::net::TcpStream;

/// Returns the next INFO that satisfies `predicate`, skipping other frames. Fails on `-ERR`.
async fn await_info(wire: &mut Wire<TcpStream>, predicate: impl Fn(&Value) -> bool) -> Result<Value> {
    let deadline = Deadline::start();
    loop {
        deadline.check()?;
        match wire.frame().await? {
            Frame::Info(info) if predicate(&info) => return Ok(info),
            Frame::Error(text) => bail!("-ERR {text}"),
            _ => {}
        }
    }
}

/// Waits for the server to exit, and checks its status. This blocks the runtime, which has no other work by then.
fn expect_clean_exit(mut server: Server) -> Result<()> {
    let status = server.await_exit().with_context(|| server.log())?;
    ensure!(status.success(), "{status}:\n{}", server.log());
    Ok(())
}

async fn connect_two_clients(server: &Server) -> Result<(Wire<TcpStream>, Wire<TcpStream>)> {
    let address = server.nats_address()?;
    let mut one = Wire::login(address, "").await?;
    let mut other = Wire::login(address, "").await?;
    one.send("SUB a 1\r\n").await?;
    one.round_trip().await?;
    other.round_trip().await?;
    Ok((one, other))
}

async fn check_lame_duck(server: Server) -> Result<()> {
    let (mut one, mut other) = connect_two_clients(&server).await?;
    let address = server.nats_address()?;
    server.signal(Signal::USR2)?;
    for wire in [&mut one, &mut other] {
        await_info(wire, |info| info["ldm"] == true).await?;
    }
    ensure!(
        TcpStream::connect(address).await.is_err(),
        "a lame duck accepts connections"
    );
    // Existing connections keep working until the server closes them.
    other.publish("a", "still here").await?;
    assert_eq!(one.message().await?.payload, b"still here");
    assert_eq!(one.await_close().await?, [""; 0]);
    assert_eq!(other.await_close().await?, [""; 0]);
    expect_clean_exit(server)
}

#[tokio::test]
async fn lame_duck_mode_notifies_clients_closes_them_and_exits() -> Result<()> {
    // 30 s is the minimum duration in a nats-server configuration. Closing the two clients takes one second each.
    check_lame_duck(start_monitored_broker(
        "lame_duck_duration: \"30s\"\nlame_duck_grace_period: \"3s\"",
    )?)
    .await
}

#[tokio::test]
async fn serve_supports_lame_duck_mode() -> Result<()> {
    check_lame_duck(start_with_yaml(
        "nats:\n  lame_duck_duration: 3100ms\n  lame_duck_grace: 3s\n",
    )?)
    .await
}

/// Uses the signal sequence of nats-server's Helm chart and systemd unit.
#[tokio::test]
async fn sigterm_does_not_end_a_lame_duck_and_sigint_does() -> Result<()> {
    for server in [
        start_monitored_broker("lame_duck_duration: \"1h\"\nlame_duck_grace_period: \"59m\"")?,
        start_with_yaml(LONG_LAME_DUCK_CONFIG)?,
    ] {
        let (mut one, mut other) = connect_two_clients(&server).await?;
        server.signal(Signal::USR2)?;
        await_info(&mut one, |info| info["ldm"] == true).await?;
        await_info(&mut other, |info| info["ldm"] == true).await?;
        server.signal(Signal::TERM)?;
        server.await_log("Trapped \"terminated\" signal")?;
        other.publish("a", "still here").await?;
        assert_eq!(one.message().await?.payload, b"still here");
        server.signal(Signal::INT)?;
        assert_eq!(one.await_close().await?, [""; 0]);
        expect_clean_exit(server)?;
    }
    Ok(())
}

const LONG_LAME_DUCK_CONFIG: &str = "nats:\n  lame_duck_duration: 1h\n  lame_duck_grace: 59m\n";

#[tokio::test]
async fn sigterm_stops_nats_server_at_once() -> Result<()> {
    let server = start_monitored_broker("")?;
    let (mut one, _other) = connect_two_clients(&server).await?;
    server.signal(Signal::TERM)?;
    assert_eq!(one.await_close().await?, [""; 0]);
    expect_clean_exit(server)
}

#[tokio::test]
async fn sigterm_drains_serve_until_the_last_client_has_gone() -> Result<()> {
    let server = start_with_yaml("drain_timeout: 1h\n")?;
    let (mut one, mut other) = connect_two_clients(&server).await?;
    let address = server.nats_address()?;
    server.signal(Signal::TERM)?;
    for wire in [&mut one, &mut other] {
        await_info(wire, |info| info["ldm"] == true).await?;
    }
    ensure!(
        TcpStream::connect(address).await.is_err(),
        "a draining broker accepts connections"
    );
    other.publish("a", "still here").await?;
    assert_eq!(one.message().await?.payload, b"still here");
    drop((one, other));
    expect_clean_exit(server)
}

#[tokio::test]
async fn a_second_sigterm_stops_serve_at_once() -> Result<()> {
    let server = start_with_yaml("drain_timeout: 1h\n")?;
    let (mut one, mut other) = connect_two_clients(&server).await?;
    server.signal(Signal::TERM)?;
    await_info(&mut one, |info| info["ldm"] == true).await?;
    server.signal(Signal::TERM)?;
    assert_eq!(one.await_close().await?, [""; 0]);
    assert_eq!(other.await_close().await?, [""; 0]);
    expect_clean_exit(server)
}

#[tokio::test]
async fn the_drain_timeout_closes_remaining_clients() -> Result<()> {
    let server = start_with_yaml("drain_timeout: 100ms\n")?;
    let (mut one, _other) = connect_two_clients(&server).await?;
    server.signal(Signal::TERM)?;
    assert_eq!(one.await_close().await?, [""; 0]);
    expect_clean_exit(server)
}

/// Without `store_dir`, both servers default to the same directory, so the second must pick another.
#[tokio::test]
async fn servers_do_not_share_the_default_store_directory() -> Result<()> {
    let temporary = tempfile::tempdir()?;
    let launch = || -> Result<Server> {
        let launch = Launch::nats_server(&binaries::broker()?, "")?.arg("-js");
        launch.env("TMPDIR", temporary.path()).start()
    };
    let first = launch()?;
    let second = launch()?;
    Api::open(&first).await?.stream("s", json!({})).await?;
    assert!(
        Api::open(&second).await?.state("s").await.is_err(),
        "one store for two"
    );
    second
        .await_log("is in use by another server")
        .with_context(|| second.log())?;
    Ok(())
}

/// Starts a broker with a stream `s` holding `MESSAGES` messages.
async fn start_with_messages() -> Result<Server> {
    let server = Launch::jetstream(&binaries::broker()?, "")?.start()?;
    let mut api = Api::open(&server).await?;
    api.stream("s", json!({})).await?;
    for n in 0..MESSAGES {
        api.publish_stored("s.a", &n.to_string()).await?;
    }
    Ok(server)
}

const MESSAGES: u64 = 20;

async fn check_all_messages(server: &Server) -> Result<()> {
    let state = Api::open(server).await?.state("s").await?;
    ensure!(state["messages"] == MESSAGES, "{state}");
    Ok(())
}

/// Replaces the watermark file with a FIFO that has no writer, so that opening the store blocks forever.
#[tokio::test]
async fn sigterm_ends_a_start_that_waits_for_the_store() -> Result<()> {
    let mut server = start_with_messages().await?;
    server.signal(Signal::TERM)?;
    server.await_exit()?;
    let watermark = server.dir().join("store/jetstream/watermark");
    let saved = server.dir().join("watermark");
    std::fs::rename(&watermark, &saved)?;
    let mkfifo_status = std::process::Command::new("mkfifo")
        .arg(&watermark)
        .timed_status()?;
    ensure!(mkfifo_status.success(), "mkfifo: {mkfifo_status}");
    server.start_again()?;
    server.await_log("Store Directory")?;
    server.signal(Signal::TERM)?;
    let status = server.await_exit().with_context(|| server.log())?;
    ensure!(status.success(), "{status}:\n{}", server.log());
    ensure!(
        server.log().contains("stopped while starting"),
        "{}",
        server.log()
    );
    std::fs::rename(&saved, &watermark)?;
    server.start_again()?;
    server.await_ready()?;
    check_all_messages(&server).await
}

#[tokio::test]
async fn sigterm_at_any_point_of_startup_leaves_the_store_intact() -> Result<()> {
    let mut server = start_with_messages().await?;
    let mut last = Signal::KILL;
    for step in [
        "Starting JetStream",
        "Store Directory",
        "API Level",
        "Took",
        "client connections on",
    ] {
        server.signal(last)?;
        server.await_exit()?;
        server.start_again()?;
        server.await_log(step)?;
        server.signal(Signal::TERM)?;
        let status = server
            .await_exit()
            .with_context(|| format!("{step}: {}", server.log()))?;
        ensure!(status.success(), "{step}: {status}:\n{}", server.log());
        server.start_again()?;
        server.await_ready()?;
        check_all_messages(&server).await.context(step)?;
        last = match last {
            Signal::KILL => Signal::TERM,
            _ => Signal::KILL,
        };
    }
    Ok(())
}
