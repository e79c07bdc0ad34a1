//! The OffsetFetch request.

use wire_kafka::ErrorCode;
use wire_kafka::messages::{
    FoundOffset, FoundOffsetsGroup, FoundOffsetsTopic, OffsetFetchRequest, OffsetFetchResponse, OffsetsGroup,
    OffsetsTopic,
};

use crate::connection::{Context, dedup};

/// Once a response is this large, its remaining groups are rejected.
const MAX_RESPONSE_BYTES: usize = 32 << 20;

pub(crate) async fn respond(context: &Context<'_>, request: OffsetFetchRequest) -> OffsetFetchResponse {
    let mut response = OffsetFetchResponse::default();
    if context.version < 8 {
        match fetch(
            context,
            &request.group,
            request.topics.clone(),
            request.must_be_stable,
        )
        .await
        {
            Ok(topics) => response.topics = topics,
            Err(error) if context.version < 2 => {
                response.topics = request
                    .topics
                    .into_iter()
                    .flatten()
                    .map(|topic| topic_with_error(topic, error))
                    .collect()
            }
            Err(error) => response.error = error,
        }
    }
    let mut bytes = 0;
    for OffsetsGroup { group, topics, .. } in request.groups {
        let found = match context.client.memory.reserve(bytes) {
            _ if bytes > MAX_RESPONSE_BYTES => Err(ErrorCode::POLICY_VIOLATION),
            // The memory budget is exhausted. Clients retry on this code.
            false if bytes > 0 => Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS),
            _ => fetch(context, &group, topics, request.must_be_stable).await,
        };
        let (error, topics) =
            found.map_or_else(|error| (error, Vec::new()), |topics| (ErrorCode::NONE, topics));
        bytes += topics.iter().map(estimated_bytes).sum::<usize>();
        response.groups.push(FoundOffsetsGroup { group, topics, error });
    }
    response
}

async fn fetch(
    context: &Context<'_>,
    group: &str,
    topics: Option<Vec<OffsetsTopic>>,
    must_be_stable: bool,
) -> Result<Vec<FoundOffsetsTopic>, ErrorCode> {
    // Any node serves named partitions once there is a coordinator. For all partitions, the client must find the coordinator.
    let names_partitions = topics.iter().flatten().any(|topic| !topic.partitions.is_empty());
    let found = context.fetch_committed_offsets(group, dedup_partitions(topics), must_be_stable);
    match found.await {
        Err(error) if names_partitions => Err(context.retriable_offset_fetch_error(error)),
        result => result,
    }
}

fn dedup_partitions(mut topics: Option<Vec<OffsetsTopic>>) -> Option<Vec<OffsetsTopic>> {
    dedup::retain_unique_partitions(
        topics
            .iter_mut()
            .flatten()
            .map(|topic| (&topic.name, &mut topic.partitions)),
        |partition| *partition,
    );
    topics
}

fn estimated_bytes(topic: &FoundOffsetsTopic) -> usize {
    let partitions = topic
        .partitions
        .iter()
        .map(|offset| size_of::<FoundOffset>() + offset.metadata.as_ref().map_or(0, String::len));
    size_of::<FoundOffsetsTopic>() + topic.name.len() + partitions.sum::<usize>()
}

/// Sets `error` on every partition, because version 1 has no group-level error code.
fn topic_with_error(topic: OffsetsTopic, error: ErrorCode) -> FoundOffsetsTopic {
    let failed_partition = |partition| FoundOffset {
        partition,
        offset: -1,
        metadata: Some(String::new()),
        error,
        ..FoundOffset::default()
    };
    FoundOffsetsTopic {
        name: topic.name,
        partitions: topic.partitions.into_iter().map(failed_partition).collect(),
    }
}
