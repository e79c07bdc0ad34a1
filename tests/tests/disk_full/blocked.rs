//! Tests that AMQP publishers receive `connection.blocked` on a full disk, and resume once space is free.

use anyhow::{Result, bail, ensure};
use mainstem_tests::amqp::{Client, Event, address};
use mainstem_tests::binaries;
use mainstem_tests::deadline::Deadline;
use mainstem_tests::mount::Mount;
use mainstem_tests::server::Launch;

#[tokio::test]
#[cfg_attr(not(can_mount), ignore = "mounting a file system needs root")]
async fn publisher_is_blocked_until_space_is_free() -> Result<()> {
    let launch = Launch::serve(&binaries::broker()?, "")?;
    let mount = Mount::new(launch.dir(), 700)?;
    let data_dir = launch.dir().join("store");
    let server = launch
        .args(["--amqp-port", "0", "--data-dir"])
        .arg(data_dir)
        .start()?;
    let mut publisher = Client::connect(address(&server)?).await?;
    publisher.declare("q").await?;
    publisher.enable_confirms().await?;
    let mut stored = Vec::new();
    let mut refused = 0;
    let body = |number: u64| format!("{number} {}", "f".repeat(50_000));
    ensure!(
        publisher.publish_confirmed("q", &body(0)).await?,
        "{}",
        server.log()
    );
    stored.push(0);
    mount.fill(0)?;
    // Publishes in flight when the disk fills may be nacked.
    let mut number = 0;
    let deadline = Deadline::start();
    loop {
        deadline.check()?;
        number += 1;
        publisher.publish("q", &body(number)).await?;
        match publisher.next().await? {
            Event::Confirm { is_stored: true, .. } => stored.push(number),
            Event::Confirm { .. } => refused += 1,
            Event::Blocked(reason) => {
                ensure!(reason == "low on disk", "{reason}");
                break;
            }
            other => bail!("{other:?}"),
        }
    }
    // Consumers are still served while publishers are blocked.
    let mut reader = Client::connect(address(&server)?).await?;
    reader.consume("q", 1).await?;
    ensure!(reader.next_delivery().await?.body == body(0));
    drop(reader);
    mount.remove_filler()?;
    ensure!(publisher.next().await? == Event::Unblocked);
    match publisher.next().await? {
        Event::Confirm { is_stored: true, .. } => stored.push(number),
        Event::Confirm { .. } => refused += 1,
        other => bail!("{other:?}"),
    }
    let deadline = Deadline::start();
    while !publisher.publish_confirmed("q", "end").await? {
        deadline.check()?;
    }
    let mut reader = Client::connect(address(&server)?).await?;
    reader.consume("q", 0).await?;
    for number in &stored {
        ensure!(
            reader.next_delivery().await?.body == body(*number),
            "{number} is not there, {refused} were refused"
        );
    }
    ensure!(
        reader.next_delivery().await?.body == "end",
        "one that was refused is there"
    );
    Ok(())
}
