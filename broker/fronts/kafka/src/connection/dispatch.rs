//! Dispatches requests to their handlers and encodes the responses.

use std::ops::Deref;

use bytes::Bytes;
use mainstem_core::auth::Principal;
use mainstem_streams::Streams;
use mainstem_topics::records::Rest;
use mainstem_topics::{Scope, Topics};
use tokio::time::Instant;
use wire_kafka::messages::{
    ApiVersion, ApiVersionsResponse, ListPartitionReassignmentsResponse, fetch_answer,
};
use wire_kafka::{APIS, Api, ErrorCode, Reader, Request, Value, answer as write_answer};

use super::Client;
use crate::admin::{configs, topics};
use crate::consume::{fetch, offsets};
use crate::error::Ended;
use crate::publish::transactions;
use crate::session::{groups, offset_fetch};

/// Features in ApiVersions, by which clients detect support for KIP-848 and KIP-890.
const FEATURES: [(&str, i16); 2] = [("group.version", 1), ("transaction.version", 2)];

/// The context of a request handler. Dereferences to the topic service, scoped to the principal.
pub(crate) struct Context<'a> {
    scope: Scope<'a>,
    pub(crate) client: &'a Client,
    /// For cluster metadata.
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
            scope: topics.scope(principal),
            client,
            streams: topics.streams(),
            version: request.version,
            client_id: request.client_id,
        }
    }

    /// Handles an authenticated request other than Produce. For a Fetch, also returns the unsent remainder to read ahead.
    pub(super) async fn respond(
        &self,
        to: Reply,
        reader: Reader<'_>,
        received: Instant,
    ) -> Result<(Vec<Bytes>, Option<Rest>), Ended> {
        let body = Body {
            client: self.client,
            api: to.api,
            reader,
        };
        let (response, rest, reserved) = match *to.api {
            Api::FETCH => {
                let (topics, rest) = fetch::respond(self, body.read()?, received).await;
                let config = self.client.front.config.load();
                (
                    fetch_answer(to.version, to.correlation_id, &topics),
                    rest,
                    config.max_fetch_bytes + config.max_batch_bytes,
                )
            }
            // Boxed, so that an idle connection holds no space for the largest handler.
            _ => (Box::pin(dispatch(self, to, body)).await?, None, 0),
        };
        self.client
            .memory
            .admit_response(response.iter().map(Bytes::len).sum(), reserved)?;
        Ok((response, rest))
    }
}

struct Body<'a> {
    client: &'a Client,
    api: &'static Api,
    reader: Reader<'a>,
}

impl Body<'_> {
    fn read<T: Value>(mut self) -> Result<T, Ended> {
        let request = T::read(&mut self.reader)?;
        self.client.memory.admit_request(self.api, &self.reader)?;
        Ok(request)
    }
}

