//! Dispatches requests to their handlers and encodes the responses.

use std::ops::Deref;

use bytes::Bytes;
use mainstem_core::auth::Principal;
use mainstem_core::quota::{Charged, Resource, Turn};
use mainstem_streams::Streams;
use mainstem_topics::records::ReadAhead;
use mainstem_topics::{Scope, Topics};
use tokio::time::Instant;
use wire_kafka::messages::{
    ApiVersion, ApiVersionsResponse, FetchRequest, ListPartitionReassignmentsResponse, ShareFetchRequest,
    encode_fetch_response,
};
use wire_kafka::{APIS, Api, ErrorCode, Reader, Request, Value, write_response_frame};

use super::{Client, throttle};
use crate::admin::configs::METADATA_VERSION_LEVEL;
use crate::admin::{configs, topics};
use crate::consume::{fetch, offsets};
use crate::error::CloseReason;
use crate::publish::transactions;
use crate::session::{groups, offset_fetch};
use crate::share;

/// Features in ApiVersions, by which clients detect Kafka's version, and support for KIP-848, KIP-890 and KIP-932.
const FEATURES: [(&str, i16); 4] = [
    ("group.version", 1),
    ("metadata.version", METADATA_VERSION_LEVEL),
    ("share.version", 1),
    ("transaction.version", 2),
];

/// The context of a request handler. Dereferences to the topic service, scoped to the principal.
pub(crate) struct Context<'a> {
    scope: Scope<'a>,
    pub(crate) client: &'a Client,
    /// The stream service, used for cluster metadata.
    pub(crate) streams: &'a Streams,
    pub(crate) version: i16,
    pub(crate) client_id: Option<&'a str>,
}

impl<'a> Deref for Context<'a> {
    type Target = Scope<'a>;

    fn deref(&self) -> &Scope<'a> {
        &self.scope
    }
}

impl<'a> Context<'a> {
    pub(super) fn new(
        client: &'a Client,
        topics: &'a Topics,
        principal: &'a Principal,
        request: &Request<'a>,
    ) -> Self {
        Self {
            scope: topics
                .scope(principal)
                .serving(super::PROTOCOL, request.client_id.unwrap_or_default()),
            client,
            streams: topics.streams(),
            version: request.version,
            client_id: request.client_id,
        }
    }

    /// Handles an authenticated request other than Produce. A Fetch that is received before `renew_by` waits no longer.
    pub(super) async fn respond(
        &self,
        reply: ResponseHeader,
        reader: Reader<'_>,
        received: Instant,
        renew_by: Option<Instant>,
    ) -> Result<Response, CloseReason> {
        let body = Body {
            client: self.client,
            api: reply.api,
            reader,
        };
        let left = renew_by.and_then(|renew_by| renew_by.checked_duration_since(received));
        let max_wait_ms = left
            .and_then(|left| left.as_millis().try_into().ok())
            .unwrap_or(i32::MAX);
        let max_bytes = || throttle::max_fetch_bytes(self.principal().throttle());
        let response = match *reply.api {
            Api::FETCH => {
                let mut request: FetchRequest = body.read()?;
                request.max_wait_ms = request.max_wait_ms.min(max_wait_ms);
                request.max_bytes = request.max_bytes.min(max_bytes());
                self.fetch(reply, request, received).await
            }
            Api::SHARE_FETCH => {
                let mut request: ShareFetchRequest = body.read()?;
                request.max_wait_ms = request.max_wait_ms.min(max_wait_ms);
                request.max_bytes = request.max_bytes.min(max_bytes());
                Box::pin(self.share_fetch(reply, request, received)).await
            }
            _ => Response {
                // Boxed, so that an idle connection holds no space for the largest handler.
                pieces: Box::pin(dispatch(self, reply, body)).await?,
                remainder: None,
                next_turn: Turn::default(),
            },
        };
        self.client
            .memory
            .admit_response(response.pieces.iter().map(Bytes::len).sum())?;
        Ok(response)
    }

    /// Charges the records of a response to the quota. An empty response does not wait for the debt of other connections.
    fn charge_fetched(&self, bytes: usize) -> Charged {
        match bytes {
            0 => Charged::default(),
            bytes => self
                .principal()
                .throttle()
                .charge(Resource::FetchedBytes, bytes as u64),
        }
    }

    async fn share_fetch(
        &self,
        reply: ResponseHeader,
        request: ShareFetchRequest,
        received: Instant,
    ) -> Response {
        let (mut response, bytes) = share::records::fetch(self, request, received).await;
        let charged = self.charge_fetched(bytes);
        response.throttle_ms = throttle::throttle_ms(charged.delay);
        Response {
            pieces: reply.encode_response(&response),
            remainder: None,
            next_turn: charged.after,
        }
    }

    async fn fetch(&self, reply: ResponseHeader, request: FetchRequest, received: Instant) -> Response {
        let (mut response, fetched) = fetch::respond(self, request, received).await;
        let charged = self.charge_fetched(fetched.bytes);
        response.throttle_ms = throttle::throttle_ms(charged.delay);
        Response {
            pieces: encode_fetch_response(reply.version, reply.correlation_id, &response),
            remainder: fetched.read_ahead,
            next_turn: charged.after,
        }
    }
}

