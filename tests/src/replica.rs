//! Reads one node's local replica of a stream with direct gets. The stream needs `allow_direct`.

use std::future::Future;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use serde_json::json;
use tokio::time::{sleep, timeout};

use crate::jetstream::Api;
use crate::wire::Message;

const BATCH: u64 = 2000;
/// Maximum time for the replica to catch up, and for each request.
const PATIENCE: Duration = Duration::from_secs(40);
const PAUSE: Duration = Duration::from_millis(100);

/// Calls `visit` for each message up to at least sequence `last`, as stored on the node at `address`.
///
/// # Errors
/// The node does not catch up to `last`, returns messages out of order, or `visit` fails.
pub async fn read(
    address: SocketAddr,
    stream: &str,
    last: u64,
    mut take: impl FnMut(u64, &Message) -> Result<()>,
) -> Result<()> {
    let mut api = in_time(Api::login_at(address, "")).await?;
    let (mut next, deadline) = (1, Instant::now() + PATIENCE);
    while next <= last {
        let reached = in_time(batch(&mut api, stream, next, &mut take)).await?;
        match reached {
            Some(sequence) => next = sequence + 1,
            None if Instant::now() < deadline => sleep(PAUSE).await,
            None => bail!("{stream} ends at {} instead of {last}", next - 1),
        }
    }
    Ok(())
}

async fn in_time<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    timeout(PATIENCE, work).await.context("too late")?
}

/// Reads one batch starting at `from`. Returns its last sequence, or `None` if no messages are available.
async fn batch(
    api: &mut Api,
    stream: &str,
    from: u64,
    take: &mut impl FnMut(u64, &Message) -> Result<()>,
) -> Result<Option<u64>> {
    let request = json!({"seq": from, "batch": BATCH}).to_string();
    let subject = format!("$JS.API.DIRECT.GET.{stream}");
    let reply = api.ask(&subject, &[], request.as_bytes()).await?;
    let mut last = None;
    loop {
        let message = api.answer(&reply).await?;
        match message.status() {
            None => {
                let sequence = message.header("Nats-Sequence").context("a sequence")?.parse()?;
                ensure!(last < Some(sequence), "{sequence} is read after {last:?}");
                take(sequence, &message)?;
                last = Some(sequence);
            }
            Some(204 | 404) => return Ok(last),
            Some(500 | 503) if last.is_none() => return Ok(None),
            Some(_) => bail!("{}", String::from_utf8_lossy(&message.headers)),
        }
    }
}
