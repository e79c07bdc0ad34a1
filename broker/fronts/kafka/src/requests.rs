//! From requests to their answers.

use bytes::Bytes;
use wire_kafka::messages::{
    ApiVersion, ApiVersionsResponse, ListPartitionReassignmentsResponse, ProduceRequest, ProduceResponse,
    ProducedPartition, ProducedTopic, fetch_answer,
};
use wire_kafka::{APIS, Api, ErrorCode, Malformed, Reader, Request, Value, answer as write_answer};

use crate::connection::Client;
use crate::desk::Desk;
use crate::error::Ended;
use crate::{changes, configs, fetch, login, offsets};

/// By these clients know of KIP-848 and KIP-890.
const FEATURES: [(&str, i16); 2] = [("group.version", 1), ("transaction.version", 2)];

/// Answers a request, but one that produces.
///
/// # Errors
/// There is no answer, and the connection has to end.
pub(crate) async fn answer(client: &mut Client, request: &Request<'_>) -> Result<Vec<Bytes>, Ended> {
    if request.key == Api::API_VERSIONS.key {
        return Ok(versions(request));
    }
    let (api, body) = body(client, request)?;
    let version = request.version;
    let answers = Answers {
        api,
        version,
        correlation_id: request.correlation_id,
    };
    match *api {
        Api::SASL_HANDSHAKE => Ok(answers.write(&login::handshake(client, &read(body)?, version))),
        Api::SASL_AUTHENTICATE => Ok(answers.write(&login::authenticate(client, &read(body)?).await?)),
        _ => {
            let store = &*client.front.store().ok_or(Ended::NoStreams)?;
            let desk = Desk {
                client,
                store,
                version,
                client_id: request.client_id,
            };
            match *api {
                Api::FETCH => {
                    let (topics, rest) = fetch::answer(&desk, &read(body)?).await;
                    client.rest = rest;
                    Ok(fetch_answer(version, request.correlation_id, &topics))
                }
                // A connection that waits keeps no room for all that it might ask.
                _ => Box::pin(answer_at(&desk, &answers, body)).await,
            }
        }
    }
}

async fn answer_at(desk: &Desk<'_>, to: &Answers, body: Reader<'_>) -> Result<Vec<Bytes>, Ended> {
    let (client, streams) = (desk.client, &desk.store.streams);
    Ok(match *to.api {
        Api::METADATA => to.write(&desk.metadata(read(body)?).await),
        Api::DESCRIBE_TOPIC_PARTITIONS => to.write(&desk.page(read(body)?).await),
        Api::LIST_OFFSETS => to.write(&offsets::answer(desk, &read(body)?).await),
        Api::OFFSET_FOR_LEADER_EPOCH => to.write(&offsets::of_epochs(desk, read(body)?).await),
        Api::CREATE_TOPICS => to.write(&changes::create(desk, &read(body)?).await),
        Api::DELETE_TOPICS => to.write(&changes::delete(desk, read(body)?).await),
        Api::CREATE_PARTITIONS => to.write(&changes::create_partitions(desk, read(body)?).await),
        Api::DELETE_RECORDS => to.write(&offsets::trim(desk, read(body)?).await),
        Api::DESCRIBE_CONFIGS => to.write(&configs::describe_configs(client, streams, &read(body)?)),
        Api::ALTER_CONFIGS => to.write(&configs::set(client, streams, read(body)?).await),
        Api::INCREMENTAL_ALTER_CONFIGS => to.write(&configs::alter(client, streams, read(body)?).await),

        Api::FIND_COORDINATOR => to.write(&desk.find_coordinator(read(body)?).await),
        Api::JOIN_GROUP => to.write(&desk.join(read(body)?).await),
        Api::SYNC_GROUP => to.write(&desk.sync(read(body)?).await),
        Api::HEARTBEAT => to.write(&desk.beat(&read(body)?)),
        Api::LEAVE_GROUP => to.write(&desk.leave(read(body)?)),
        Api::CONSUMER_GROUP_HEARTBEAT => to.write(&desk.beat_assigned(read(body)?)),
        Api::OFFSET_COMMIT => to.write(&desk.commit(read(body)?).await),
        Api::OFFSET_FETCH => to.write(&desk.fetch_offsets(read(body)?).await),
        Api::OFFSET_DELETE => to.write(&desk.forget_offsets(read(body)?).await),
        Api::DESCRIBE_GROUPS => to.write(&desk.describe_groups(read(body)?).await),
        Api::CONSUMER_GROUP_DESCRIBE => to.write(&desk.describe_assigned(read(body)?)),
        Api::LIST_GROUPS => to.write(&desk.list_groups(&read(body)?).await),
        Api::DELETE_GROUPS => to.write(&desk.delete_groups(read(body)?).await),

        Api::INIT_PRODUCER_ID => to.write(&desk.init_producer(read(body)?).await),
        Api::ADD_PARTITIONS_TO_TXN => to.write(&desk.add_partitions(read(body)?).await),
        Api::ADD_OFFSETS_TO_TXN => to.write(&desk.add_offsets(read(body)?).await),
        Api::TXN_OFFSET_COMMIT => to.write(&desk.commit_later(read(body)?).await),
        Api::END_TXN => to.write(&desk.end_transaction(read(body)?).await),
        Api::LIST_TRANSACTIONS => to.write(&desk.list_transactions(read(body)?).await),
        Api::DESCRIBE_TRANSACTIONS => to.write(&desk.describe_transactions(read(body)?).await),
        Api::DESCRIBE_PRODUCERS => to.write(&desk.describe_producers(read(body)?).await),
        Api::WRITE_TXN_MARKERS => to.write(&desk.write_markers(read(body)?).await),

        Api::DESCRIBE_ACLS => to.write(&desk.describe_acls(&read(body)?)),
        Api::DESCRIBE_CLUSTER => to.write(&desk.describe_cluster(read(body)?).await),
        Api::DESCRIBE_LOG_DIRS => to.write(&desk.describe_sizes(&read(body)?)),
        Api::ELECT_LEADERS => to.write(&desk.elect(read(body)?)),
        Api::ALTER_PARTITION_REASSIGNMENTS => to.write(&desk.reassign(read(body)?)),
        // None can be begun.
        Api::LIST_PARTITION_REASSIGNMENTS => to.write(&ListPartitionReassignmentsResponse::default()),
        Api { key, .. } => {
            return Err(Ended::Unknown {
                key,
                version: to.version,
            });
        }
    })
}

