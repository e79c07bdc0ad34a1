//! Forwards API requests to the leader of the stream's group. The response returns to this node, which sends it to the client.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mainstem_core::Source;
use mainstem_record::{Reader, Truncated, Writer};
use mainstem_streams::error::Error;
use mainstem_streams::{LeaderLocation, Streams};
use tokio::time::Instant;

use super::api::{ApiCounters, Request};
use super::ops::{self, ApiResponse};
use super::subject::{NodeVerb, Op};
use super::{JetStream, attribution, guard};

/// Time limit for retrying a request while leadership changes.
const RETRY_TIMEOUT: Duration = Duration::from_secs(4);

const RETRY_DELAY: Duration = Duration::from_millis(20);

const VERSION: u8 = mainstem_streams::Service::JetStream as u8;
const FLAG_REQUIRES_NEWER_API: u8 = 1;
const FLAG_JETSTREAM_ENABLED: u8 = 2;
/// Flag: a user name follows the subject. It is the owner to record, or the reading user if that user has deny rules.
const FLAG_HAS_OWNER: u8 = 4;
/// Flag: an expected version precedes the body. Format 7.
const FLAG_HAS_VERSION: u8 = 8;

/// Handles a request here or on the leader. Retries it if it had no effect because of a leader change.
pub(crate) async fn dispatch(jetstream: &Arc<JetStream>, request: &Request) -> ApiResponse {
    let Some(streams) = jetstream.streams() else {
        return ops::execute(jetstream, request).await;
    };
    streams
        .publishing()
        .await_prior_publishes(&request.account.name, request.stream())
        .await;
    let deadline = Instant::now() + RETRY_TIMEOUT;
    loop {
        let response = dispatch_once(jetstream, &streams, request).await;
        if !response.is_unavailable || !streams.is_clustered() || Instant::now() >= deadline {
            return response;
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

async fn dispatch_once(jetstream: &Arc<JetStream>, streams: &Streams, request: &Request) -> ApiResponse {
    let cluster = streams.cluster();
    if request.expected_version.is_some()
        && let Err(error) = check_conditional(request)
    {
        return ops::refuse(&error.into());
    }
    let node = match remote_leader(streams, request).await {
        Ok(Some(node)) => node,
        Ok(None) => return ops::execute(jetstream, request).await,
        Err(error) => return ops::refuse(&error.into()),
    };
    match cluster.call_frontend(node, encode_request(request)).await {
        Ok(Some(encoded)) => decode_response(&encoded),
        // The node is no longer the leader, and the request had no effect.
        Ok(None) => {
            cluster.forget_leader(&request.account.name, request.stream(), node);
            // The stream may have moved to another group.
            let refreshed = cluster.refresh().await;
            ops::refuse(&refreshed.err().unwrap_or(Error::NotAvailable).into())
        }
        Err(error) => ops::refuse(&error.into()),
    }
}

/// Refuses an expected version that the operation would ignore.
fn check_conditional(request: &Request) -> Result<(), Error> {
    let is_supported = matches!(
        Op::parse(&request.subject),
        Some(
            Op::StreamInfo { .. }
                | Op::StreamUpdate { .. }
                | Op::StreamDelete { .. }
                | Op::ConsumerCreate(_)
                | Op::ConsumerDelete { .. }
        )
    );
    if !is_supported {
        return Err(Error::BadRequest);
    }
    Ok(())
}

/// Returns the node that must handle the request, or `None` for this node.
///
/// # Errors
/// [`Error::NotAvailable`]: the metadata is unavailable, or the group has no leader.
async fn remote_leader(streams: &Streams, request: &Request) -> Result<Option<u64>, Error> {
    let cluster = streams.cluster();
    let Some(op) = Op::parse(&request.subject).filter(|_| streams.is_clustered()) else {
        return Ok(None);
    };
    // A removed node has no metadata leader, and says so itself.
    if matches!(op, Op::Nodes(_)) && streams.controller().is_removed() {
        return Ok(None);
    }
    let location = match (op, op.stream()) {
        // Any node handles it, so that maintenance can be ended without a quorum.
        (Op::Nodes(NodeVerb::Maintenance), _) => return Ok(None),
        (Op::MetaStepDown | Op::ServerRemove | Op::Nodes(_), _) => cluster.metadata_leader_location(),
        (_, None) => return Ok(None),
        (_, Some(stream)) => match streams.look_up(&request.account.name, stream).await {
            // A leaderless stream is deleted in the metadata. Its data is removed once its group has a leader again.
            Ok(stream) if matches!(op, Op::StreamDelete { .. }) => match cluster.leader_location(&stream) {
                LeaderLocation::Unknown => LeaderLocation::Local,
                location => location,
            },
            Ok(stream) => cluster.await_leader_location(&stream).await,
            // Any node can report that the stream does not exist, or create it.
            Err(Error::StreamNotFound) => return Ok(None),
            Err(error) => return Err(error),
        },
    };
    match location {
        LeaderLocation::Remote(node) => Ok(Some(node)),
        LeaderLocation::Local => Ok(None),
        LeaderLocation::Unknown => Err(Error::NotAvailable),
    }
}

/// Handles a request forwarded by another node. Returns `None`, without any effect, if it cannot be decoded or this node cannot
/// serve it.
pub(crate) async fn handle_forwarded(jetstream: Arc<JetStream>, encoded_request: Bytes) -> Option<Bytes> {
    let request = match decode_request(&jetstream, &encoded_request) {
        Ok(request) => request,
        Err(error) => {
            tracing::warn!("cannot decode a request from another node: {error}");
            return None;
        }
    };
    let streams = jetstream.streams()?;
    // The sender may learn of the stream, or of this node's leadership, before this node does. `remote_leader` waits to catch
    // up.
    if !matches!(remote_leader(&streams, &request).await, Ok(None)) {
        return None;
    }
    let ApiResponse {
        json,
        failed,
        is_unavailable,
    } = ops::execute(&jetstream, &request).await;
    if is_unavailable {
        return None;
    }
    let mut encoded = vec![VERSION, u8::from(failed), u8::from(json.is_some())];
    encoded.extend_from_slice(&json.unwrap_or_default());
    Some(encoded.into())
}

fn encode_request(request: &Request) -> Bytes {
    let mut out = Vec::with_capacity(request.body.len() + request.subject.len() + 64);
    let flag = |is_set, flag| if is_set { flag } else { 0 };
    let user = request.owner.as_deref().or(request.reader.restricted_name());
    out.put_u8(VERSION);
    out.put_u8(
        flag(request.requires_newer_api, FLAG_REQUIRES_NEWER_API)
            | flag(request.enabled, FLAG_JETSTREAM_ENABLED)
            | flag(user.is_some(), FLAG_HAS_OWNER)
            | flag(request.expected_version.is_some(), FLAG_HAS_VERSION),
    );
    out.put_bytes(request.account.name.as_bytes());
    out.put_bytes(request.subject.as_bytes());
    if let Some(user) = user {
        out.put_bytes(user.as_bytes());
    }
    if let Some(version) = request.expected_version {
        out.put_u64(version);
    }
    out.extend_from_slice(&request.body);
    out.into()
}

#[derive(Debug, thiserror::Error)]
enum DecodeError {
    #[error("unknown version {0}")]
    Version(u8),
    #[error("a name is not UTF-8")]
    Name(#[from] std::str::Utf8Error),
    #[error(transparent)]
    Truncated(#[from] Truncated),
}

fn decode_request(jetstream: &JetStream, encoded_request: &Bytes) -> Result<Request, DecodeError> {
    let mut bytes = Reader::new(encoded_request);
    match bytes.u8()? {
        VERSION => {}
        other => return Err(DecodeError::Version(other)),
    }
    let flags = bytes.u8()?;
    let account = std::str::from_utf8(bytes.bytes()?)?;
    let account = jetstream.account(account);
    let subject = std::str::from_utf8(bytes.bytes()?)?;
    let mut user = match flags & FLAG_HAS_OWNER {
        0 => None,
        _ => Some(std::str::from_utf8(bytes.bytes()?)?),
    };
    let expected_version = match flags & FLAG_HAS_VERSION {
        0 => None,
        _ => Some(bytes.u64()?),
    };
    let reader = user
        .take_if(|_| Op::parse(subject).is_some_and(guard::needs_reader))
        .map(|user| attribution::named_reader(jetstream, &account, user));
    Ok(Request {
        // The forwarding node keeps the client's connection and reply subject.
        source: Source {
            account: account.id,
            node: 0,
            worker: 0,
            conn: 0,
        },
        account,
        subject: subject.into(),
        owner: user.map(Box::from),
        reader: reader.unwrap_or_default(),
        user: None,
        reply: Bytes::new(),
        body: encoded_request.slice_ref(bytes.rest()),
        requires_newer_api: flags & FLAG_REQUIRES_NEWER_API != 0,
        expected_version,
        enabled: flags & FLAG_JETSTREAM_ENABLED != 0,
        counts: Arc::<ApiCounters>::default(),
    })
}

fn decode_response(encoded: &Bytes) -> ApiResponse {
    match encoded.get(..3) {
        Some(&[VERSION, failed, has_json]) => ApiResponse {
            json: (has_json != 0).then(|| encoded[3..].to_vec()),
            failed: failed != 0,
            is_unavailable: false,
        },
        // The response comes from a newer node and cannot be relayed.
        _ => ApiResponse {
            json: None,
            failed: true,
            is_unavailable: false,
        },
    }
}