/// An encoded response.
pub(super) struct Response {
    pub(super) pieces: Vec<Bytes>,
    /// What a Fetch left unsent, to read ahead.
    pub(super) remainder: Option<ReadAhead>,
    /// The turn that the connection's next request must wait for, because of a Fetch's quota.
    pub(super) next_turn: Turn,
}

struct Body<'a> {
    client: &'a Client,
    api: &'static Api,
    reader: Reader<'a>,
}

impl Body<'_> {
    fn read<T: Value>(mut self) -> Result<T, CloseReason> {
        let request = T::read(&mut self.reader)?;
        self.client.memory.admit_request(self.api, &self.reader)?;
        Ok(request)
    }
}

async fn dispatch(
    context: &Context<'_>,
    reply: ResponseHeader,
    body: Body<'_>,
) -> Result<Vec<Bytes>, CloseReason> {
    Ok(match *reply.api {
        Api::METADATA => reply.encode_response(&context.metadata(body.read()?).await),
        Api::DESCRIBE_TOPIC_PARTITIONS => {
            reply.encode_response(&context.describe_topic_partitions(body.read()?).await)
        }
        Api::LIST_OFFSETS => reply.encode_response(&offsets::list_offsets(context, &body.read()?).await),
        Api::OFFSET_FOR_LEADER_EPOCH => {
            reply.encode_response(&offsets::offset_for_leader_epoch(context, body.read()?).await)
        }
        Api::CREATE_TOPICS => reply.encode_response(&topics::create(context, &body.read()?).await),
        Api::DELETE_TOPICS => reply.encode_response(&topics::delete(context, body.read()?).await),
        Api::CREATE_PARTITIONS => {
            reply.encode_response(&topics::create_partitions(context, body.read()?).await)
        }
        Api::DELETE_RECORDS => reply.encode_response(&offsets::delete_records(context, body.read()?).await),
        Api::DESCRIBE_CONFIGS => {
            reply.encode_response(&configs::describe_configs(context, &body.read()?).await)
        }
        Api::LIST_CONFIG_RESOURCES => {
            reply.encode_response(&configs::list_resources(context, &body.read()?).await)
        }
        Api::ALTER_CONFIGS => reply.encode_response(&configs::alter_configs(context, body.read()?).await),
        Api::INCREMENTAL_ALTER_CONFIGS => {
            reply.encode_response(&configs::alter_incrementally(context, body.read()?).await)
        }

        Api::FIND_COORDINATOR => {
            reply.encode_response(&groups::find_coordinator(context, body.read()?).await)
        }
        Api::JOIN_GROUP => reply.encode_response(&groups::join(context, body.read()?).await),
        Api::SYNC_GROUP => reply.encode_response(&context.sync(body.read()?).await),
        Api::HEARTBEAT => reply.encode_response(&groups::heartbeat(context, body.read()?).await),
        Api::LEAVE_GROUP => reply.encode_response(&groups::leave(context, body.read()?).await),
        Api::CONSUMER_GROUP_HEARTBEAT => {
            reply.encode_response(&groups::consumer_group_heartbeat(context, body.read()?).await)
        }
        Api::OFFSET_COMMIT => reply.encode_response(&context.commit(body.read()?).await),
        Api::OFFSET_FETCH => reply.encode_response(&offset_fetch::respond(context, body.read()?).await),
        Api::OFFSET_DELETE => reply.encode_response(&context.delete_offsets(body.read()?).await),
        Api::DESCRIBE_GROUPS => reply.encode_response(&groups::describe_groups(context, body.read()?).await),
        Api::CONSUMER_GROUP_DESCRIBE => {
            reply.encode_response(&groups::describe_consumer_groups(context, body.read()?).await)
        }
        Api::LIST_GROUPS => reply.encode_response(&context.list_groups(&body.read()?).await),
        Api::DELETE_GROUPS => reply.encode_response(&context.delete_groups(body.read()?).await),

        Api::SHARE_GROUP_HEARTBEAT => {
            reply.encode_response(&share::groups::heartbeat(context, body.read()?).await)
        }
        Api::SHARE_GROUP_DESCRIBE => {
            reply.encode_response(&share::groups::describe(context, body.read()?).await)
        }
        Api::SHARE_ACKNOWLEDGE => {
            reply.encode_response(&share::records::acknowledge(context, body.read()?).await)
        }
        Api::DESCRIBE_SHARE_GROUP_OFFSETS => {
            reply.encode_response(&share::groups::describe_offsets(context, body.read()?).await)
        }
        Api::ALTER_SHARE_GROUP_OFFSETS => {
            reply.encode_response(&share::groups::alter_offsets(context, body.read()?).await)
        }
        Api::DELETE_SHARE_GROUP_OFFSETS => {
            reply.encode_response(&share::groups::delete_offsets(context, body.read()?).await)
        }

        Api::INIT_PRODUCER_ID => {
            reply.encode_response(&transactions::init_producer(context, body.read()?).await)
        }
        Api::ADD_PARTITIONS_TO_TXN => {
            reply.encode_response(&transactions::add_partitions(context, body.read()?).await)
        }
        Api::ADD_OFFSETS_TO_TXN => {
            reply.encode_response(&transactions::add_offsets(context, body.read()?).await)
        }
        Api::TXN_OFFSET_COMMIT => {
            reply.encode_response(&transactions::txn_offset_commit(context, body.read()?).await)
        }
        Api::END_TXN => reply.encode_response(&transactions::end_transaction(context, body.read()?).await),
        Api::LIST_TRANSACTIONS => reply.encode_response(&context.list_transactions(body.read()?).await),
        Api::DESCRIBE_TRANSACTIONS => {
            reply.encode_response(&transactions::describe_transactions(context, body.read()?).await)
        }
        Api::DESCRIBE_PRODUCERS => reply.encode_response(&context.describe_producers(body.read()?).await),
        Api::WRITE_TXN_MARKERS => reply.encode_response(&context.write_markers(body.read()?).await),

        Api::DESCRIBE_ACLS => reply.encode_response(&context.describe_acls(&body.read()?)),
        Api::CREATE_ACLS => reply.encode_response(&context.create_acls(body.read()?).await),
        Api::DELETE_ACLS => reply.encode_response(&context.delete_acls(body.read()?).await),
        Api::DESCRIBE_USER_SCRAM_CREDENTIALS => {
            reply.encode_response(&context.describe_credentials(body.read()?))
        }
        Api::ALTER_USER_SCRAM_CREDENTIALS => {
            reply.encode_response(&context.alter_credentials(body.read()?).await)
        }
        Api::DESCRIBE_CLIENT_QUOTAS => reply.encode_response(&context.describe_quotas(&body.read()?)),
        Api::ALTER_CLIENT_QUOTAS => reply.encode_response(&context.alter_quotas(body.read()?).await),

        Api::DESCRIBE_CLUSTER => reply.encode_response(&context.describe_cluster(body.read()?).await),
        Api::DESCRIBE_QUORUM => reply.encode_response(&context.quorum(body.read()?).await),
        Api::DESCRIBE_LOG_DIRS => reply.encode_response(&context.describe_log_dirs(&body.read()?)),
        Api::ELECT_LEADERS => reply.encode_response(&context.elect_leaders(body.read()?)),
        Api::ALTER_PARTITION_REASSIGNMENTS => {
            reply.encode_response(&context.alter_reassignments(body.read()?))
        }
        // No reassignment is ever in progress.
        Api::LIST_PARTITION_REASSIGNMENTS => {
            reply.encode_response(&ListPartitionReassignmentsResponse::default())
        }
        Api { key, .. } => {
            return Err(CloseReason::UnsupportedRequest {
                key,
                version: reply.version,
            });
        }
    })
}

