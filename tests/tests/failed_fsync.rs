//! Failed fsyncs: their data stays readable in the page cache, but nothing may rely on it until it is written again.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use mainstem_tests::binaries;
use mainstem_tests::bulk::{self, StoredMessage};
use mainstem_tests::faultfs::{Loss, PowerFailureSimulator};
use mainstem_tests::jetstream::Api;
use mainstem_tests::operator::until;
use mainstem_tests::random::Random;
use mainstem_tests::server::{Launch, Server, Signal};
use rustix::io::Errno;

const STREAM: &str = "s";
const BLOB_BYTES: usize = 900_000;
/// A message size that spans several pages, but is small enough to go to the WAL instead of a blob file.
const WAL_BYTES: usize = 20_000;
/// Time after which a publish without a response is sent again.
const RETRY_AFTER: Duration = Duration::from_secs(1);

struct Broker {
    server: Server,
    disk: PowerFailureSimulator,
    message_bytes: usize,
    acknowledged: Vec<StoredMessage>,
}

impl Broker {
    async fn start(message_bytes: usize) -> Result<Broker> {
        let mut launch = Launch::serve(&binaries::broker()?, "streams: {blob_threshold: 64KiB}")?;
        let store = launch.dir().join("store");
        let disk = PowerFailureSimulator::new(&store, launch.dir())?;
        for (name, value) in disk.environment()? {
            launch = launch.env(name, value);
        }
        let server = launch.arg("--data-dir").arg(store).start()?;
        Api::open(&server)
            .await?
            .stream(STREAM, bulk::config(1, -1))
            .await?;
        let mut broker = Broker {
            server,
            disk,
            message_bytes,
            acknowledged: Vec::new(),
        };
        broker.publish().await?;
        Ok(broker)
    }

    /// Publishes the first unacknowledged message with its deduplication ID. Returns whether the broker reports a duplicate.
    async fn try_publish(&mut self) -> Result<bool> {
        let number = self.acknowledged.len() as u64;
        let payload = vec![number as u8 | 0x80; self.message_bytes];
        let mut api = Api::open(&self.server).await?;
        let id = number.to_string();
        let ack =
            tokio::time::timeout(RETRY_AFTER, api.put("s.a", &[("Nats-Msg-Id", &id)], &payload)).await??;
        ensure!(ack["error"].is_null(), "{ack}");
        let sequence = ack["seq"].as_u64().context("a sequence")?;
        self.acknowledged.push(StoredMessage {
            stream: STREAM,
            sequence,
            payload,
        });
        Ok(ack["duplicate"] == true)
    }

    async fn publish(&mut self) -> Result<bool> {
        let published = until("a publish is acknowledged", async || {
            self.try_publish().await.map(Some)
        })
        .await;
        published.with_context(|| self.server.log())
    }

    /// Publishes until an fsync of a file whose path contains `part` has failed.
    async fn fail_sync(&mut self, error: Errno, part: &str) -> Result<()> {
        self.disk.fail_syncs(error, part)?;
        until("an fsync fails", async || {
            let _ = self.try_publish().await;
            Ok(self.disk.has_failed_sync().then_some(()))
        })
        .await
    }

    fn kill(&mut self) -> Result<()> {
        self.server.signal(Signal::KILL)?;
        self.server.await_exit()?;
        self.disk.keep_journal()
    }

    fn restart(&mut self) -> Result<()> {
        self.kill()?;
        self.server.start_again()?;
        self.server.await_ready()
    }

    async fn check_after_power_failure(mut self) -> Result<()> {
        self.kill()?;
        self.check_without_page_cache().await
    }

    /// Checks that the stopped broker's store is complete and writable.
    async fn check_without_page_cache(mut self) -> Result<()> {
        self.disk
            .simulate_failure(Loss::Everything, &mut Random::new(1))?;
        self.server.start_again()?;
        self.server.await_ready()?;
        self.publish().await?;
        for message in &self.acknowledged {
            message.await_at(self.server.nats_address()?).await?;
        }
        Ok(())
    }
}

#[tokio::test]
async fn blob_record_that_recovery_adopts_is_durable() -> Result<()> {
    let mut broker = Broker::start(BLOB_BYTES).await?;
    broker.fail_sync(Errno::IO, ".blob").await?;
    broker.disk.heal_syncs()?;
    broker.restart()?;
    ensure!(broker.publish().await?, "the record was discarded");
    broker.check_after_power_failure().await
}

#[tokio::test]
async fn blob_record_is_not_acknowledged_while_there_is_no_space_to_rewrite_it() -> Result<()> {
    let mut broker = Broker::start(BLOB_BYTES).await?;
    broker.fail_sync(Errno::IO, ".blob").await?;
    broker.disk.fail_syncs(Errno::NOSPC, ".blob")?;
    broker.restart()?;
    broker.acknowledged[0]
        .await_at(broker.server.nats_address()?)
        .await?;
    ensure!(broker.try_publish().await.is_err());
    broker.disk.heal_syncs()?;
    broker.restart()?;
    broker.publish().await?;
    broker.check_after_power_failure().await
}

#[tokio::test]
async fn restart_after_a_failed_fsync_of_the_wal_or_watermark_loses_nothing() -> Result<()> {
    let mut broker = Broker::start(WAL_BYTES).await?;
    for part in ["watermark", ".log"] {
        broker.fail_sync(Errno::IO, part).await?;
        broker.disk.heal_syncs()?;
        broker.restart()?;
        broker.publish().await?;
    }
    broker.check_after_power_failure().await
}

#[tokio::test]
async fn watermark_does_not_cover_a_manifest_record_whose_fsync_failed() -> Result<()> {
    let mut broker = Broker::start(BLOB_BYTES).await?;
    broker.fail_sync(Errno::DQUOT, "log/MANIFEST").await?;
    // Stop the broker cleanly, so that the store records the lengths of its RocksDB manifests.
    broker.server.signal(Signal::TERM)?;
    broker.server.await_exit()?;
    broker.disk.heal_syncs()?;
    broker.check_without_page_cache().await
}

async fn check_retry(message_bytes: usize, part: &str) -> Result<()> {
    let mut broker = Broker::start(message_bytes).await?;
    broker.fail_sync(Errno::NOSPC, part).await?;
    broker.disk.heal_syncs()?;
    broker.publish().await?;
    broker.publish().await?;
    broker.check_after_power_failure().await
}

#[tokio::test]
async fn commit_is_retried_after_an_fsync_of_the_wal_found_no_space() -> Result<()> {
    check_retry(WAL_BYTES, ".log").await
}

#[tokio::test]
async fn closing_a_segment_is_retried_after_an_fsync_of_the_wal_found_no_space() -> Result<()> {
    check_retry(BLOB_BYTES, ".log").await
}

#[tokio::test]
async fn commit_is_retried_after_an_fsync_of_its_blob_found_no_space() -> Result<()> {
    check_retry(BLOB_BYTES, ".blob").await
}

#[tokio::test]
async fn flush_is_retried_after_an_fsync_of_the_manifest_found_no_space() -> Result<()> {
    check_retry(BLOB_BYTES, "log/MANIFEST").await
}