/// How a request is answered.
struct Answers {
    api: &'static Api,
    version: i16,
    correlation_id: i32,
}

impl Answers {
    fn write(&self, answer: &impl Value) -> Vec<Bytes> {
        write((self.api, self.version), self.correlation_id, answer)
    }
}

/// What the request says, if the client may ask for anything yet.
///
/// # Errors
/// It may not, or what it wants is not served.
pub(crate) fn body<'a>(client: &Client, request: &Request<'a>) -> Result<(&'static Api, Reader<'a>), Ended> {
    let (api, body) = request.body.ok_or(Ended::Unknown {
        key: request.key,
        version: request.version,
    })?;
    let is_login = [Api::SASL_HANDSHAKE.key, Api::SASL_AUTHENTICATE.key].contains(&api.key);
    match client.identity().is_some() || is_login {
        true => Ok((api, body)),
        false => Err(Ended::NoLogin(api.name)),
    }
}

pub(crate) fn read<T: Value>(mut body: Reader<'_>) -> Result<T, Malformed> {
    T::read(&mut body)
}

pub(crate) fn write(api: (&Api, i16), correlation_id: i32, answer: &impl Value) -> Vec<Bytes> {
    let mut out = Vec::new();
    write_answer(&mut out, api, correlation_id, |writer| answer.write(writer));
    vec![out.into()]
}

/// A client that wants a version that is not served is answered in the first one, which all understand. That names no other
/// request, so that it asks again: only later versions have the features.
fn versions(request: &Request<'_>) -> Vec<Bytes> {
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

/// Records in an older form than version 2 are not taken.
pub(crate) fn refuse_records(request: &ProduceRequest<'_>) -> ProduceResponse {
    let topics = request.topics.iter().map(|topic| ProducedTopic {
        name: topic.name.to_owned(),
        partitions: topic
            .partitions
            .iter()
            .map(|of| ProducedPartition {
                partition: of.partition,
                error: ErrorCode::UNSUPPORTED_VERSION,
                ..ProducedPartition::default()
            })
            .collect(),
    });
    ProduceResponse {
        topics: topics.collect(),
        throttle_ms: 0,
    }
}
