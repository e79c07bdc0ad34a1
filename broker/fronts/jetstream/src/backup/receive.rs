//! Receives an archive as one request per chunk. An empty chunk ends the archive, and its response carries the result.

use bytes::Bytes;
use mainstem_core::subject::PRIVATE_UPLOAD_PREFIX;
use mainstem_streams::backup::{BackupError, Restore};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::access::ADMINISTRATOR;
use super::{IDLE_TIMEOUT, TransferSession, TransferTap, api_error};
use crate::api::Request;
use crate::error::ApiError;
use crate::json::info::{InfoDetail, StreamInfo};
use crate::json::stream::StreamConfig;
use crate::ops::stream_create;
use crate::{advisory, json as api_json};

const QUEUED_CHUNKS: usize = 4;
/// Maximum number of warnings in the final response, to keep it within a client's payload limit.
const MAX_WARNINGS: usize = 100;

#[derive(Default, Deserialize)]
#[serde(default)]
struct RestoreRequest {
    /// The stream's configuration. Parsed as a map, because a struct would also accept a JSON array, which the permission guard
    /// does not inspect.
    config: serde_json::Map<String, Value>,
    /// Ignored, because the archive also contains the state.
    #[serde(rename = "state")]
    _state: Value,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ClusterRestoreRequest {
    /// The archive has the directory's rows.
    users: bool,
}

#[derive(Default, Serialize)]
pub(super) struct Accepted {
    deliver_subject: String,
}

#[derive(Default, Serialize)]
struct Completed {
    #[serde(flatten)]
    stream: Option<StreamInfo>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

fn restore_error(error: BackupError) -> ApiError {
    api_error(error, 10062, "restore")
}

pub(super) async fn start(mut session: TransferSession, request: &Request) -> Result<(), ApiError> {
    let restore = match session.stream.as_deref() {
        Some(stream) => {
            let strict = session.jetstream.config.strict;
            let RestoreRequest { config, .. } = api_json::parse_body(&request.body, strict)?;
            let mut config: StreamConfig =
                api_json::parse_body(Value::Object(config).to_string().as_bytes(), strict)?;
            if config.name.is_empty() {
                config.name = stream.into();
            }
            stream_create::check_name(stream, &config)?;
            if stream.contains(['/', '\\']) {
                return Err(ApiError::stream_name_with_separator());
            }
            let config = stream_create::validate_config(config)?
                .with_owner(session.requester.route_grant().as_deref());
            session
                .streams
                .backups()
                .restore_stream(&session.account.name, config)
                .await
        }
        None => {
            let options: ClusterRestoreRequest =
                api_json::parse_body(&request.body, false).unwrap_or_default();
            if options.users && !session.requester.include_directory() {
                let reason = format!(
                    "the archive has managed users, and restoring them requires {ADMINISTRATOR}; --skip-users restores only \
                     the streams"
                );
                return Err(ApiError::new(403, 10003, reason));
            }
            session.streams.backups().restore_cluster()
        }
    };
    let restore = restore.map_err(restore_error)?;
    let (chunk, chunks) = mpsc::channel(QUEUED_CHUNKS);
    let deliver_subject = if session.requester.is_private() {
        format!("{PRIVATE_UPLOAD_PREFIX}{}", advisory::random_id())
    } else {
        session.new_subject("RESTORE")
    };
    session.listen(&deliver_subject, TransferTap::Chunks(request.source, chunk));
    session.publish_advisory("restore_create", json!({}));
    session.reply(
        &request.reply,
        &api_json::encode_response("stream_restore", &Ok(Accepted { deliver_subject })),
    );
    tokio::spawn(
        RestoreReceiver {
            session,
            chunks,
            reply: Bytes::new(),
            bytes: 0,
        }
        .run(restore),
    );
    Ok(())
}

struct RestoreReceiver {
    session: TransferSession,
    chunks: mpsc::Receiver<(Bytes, Bytes)>,
    /// Reply subject of the chunk that awaits a response.
    reply: Bytes,
    bytes: u64,
}

impl RestoreReceiver {
    async fn run(mut self, restore: Restore) {
        let result = self.receive_all(restore).await;
        self.session
            .publish_advisory("restore_complete", json!({"bytes": self.bytes}));
        self.session.log("restore", self.bytes, result.as_ref().err());
        self.session
            .reply(&self.reply, &api_json::encode_response("stream_create", &result));
    }

    async fn receive_all(&mut self, mut restore: Restore) -> Result<Completed, ApiError> {
        loop {
            let Ok(Some((reply, chunk))) = timeout(IDLE_TIMEOUT, self.chunks.recv()).await else {
                return Err(restore_error(BackupError::failed("the client stopped sending")));
            };
            if reply.is_empty() {
                return Err(restore_error(BackupError::failed(
                    "each chunk needs a reply subject",
                )));
            }
            (self.reply, self.bytes) = (reply, self.bytes + chunk.len() as u64);
            self.session.requester.check()?;
            if chunk.is_empty() {
                break;
            }
            restore
                .write(&chunk, &self.session.requester)
                .await
                .map_err(restore_error)?;
            self.session.reply(&std::mem::take(&mut self.reply), b"");
        }
        let restored = restore.finish().await.map_err(restore_error)?;
        let mut warnings = restored.warnings;
        if self.session.requester.is_private() && !self.session.jetstream.front.access.users().has_users() {
            let warning = "the managed users cannot log in until auth.users or auth.issuers is configured";
            warnings.insert(0, warning.to_owned());
        }
        if warnings.len() > MAX_WARNINGS {
            let more = warnings.split_off(MAX_WARNINGS).len();
            warnings.push(format!("{more} more warnings"));
        }
        Ok(Completed {
            stream: restored
                .stream
                .map(|info| StreamInfo::new(info, InfoDetail::WithVersions, self.session.streams.wall_ns())),
            warnings,
        })
    }
}
