//! Backups and restores: nats-server's snapshot and restore API for one stream, and the same transfers for a whole cluster.
//!
//! A transfer runs on the node of its client, wherever the streams are. An archive with the directory's rows is *private*, because
//! they include password hashes: its chunks are delivered to the requesting connection alone, and are received on a subject that
//! nobody can subscribe to.

mod access;
mod receive;
mod send;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mainstem_core::account::{Account, AccountId};
use mainstem_core::{ImportContext, Injection, Run, Source, Tap, TapId};
use mainstem_streams::backup::BackupError;
use mainstem_streams::{Error, Streams};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use self::access::TransferRequester;
use super::api::Request;
use super::error::ApiError;
use super::json::time::Time;
use super::{JetStream, advisory, json as api_json};

/// The subjects of restore chunks and flow control.
pub(super) const FILTER: &str = "$JS.SNAPSHOT.>";
/// The subjects of a private restore's chunks.
pub(super) const PRIVATE_FILTER: &str = "$MAINSTEM.RESTORE.*";
/// Maximum number of concurrent transfers per account on a node.
const MAX_TRANSFERS: usize = 8;
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// The direction and scope of a backup or restore. Without a stream, it covers the whole cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Transfer<'a> {
    pub(super) is_restore: bool,
    pub(super) stream: Option<&'a str>,
}

#[derive(Default)]
pub(super) struct TransferSlots(Mutex<HashMap<AccountId, Arc<Semaphore>>>);

impl TransferSlots {
    fn try_acquire(&self, account: AccountId) -> Result<OwnedSemaphorePermit, Error> {
        let mut slots = self.0.lock();
        let slots = slots
            .entry(account)
            .or_insert_with(|| Arc::new(Semaphore::new(MAX_TRANSFERS)));
        Arc::clone(slots)
            .try_acquire_owned()
            .map_err(|_| Error::TooManyRequests)
    }
}

/// Answers the request and starts its transfer. Returns whether it failed.
pub(super) async fn handle(jetstream: &Arc<JetStream>, request: &Request, transfer: Transfer<'_>) -> bool {
    let started = match TransferSession::open(jetstream, request, transfer) {
        Ok(session) if transfer.is_restore => Box::pin(receive::start(session, request)).await,
        Ok(session) => Box::pin(send::start(session, request)).await,
        Err(error) => Err(error),
    };
    let Err(error) = started else { return false };
    if !request.reply.is_empty() && error.should_respond() {
        let json = if transfer.is_restore {
            api_json::encode_response::<receive::Accepted>("stream_restore", &Err(error))
        } else {
            api_json::encode_response::<()>("stream_snapshot", &Err(error))
        };
        jetstream.send(&request.account, &request.reply, b"", &json);
    }
    true
}

/// The configuration in a restore request, as the body of a request to create the stream.
pub(super) fn restored_config(stream: &str, body: &[u8]) -> Option<String> {
    let request: Value = api_json::parse_body(body, false).ok()?;
    let mut config = request["config"].as_object().cloned().unwrap_or_default();
    config.insert("name".to_owned(), stream.into());
    Some(Value::Object(config).to_string())
}

struct TransferSession {
    jetstream: Arc<JetStream>,
    streams: Arc<Streams>,
    account: Arc<Account>,
    stream: Option<String>,
    requester: TransferRequester,
    start_ns: u64,
    tap: Option<TapId>,
    _slot: OwnedSemaphorePermit,
}

impl TransferSession {
    fn open(jetstream: &Arc<JetStream>, request: &Request, transfer: Transfer<'_>) -> Result<Self, ApiError> {
        if request.requires_newer_api {
            return Err(ApiError::required_api_level());
        }
        if !request.enabled {
            return Err(ApiError::not_enabled_for_account());
        }
        if transfer.stream.is_some() && api_json::is_empty(&request.body) {
            return Err(ApiError::bad_request());
        }
        Ok(Self {
            jetstream: Arc::clone(jetstream),
            streams: jetstream.streams().ok_or(Error::NotAvailable)?,
            account: Arc::clone(&request.account),
            stream: transfer.stream.map(str::to_owned),
            requester: TransferRequester::authorize(&jetstream.front, request, transfer)?,
            start_ns: jetstream.front.clock.wall_ns(),
            tap: None,
            _slot: jetstream.transfers.try_acquire(request.account.id)?,
        })
    }

