//! Reads one node's local replica of a stream with direct gets. The stream needs `allow_direct`.

use std::future::Future;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use serde_json::json;
use tokio::time::{sleep, timeout};

use crate::jetstream::Api;
use crate::wire::Message;

const BATCH_SIZE: u64 = 2000;
/// Maximum time for the replica to catch up, and for each request.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(40);
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Calls `visit` for each message up to at least sequence `last`, as stored on the node at `address`.
///
/// # Errors
/// The node does not catch up to `last`, returns messages out of order, or `visit` fails.
pub async fn read(
    address: SocketAddr,
    stream: &str,
    last: u64,
    mut visit: impl FnMut(u64, &Message) -> Result<()>,
) -> Result<()> {
    let mut api = with_timeout(Api::login_at(address, "")).await?;
    let mut next = 1;
    let deadline = Instant::now() + CATCH_UP_TIMEOUT;
    while next <= last {
        let reached = with_timeout(read_batch(&mut api, stream, next, &mut visit)).await?;
        match reached {
            Some(sequence) => next = sequence + 1,
            None if Instant::now() < deadline => sleep(RETRY_DELAY).await,
            None => bail!("{stream} ends at {} instead of {last}", next - 1),
        }
    }
    Ok(())
}

async fn with_timeout<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    timeout(CATCH_UP_TIMEOUT, work).await.context("too late")?
}

/// Reads one batch starting at `from`. Returns its last sequence, or `None` if no messages are available.
async fn read_batch(
    api: &mut Api,
    stream: &str,
    from: u64,
    visit: &mut impl FnMut(u64, &Message) -> Result<()>,
) -> Result<Option<u64>> {
    let request = json!({"seq": from, "batch": BATCH_SIZE}).to_string();
    let subject = format!("$JS.API.DIRECT.GET.{stream}");
    let reply = api.send_request(&subject, &[], request.as_bytes()).await?;
    let mut last = None;
    loop {
        let message = api.await_response(&reply).await?;
        match message.status() {
            None => {
                let sequence = message.header("Nats-Sequence").context("a sequence")?.parse()?;
                ensure!(last < Some(sequence), "{sequence} is read after {last:?}");
                visit(sequence, &message)?;
                last = Some(sequence);
            }
            Some(204 | 404) => return Ok(last),
            Some(500 | 503) if last.is_none() => return Ok(None),
            Some(_) => bail!("{}", String::from_utf8_lossy(&message.headers)),
        }
    }
}
