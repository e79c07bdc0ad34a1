//! Sends an archive in chunks, each of which the client acknowledges. An empty message with a status ends it.

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use mainstem_core::subject::is_valid_literal;
use mainstem_core::{Injection, Source};
use mainstem_streams::backup::{Backup, BackupError};
use serde::Deserialize;
use serde_json::json;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use super::access::ADMINISTRATOR;
use super::{IDLE_TIMEOUT, TransferSession, TransferTap, api_error};
use crate::api::Request;
use crate::error::ApiError;
use crate::headers::Builder;
use crate::json as api_json;
use crate::json::info::StreamState;
use crate::json::stream::StreamConfig;

/// How long to wait for a subscription to the exact deliver subject. The `nats` CLI subscribes only after the response, and
/// until then its wildcard inbox subscription would swallow the chunks.
const SUBSCRIBE_TIMEOUT: Duration = Duration::from_secs(5);
const SUBSCRIBE_POLL_INTERVAL: Duration = Duration::from_millis(5);
const INTEREST_POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default, Deserialize)]
#[serde(default)]
struct SnapshotRequest {
    deliver_subject: String,
    no_consumers: bool,
    chunk_size: i64,
    window_size: i64,
    /// Ignored, because checksums are always verified.
    #[serde(rename = "jsck")]
    _check_messages: bool,
    /// Skips unavailable streams instead of failing. Applies only to cluster backups.
    skip_unavailable: bool,
    /// Whether a cluster backup includes the directory's rows. Absent if the client cannot read them.
    users: Option<bool>,
}

/// Includes the directory in a cluster backup if the client asks for it and may have it. Otherwise returns why it is omitted,
/// unless the client has chosen that.
fn include_directory(session: &mut TransferSession, client: Source, users: Option<bool>) -> Option<String> {
    match users {
        Some(false) => None,
        None => Some("this client is too old: use the `mainstem` program of the broker's release".to_owned()),
        Some(true) if client.node != 0 => Some("connect to a node that stores streams".to_owned()),
        Some(true) if session.requester.include_directory() => None,
        Some(true) => Some(format!("backing them up requires {ADMINISTRATOR}")),
    }
}

fn snapshot_error(error: BackupError) -> ApiError {
    api_error(error, 10064, "snapshot")
}

pub(super) async fn start(mut session: TransferSession, request: &Request) -> Result<(), ApiError> {
    let streams = Arc::clone(&session.streams);
    let account = &request.account.name;
    if let Some(stream) = &session.stream {
        streams.look_up(account, stream).await?;
        streams.publishing().await_prior_publishes(account, stream).await;
    }
    let options: SnapshotRequest = api_json::parse_body(&request.body, session.jetstream.config.strict)?;
    if !is_valid_literal(options.deliver_subject.as_bytes())
        || !session.requester.may_deliver_to(&options.deliver_subject)
    {
        return Err(ApiError::new(400, 10015, "deliver subject not valid"));
    }
    let (backup, response) = match &session.stream {
        Some(stream) => {
            let (backup, config, state) = streams
                .backups()
                .backup_stream(account, stream, !options.no_consumers)
                .await
                .map_err(snapshot_error)?;
            (
                backup,
                json!({"config": StreamConfig::from((*config).clone()), "state": StreamState::from(state)}),
            )
        }
        None => {
            let omission = include_directory(&mut session, request.source, options.users);
            let (backup, mut warnings) = streams
                .backups()
                .backup_cluster(options.skip_unavailable, session.requester.is_private())
                .await
                .map_err(snapshot_error)?;
            if streams.cluster().directory_bytes() > 0 {
                warnings.extend(omission.map(|reason| {
                    format!(
                        "managed users, roles, accounts, ACLs, quotas and revocations were omitted; {reason}"
                    )
                }));
                if session.requester.is_private() {
                    session.requester.audit_directory_backup();
                }
            }
            (backup, json!({"warnings": warnings}))
        }
    };
    let size = |bytes: i64, default: usize, max: i64| {
        if bytes == 0 {
            default
        } else {
            bytes.clamp(1 << 10, max) as usize
        }
    };
    let chunk_bytes = size(options.chunk_size, 128 << 10, 1 << 20);
    let credit = (size(options.window_size, 8 << 20, 32 << 20) / chunk_bytes).max(1);
    let (ack, acks) = mpsc::channel(credit);
    let ack_prefix = session.new_subject("ACK");
    session.listen(&format!("{ack_prefix}.>"), TransferTap::Acks(ack));
    let created = json!({"state": response["state"]});
    session.reply(
        &request.reply,
        &api_json::encode_response("stream_snapshot", &Ok(response)),
    );
    session.publish_advisory("snapshot_create", created);
    tokio::spawn(
        BackupSender {
            session,
            client: request.source,
            deliver_subject: options.deliver_subject,
            ack_prefix,
            acks,
            credit,
            chunk_bytes,
            sent_bytes: 0,
        }
        .run(backup),
    );
    Ok(())
}