    /// Generates an unguessable subject.
    fn new_subject(&self, verb: &str) -> String {
        format!(
            "$JS.SNAPSHOT.{verb}.{}.{}",
            self.stream.as_deref().unwrap_or("_"),
            advisory::random_id()
        )
    }

    fn listen(&mut self, filter: &str, tap: TransferTap) {
        self.tap = self.account.add_tap(filter.as_bytes(), Arc::new(tap));
    }

    fn reply(&self, to: &[u8], payload: &[u8]) {
        if !to.is_empty() {
            self.jetstream.send(&self.account, to, b"", payload);
        }
    }

    /// Publishes the advisory of a single stream's transfer.
    fn publish_advisory(&self, event: &str, mut fields: Value) {
        let Some(stream) = &self.stream else { return };
        fields["stream"] = json!(stream);
        fields["client"] = json!({"acc": self.account.name});
        if let Some(user) = self.requester.user() {
            fields["client"]["user"] = json!(user);
        }
        if event.ends_with("complete") {
            fields["start"] = json!(Time(self.start_ns));
            fields["end"] = json!(Time(self.streams.wall_ns()));
        }
        let subject = format!("{}.STREAM.{}.{stream}", advisory::PREFIX, event.to_uppercase());
        let body = advisory::encode_body(event, fields, self.jetstream.advisory_origin());
        let mut injection = Injection::new(&self.account).deliver_to_taps();
        injection.push(subject.as_bytes(), subject.as_bytes(), b"", b"", &body);
        self.jetstream.front.node.inject(injection);
    }

    fn log(&self, operation: &str, bytes: u64, error: Option<&ApiError>) {
        let account = &*self.account.name;
        let stream = self.stream.as_deref();
        let user = self.requester.user();
        match error {
            None => tracing::info!(account, stream, user, bytes, "{operation} completed"),
            Some(error) => {
                tracing::warn!(account, stream, user, bytes, error = ?error.description, "{operation} failed")
            }
        }
    }
}

impl Drop for TransferSession {
    fn drop(&mut self) {
        if let Some(tap) = &self.tap {
            self.account.remove_tap(tap);
        }
    }
}

/// Converts a backup error. Errors without a nats-server code get the operation's `err_code`.
fn api_error(error: BackupError, err_code: u16, operation: &str) -> ApiError {
    match error {
        BackupError::Streams(Error::StreamNameInUse) => {
            ApiError::new(400, 10130, "stream name already in use, cannot restore")
        }
        BackupError::Denied => ApiError::denied(),
        BackupError::Streams(error) if error != Error::OutcomeUnknown => error.into(),
        error => ApiError::new(500, err_code, format!("{operation} failed: {error}")),
    }
}

/// Passes a client's messages to its transfer.
enum TransferTap {
    Acks(mpsc::Sender<()>),
    /// Passes on the reply subject and payload of each restore chunk from the given connection. Other connections are ignored:
    /// they would act with the requester's permissions.
    Chunks(Source, mpsc::Sender<(Bytes, Bytes)>),
}

impl Tap for TransferTap {
    fn take(&self, source: Source, _: Option<&ImportContext<'_>>, run: &Run<'_>) {
        for entry in run.entries {
            // Only a client that ignores flow control fills a channel. A dropped chunk fails the checksum.
            match self {
                Self::Acks(acks) => _ = acks.try_send(()),
                Self::Chunks(client, chunks) if (client.node, client.conn) == (source.node, source.conn) => {
                    let payload = &run.body(entry)[entry.header_len as usize..];
                    _ = chunks.try_send((
                        Bytes::copy_from_slice(run.reply(entry)),
                        Bytes::copy_from_slice(payload),
                    ));
                }
                Self::Chunks(..) => {}
            }
        }
    }
}