async fn dispatch(context: &Context<'_>, to: Reply, body: Body<'_>) -> Result<Vec<Bytes>, Ended> {
    Ok(match *to.api {
        Api::METADATA => to.write(&context.metadata(body.read()?).await),
        Api::DESCRIBE_TOPIC_PARTITIONS => to.write(&context.page(body.read()?).await),
        Api::LIST_OFFSETS => to.write(&offsets::answer(context, &body.read()?).await),
        Api::OFFSET_FOR_LEADER_EPOCH => to.write(&offsets::of_epochs(context, body.read()?).await),
        Api::CREATE_TOPICS => to.write(&topics::create(context, &body.read()?).await),
        Api::DELETE_TOPICS => to.write(&topics::delete(context, body.read()?).await),
        Api::CREATE_PARTITIONS => to.write(&topics::create_partitions(context, body.read()?).await),
        Api::DELETE_RECORDS => to.write(&offsets::trim(context, body.read()?).await),
        Api::DESCRIBE_CONFIGS => to.write(&configs::describe_configs(context, &body.read()?).await),
        Api::ALTER_CONFIGS => to.write(&configs::set(context, body.read()?).await),
        Api::INCREMENTAL_ALTER_CONFIGS => to.write(&configs::alter(context, body.read()?).await),

        Api::FIND_COORDINATOR => to.write(&groups::find_coordinator(context, body.read()?).await),
        Api::JOIN_GROUP => to.write(&context.join(body.read()?, groups::caller(context)).await),
        Api::SYNC_GROUP => to.write(&context.sync(body.read()?).await),
        Api::HEARTBEAT => to.write(&context.beat(&body.read()?).await),
        Api::LEAVE_GROUP => to.write(&groups::leave(context, body.read()?).await),
        Api::CONSUMER_GROUP_HEARTBEAT => {
            to.write(&context.beat_assigned(body.read()?, groups::caller(context)).await)
        }
        Api::OFFSET_COMMIT => to.write(&context.commit(body.read()?).await),
        Api::OFFSET_FETCH => to.write(&offset_fetch::respond(context, body.read()?).await),
        Api::OFFSET_DELETE => to.write(&context.forget_offsets(body.read()?).await),
        Api::DESCRIBE_GROUPS => to.write(&groups::describe_groups(context, body.read()?).await),
        Api::CONSUMER_GROUP_DESCRIBE => to.write(&groups::describe_assigned(context, body.read()?).await),
        Api::LIST_GROUPS => to.write(&context.list_groups(&body.read()?).await),
        Api::DELETE_GROUPS => to.write(&context.delete_groups(body.read()?).await),

        Api::INIT_PRODUCER_ID => to.write(&transactions::init_producer(context, body.read()?).await),
        Api::ADD_PARTITIONS_TO_TXN => to.write(&transactions::add_partitions(context, body.read()?).await),
        Api::ADD_OFFSETS_TO_TXN => to.write(&transactions::add_offsets(context, body.read()?).await),
        Api::TXN_OFFSET_COMMIT => to.write(&transactions::commit_later(context, body.read()?).await),
        Api::END_TXN => to.write(&transactions::end_transaction(context, body.read()?).await),
        Api::LIST_TRANSACTIONS => to.write(&context.list_transactions(body.read()?).await),
        Api::DESCRIBE_TRANSACTIONS => {
            to.write(&transactions::describe_transactions(context, body.read()?).await)
        }
        Api::DESCRIBE_PRODUCERS => to.write(&context.describe_producers(body.read()?).await),
        Api::WRITE_TXN_MARKERS => to.write(&context.write_markers(body.read()?).await),

        Api::DESCRIBE_ACLS => to.write(&context.describe_acls(&body.read()?)),
        Api::DESCRIBE_CLUSTER => to.write(&context.describe_cluster(body.read()?).await),
        Api::DESCRIBE_LOG_DIRS => to.write(&context.describe_sizes(&body.read()?)),
        Api::ELECT_LEADERS => to.write(&context.elect(body.read()?)),
        Api::ALTER_PARTITION_REASSIGNMENTS => to.write(&context.reassign(body.read()?)),
        // No reassignment is ever in progress.
        Api::LIST_PARTITION_REASSIGNMENTS => to.write(&ListPartitionReassignmentsResponse::default()),
        Api { key, .. } => {
            return Err(Ended::Unknown {
                key,
                version: to.version,
            });
        }
    })
}

/// The header fields of a response.
#[derive(Clone, Copy)]
pub(super) struct Reply {
    pub(super) api: &'static Api,
    version: i16,
    correlation_id: i32,
}

impl Reply {
    /// Builds the response header for `request`, and also returns a reader of the request's body.
    pub(super) fn to<'a>(request: &Request<'a>) -> Result<(Self, Reader<'a>), Ended> {
        let Request {
            key,
            version,
            correlation_id,
            ..
        } = *request;
        let (api, body) = request.body.ok_or(Ended::Unknown { key, version })?;
        Ok((
            Self {
                api,
                version,
                correlation_id,
            },
            body,
        ))
    }

    pub(super) fn write(self, response: &impl Value) -> Vec<Bytes> {
        let mut out = Vec::new();
        write_answer(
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
pub(super) fn versions(request: &Request<'_>) -> Vec<Bytes> {
    let error = match request.body {
        Some(_) => ErrorCode::NONE,
        None => ErrorCode::UNSUPPORTED_VERSION,
    };
    let version = request.body.map_or(0, |_| request.version);
    let of_api = |api: &Api| ApiVersion {
        key: api.key,
        first: api.first,
        last: api.last,
    };
    let apis = request.body.map_or(&[Api::API_VERSIONS][..], |_| APIS);
    let answer = ApiVersionsResponse {
        error,
        apis: apis.iter().map(of_api).collect(),
        throttle_ms: 0,
    };
    let mut out = Vec::new();
    let api = (&Api::API_VERSIONS, version);
    write_answer(&mut out, api, request.correlation_id, |writer| {
        answer.write_with(writer, &FEATURES)
    });
    vec![out.into()]
}
