//! The `Idempotency-Key` header.
//!
//! The key becomes a message ID, which each destination uses to drop duplicates, no matter where the first attempt failed.
//! Completed publishes are also recorded in a table, so that a retry does not reach live subscribers either. The table is best
//! effort: a publish proceeds if it is unavailable.

use std::time::Duration;

use aws_lc_rs::digest::{Context, SHA256};
use axum::response::IntoResponse;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use mainstem_core::reserved;
use mainstem_record::Origin;
use mainstem_streams::config::StreamConfig;
use mainstem_streams::table::{Schema, WriteCondition};
use mainstem_streams::{Error as StreamError, LeaderLocation, Streams};
use serde_json::json;
use tokio::time::{sleep, timeout};

use super::Published;
use crate::call::Call;
use crate::error::{Error, Result};
use crate::session::remote::Operation;

const TABLE: Schema = Schema {
    stream: reserved::HTTP_KEYS,
    origin: Origin::NATS,
    remote: None,
};
const KEY_SUBJECT_PREFIX: &str = "$MAINSTEM.http.keys.";
const TABLE_TIMEOUT: Duration = Duration::from_secs(8);
const RETRY_DELAY: Duration = Duration::from_millis(100);
const MAX_AGE_NS: i64 = 3_600_000_000_000;
const MAX_ROWS: i64 = 250_000;
const MAX_KEY_BYTES: usize = 255;

/// Derives the message ID from the `Idempotency-Key` header. The hash also covers the user, URL and body, so that a reused or
/// guessed key suppresses no other message.
pub(crate) fn message_id(call: &Call) -> Result<Option<String>> {
    let Some(key) = call.header("idempotency-key")? else {
        return Ok(None);
    };
    if key.len() > MAX_KEY_BYTES {
        return Err(Error::invalid(format!(
            "Idempotency-Key is longer than {MAX_KEY_BYTES} bytes"
        )));
    }
    let uri = &call.head.uri;
    let mut digest = Context::new(&SHA256);
    digest.update(
        json!([call.principal().user(), key, uri.path(), uri.query()])
            .to_string()
            .as_bytes(),
    );
    digest.update(&call.body);
    Ok(Some(format!(
        "http-{}",
        URL_SAFE_NO_PAD.encode(&digest.finish().as_ref()[..18])
    )))
}

/// Calls `publish` with the message ID, which is empty without a key, unless the request has succeeded before.
pub(crate) async fn publish_once<F: Future<Output = Result<Published>>>(
    call: &Call,
    publish: impl FnOnce(String) -> F,
) -> Result {
    call.caller.admit_messages(1, call.body.len()).await?;
    let (id, streams) = match (message_id(call)?, call.clients().streams.load_full()) {
        (Some(id), Some(streams)) => (id, streams),
        (id, _) => return Ok(publish(id.unwrap_or_default()).await?.into_response()),
    };
    let account = call.principal().account().name.clone();
    let key = format!("{KEY_SUBJECT_PREFIX}{id}");
    if let Ok(Some(earlier)) = timeout(TABLE_TIMEOUT, look_up(call, &streams, &id)).await {
        return Ok(earlier.into_response());
    }
    let published = publish(id).await?;
    let row = json!([published, published.is_unconfirmed]).to_string();
    // Spawned, so that the key is recorded even if the client disconnects now and retries.
    let recording = tokio::spawn(timeout(TABLE_TIMEOUT, async move {
        loop {
            match record_key(&streams, &account, &key, &row).await {
                Err(StreamError::NotAvailable | StreamError::OutcomeUnknown | StreamError::Moving) => {
                    sleep(RETRY_DELAY).await
                }
                Err(error) => return tracing::debug!(account, "idempotency key was not recorded: {error}"),
                Ok(()) => return,
            }
        }
    }));
    let _ = recording.await;
    Ok(published.into_response())
}

/// Returns the recorded result of an earlier publish with this message ID. Retries while the table is moving or has no leader.
async fn look_up(call: &Call, streams: &Streams, id: &str) -> Option<Published> {
    let cluster = streams.cluster();
    let account = &call.principal().account().name;
    let row = loop {
        let node = match cluster.leader_location_by_name(account, TABLE.stream) {
            Some(LeaderLocation::Remote(leader)) if !cluster.has_replica(account, TABLE.stream) => {
                (!call.caller.is_forwarded()).then_some(leader)?
            }
            _ => cluster.node_id(),
        };
        match Operation::Completed(id.to_owned())
            .run::<Option<String>>(call, node)
            .await
        {
            Ok(row) => break row?,
            Err(_) => sleep(RETRY_DELAY).await,
        }
    };
    let (published, is_unconfirmed) = serde_json::from_str(&row).ok()?;
    Some(Published {
        duplicate: true,
        is_unconfirmed,
        ..published
    })
}

pub(crate) async fn read_row(call: &Call, id: &str) -> Result<Option<String>> {
    let (Some(streams), account) = (
        call.clients().streams.load_full(),
        &call.principal().account().name,
    ) else {
        return Ok(None);
    };
    if let Err(StreamError::StreamNotFound) = streams.look_up(account, TABLE.stream).await {
        return Ok(None);
    }
    let row = TABLE
        .table(&streams, account)
        .get(&format!("{KEY_SUBJECT_PREFIX}{id}"))
        .await
        .map_err(Error::unavailable)?;
    Ok(row.map(|row| String::from_utf8_lossy(&row.payload).into_owned()))
}

async fn record_key(streams: &Streams, account: &str, key: &str, row: &str) -> Result<(), StreamError> {
    if streams.find(account, TABLE.stream).is_err() {
        let config = StreamConfig {
            name: TABLE.stream.into(),
            description: "Idempotency keys of the HTTP gateway".into(),
            subjects: vec![format!("{KEY_SUBJECT_PREFIX}*").into()],
            max_age_ns: MAX_AGE_NS,
            max_msgs: MAX_ROWS,
            max_msgs_per_subject: 1,
            ..StreamConfig::default()
        };
        streams.get_or_create(account, &config).await?;
    }
    TABLE
        .table(streams, account)
        .compare_and_set(key, b"", row.as_bytes(), WriteCondition::Row(0))
        .await
        .map(drop)
}
