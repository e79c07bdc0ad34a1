//! Tests of a full disk: the broker refuses publishes to streams, keeps serving everything else, and recovers automatically.

mod blocked;
mod cluster;
mod exhaustion;
mod read_only;
mod sessions;
mod small;

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use mainstem_tests::binaries;
use mainstem_tests::jetstream::Api;
use mainstem_tests::mount::Mount;
use mainstem_tests::server::{Launch, Server, Signal};
use mainstem_tests::wire::Wire;
use serde_json::{Value, json};

/// JetStream error codes for a publish that is refused for lack of storage.
const STORAGE_FULL_CODES: [u64; 3] = [10023, 10047, 10077];
const TIMEOUT: Duration = Duration::from_secs(180);

async fn try_publish(api: &mut Api, n: u64) -> Result<Result<u64, u64>> {
    let payload = format!("{n} {}", "f".repeat(50_000));
    let response: Value =
        serde_json::from_slice(&api.request("full.a", &[], payload.as_bytes()).await?.payload)?;
    match response["error"]["err_code"].as_u64() {
        Some(code) => Ok(Err(code)),
        None => Ok(Ok(response["seq"].as_u64().context("a sequence")?)),
    }
}

/// Publishes until the broker refuses, and returns the last stored sequence.
async fn publish_until_refused(api: &mut Api, from: u64) -> Result<u64> {
    let deadline = Instant::now() + TIMEOUT;
    for n in from.. {
        match try_publish(api, n).await? {
            Ok(sequence) => ensure!(sequence == n, "{n} is stored at {sequence}"),
            Err(code) => {
                ensure!(STORAGE_FULL_CODES.contains(&code), "refused with {code}");
                return Ok(n - 1);
            }
        }
        ensure!(Instant::now() < deadline, "nothing is refused");
    }
    bail!("there is no end of numbers")
}

async fn publish_until_stored(api: &mut Api, n: u64) -> Result<()> {
    let deadline = Instant::now() + TIMEOUT;
    while let Err(code) = try_publish(api, n).await? {
        ensure!(Instant::now() < deadline, "still refused with {code}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    Ok(())
}

async fn check_core_messaging(server: &Server) -> Result<()> {
    let mut wire = Wire::login(server.nats_address()?, "").await?;
    wire.send("SUB live 1\r\n").await?;
    wire.publish("live", "news").await?;
    let received = wire.round_trip().await?;
    ensure!(
        received.iter().any(|message| message.payload == b"news"),
        "{received:?}"
    );
    Ok(())
}

/// Checks that the stream holds exactly the messages 1 to `last`.
async fn check_stored(api: &mut Api, last: u64) -> Result<()> {
    let state = api.state("full").await?;
    ensure!(
        state["messages"] == last && state["last_seq"] == last,
        "{last} were stored: {state}"
    );
    for n in [1, last / 2, last] {
        let response = api.call_ok("STREAM.MSG.GET.full", &json!({"seq": n})).await?;
        let data =
            data_encoding::BASE64.decode(response["message"]["data"].as_str().unwrap_or("").as_bytes())?;
        ensure!(
            data.starts_with(format!("{n} ").as_bytes()),
            "{n} is something else"
        );
    }
    Ok(())
}

/// Fills the disk until only `free_bytes` remain, and checks refusal and recovery.
async fn run_full_disk_test(free_bytes: u64, config: &str) -> Result<()> {
    let launch = Launch::jetstream(&binaries::broker()?, config)?;
    let mount = Mount::new(launch.dir(), 700)?;
    let mut server = launch.start()?;
    let result = fill_and_recover(&mut server, &mount, free_bytes).await;
    result.with_context(|| server.log())
}

async fn fill_and_recover(server: &mut Server, mount: &Mount, free_bytes: u64) -> Result<()> {
    let mut api = Api::open(server).await?;
    api.stream("full", json!({})).await?;
    let mut last = 0;
    for _ in 0..2 {
        for n in last + 1..last + 100 {
            publish_until_stored(&mut api, n).await?;
        }
        last += 99;
        mount.fill(free_bytes)?;
        last = publish_until_refused(&mut api, last + 1).await?;
        check_core_messaging(server).await?;
        check_stored(&mut api, last).await?;
        mount.remove_filler()?;
        last += 1;
        publish_until_stored(&mut api, last).await?;
    }
    mount.fill(free_bytes)?;
    last = publish_until_refused(&mut api, last + 1).await?;
    server.restart(Signal::KILL)?;
    let mut api = Api::open(server).await?;
    check_stored(&mut api, last).await?;
    mount.remove_filler()?;
    publish_until_stored(&mut api, last + 1).await?;
    check_stored(&mut api, last + 1).await
}

#[tokio::test]
#[cfg_attr(not(can_mount), ignore = "mounting a file system needs root")]
async fn a_disk_that_is_nearly_full_refuses_and_recovers() -> Result<()> {
    // Three times 100 MiB exceed the default limit.
    run_full_disk_test(100 << 20, "jetstream { max_file: 1GB }").await
}

#[tokio::test]
#[cfg_attr(not(can_mount), ignore = "mounting a file system needs root")]
async fn completely_full_disk_refuses_and_recovers() -> Result<()> {
    run_full_disk_test(0, "").await
}

/// Checks that a purge is accepted on a full disk and frees space without outside help.
async fn purge_and_recover(server: &mut Server) -> Result<()> {
    let mut api = Api::open(server).await?;
    api.stream("full", json!({})).await?;
    let last = publish_until_refused(&mut api, 1).await?;
    check_core_messaging(server).await?;
    api.call_ok("STREAM.PURGE.full", &json!({})).await?;
    publish_until_stored(&mut api, last + 1).await?;
    let state = api.state("full").await?;
    ensure!(state["messages"] == 1, "{state}");
    Ok(())
}

#[tokio::test]
#[cfg_attr(not(can_mount), ignore = "mounting a file system needs root")]
async fn purge_frees_space_on_a_full_disk() -> Result<()> {
    let launch = Launch::jetstream(&binaries::broker()?, "")?;
    let _mount = Mount::new(launch.dir(), 700)?;
    let mut server = launch.start()?;
    let result = purge_and_recover(&mut server).await;
    result.with_context(|| server.log())
}