struct BackupSender {
    session: TransferSession,
    client: Source,
    deliver_subject: String,
    ack_prefix: String,
    acks: mpsc::Receiver<()>,
    /// Number of chunks that can still be sent without waiting for an acknowledgement.
    credit: usize,
    chunk_bytes: usize,
    sent_bytes: u64,
}

impl BackupSender {
    async fn run(mut self, backup: Backup) {
        let error = self.send_all(backup).await.err();
        let status = match &error {
            None => b"NATS/1.0 204\r\n\r\n".to_vec(),
            Some(error) => {
                Builder::status(error.code, &error.description.replace(char::is_control, " ")).finish()
            }
        };
        let session = &self.session;
        session
            .jetstream
            .send(&session.account, self.deliver_subject.as_bytes(), &status, b"");
        session.publish_advisory("snapshot_complete", json!({}));
        session.log("backup", self.sent_bytes, error.as_ref());
    }

    async fn send_all(&mut self, mut backup: Backup) -> Result<(), ApiError> {
        let deadline = Instant::now() + SUBSCRIBE_TIMEOUT;
        while !self
            .session
            .account
            .has_exact_interest(self.deliver_subject.as_bytes())
            && Instant::now() < deadline
        {
            sleep(SUBSCRIBE_POLL_INTERVAL).await;
        }
        let mut buffer = BytesMut::new();
        while let Some(bytes) = backup
            .read(&self.session.requester.reader())
            .await
            .map_err(snapshot_error)?
        {
            buffer.extend_from_slice(&bytes);
            // Keep at least one byte for the last chunk: an empty message would end the archive.
            while buffer.len() > self.chunk_bytes {
                self.send(&buffer.split_to(self.chunk_bytes)).await?;
            }
        }
        self.send(&buffer).await
    }

    async fn send(&mut self, chunk: &[u8]) -> Result<(), ApiError> {
        let deadline = Instant::now() + IDLE_TIMEOUT;
        loop {
            if !self.session.account.has_interest(self.deliver_subject.as_bytes()) {
                return Err(ApiError::new(408, 10064, "No Interest"));
            }
            if self.credit > 0 || timeout(INTEREST_POLL_INTERVAL, self.acks.recv()).await.is_ok() {
                break;
            }
            if Instant::now() >= deadline {
                return Err(ApiError::new(408, 10064, "No Flow Response"));
            }
        }
        self.session.requester.check()?;
        if self.session.stream.is_some() && !self.session.streams.is_enabled(&self.session.account.name) {
            return Err(ApiError::not_enabled_for_account());
        }
        let reply = format!(
            "{}.{}.{}",
            self.ack_prefix,
            chunk.len(),
            self.sent_bytes / self.chunk_bytes as u64 + 1
        );
        let mut injection = Injection::new(&self.session.account);
        injection.push(
            self.deliver_subject.as_bytes(),
            self.deliver_subject.as_bytes(),
            reply.as_bytes(),
            b"",
            chunk,
        );
        let node = &self.session.jetstream.front.node;
        if self.session.requester.is_private() {
            node.inject_privately(self.client, injection);
        } else {
            node.inject(injection);
        }
        (self.credit, self.sent_bytes) = (
            self.credit.saturating_sub(1),
            self.sent_bytes + chunk.len() as u64,
        );
        Ok(())
    }
}
