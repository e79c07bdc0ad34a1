//! Large replies between nodes, which the caller fetches in chunks.
//!
//! Replies share a bounded queue with the responses to forwarded publishes. Sending a large reply at once would delay those, or
//! overflow the queue and fail them.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mainstem_rpc::management::Request;
use mainstem_streams::{Error, Streams};
use parking_lot::Mutex;

/// The name of the call for one chunk. Its request is `[ID, offset]`.
pub(crate) const CHUNK_CALL: &str = "reply.chunk";
const CHUNK_BYTES: usize = 256 << 10;
/// How long an unfetched reply is kept, in case the caller has gone away.
const UNFETCHED_REPLY_TTL: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct LargeReplies(Arc<Mutex<HashMap<u64, Bytes>>>);

impl LargeReplies {
    /// Returns the bytes to send: a small reply itself, which is a JSON object, or `[ID, length]` for a large one, which is
    /// stored for fetching.
    pub(crate) fn inline_or_store(&self, reply: Bytes) -> Bytes {
        if reply.len() <= CHUNK_BYTES {
            return reply;
        }
        let id = rand::random::<u64>();
        let length = reply.len();
        let stored = Arc::clone(&self.0);
        stored.lock().insert(id, reply);
        tokio::spawn(async move {
            tokio::time::sleep(UNFETCHED_REPLY_TTL).await;
            stored.lock().remove(&id);
        });
        format!("[{id},{length}]").into()
    }

    /// Returns one chunk of a stored reply. The reply is released with its last chunk.
    pub(crate) fn chunk(&self, request: &[u8]) -> Option<Bytes> {
        let (id, offset): (u64, usize) = serde_json::from_slice(request).ok()?;
        let mut stored = self.0.lock();
        let mut rest = stored
            .get(&id)
            .filter(|reply| offset < reply.len())?
            .slice(offset..);
        if rest.len() <= CHUNK_BYTES {
            stored.remove(&id);
        }
        rest.truncate(CHUNK_BYTES);
        Some(rest)
    }
}

/// Calls another node, and reassembles its reply if it is chunked.
pub(crate) async fn fetch(streams: &Streams, node: u64, request: &Request) -> Result<Bytes, Error> {
    let first = streams.cluster().call(node, request).await?.json;
    let Ok((id, length)) = serde_json::from_slice::<(u64, usize)>(&first) else {
        return Ok(first);
    };
    let mut reply = Vec::new();
    while reply.len() < length {
        let request = Request {
            name: CHUNK_CALL.to_owned(),
            json: format!("[{id},{}]", reply.len()).into(),
        };
        reply.extend_from_slice(&streams.cluster().call(node, &request).await?.json);
    }
    Ok(reply.into())
}