/// The header fields of a response.
#[derive(Clone, Copy)]
pub(super) struct ResponseHeader {
    pub(super) api: &'static Api,
    version: i16,
    correlation_id: i32,
}

impl ResponseHeader {
    /// Builds the response header for `request`, and also returns a reader of the request's body.
    pub(super) fn for_request<'a>(request: &Request<'a>) -> Result<(Self, Reader<'a>), CloseReason> {
        let Request {
            key,
            version,
            correlation_id,
            ..
        } = *request;
        let (api, body) = request
            .body
            .ok_or(CloseReason::UnsupportedRequest { key, version })?;
        Ok((
            Self {
                api,
                version,
                correlation_id,
            },
            body,
        ))
    }

    pub(super) fn encode_response(self, response: &impl Value) -> Vec<Bytes> {
        let mut out = Vec::new();
        write_response_frame(
            &mut out,
            (self.api, self.version),
            self.correlation_id,
            |writer| response.write(writer),
        );
        vec![out.into()]
    }
}

/// Handles ApiVersions. An unsupported version gets a version 0 response, which every client can parse. It lists only
/// ApiVersions itself, so that the client retries with a later version, which carries the features.
pub(super) fn api_versions(request: &Request<'_>) -> Vec<Bytes> {
    let error = match request.body {
        Some(_) => ErrorCode::NONE,
        None => ErrorCode::UNSUPPORTED_VERSION,
    };
    let version = request.body.map_or(0, |_| request.version);
    let version_range = |api: &Api| ApiVersion {
        key: api.key,
        first: api.min_version,
        last: api.max_version,
    };
    let apis = request.body.map_or(&[Api::API_VERSIONS][..], |_| APIS);
    let response = ApiVersionsResponse {
        error,
        apis: apis.iter().map(version_range).collect(),
        throttle_ms: 0,
    };
    let mut out = Vec::new();
    let api = (&Api::API_VERSIONS, version);
    write_response_frame(&mut out, api, request.correlation_id, |writer| {
        response.write_with_features(writer, &FEATURES)
    });
    vec![out.into()]
}
