//! CreateTopics, CreatePartitions and DeleteTopics.

use mainstem_streams::config::StreamConfig;
use mainstem_topics::TopicSpec;
use mainstem_topics::error::Refused;
use wire_kafka::ErrorCode;
use wire_kafka::messages::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreatePartitionsTopic, CreatePartitionsTopicResult,
    CreateTopicsRequest, CreateTopicsResponse, CreatedTopic, DeleteTopicsRequest, DeleteTopicsResponse,
    DeletedTopic, DeletedTopicResult, NewTopic,
};

use crate::admin::configs::{describe_topic_configs, to_created_config};
use crate::connection::Context;

/// Maximum number of entries in a CreateTopics or DescribeConfigs request, whose response lists all settings of each entry.
pub(crate) const MAX_DESCRIBED: usize = 20_000;
pub(crate) const MANUAL_ASSIGNMENT_UNSUPPORTED: &str = "manual replica assignment is not supported";

pub(crate) fn too_many_entries() -> String {
    format!("the request has more than {MAX_DESCRIBED} entries")
}

pub(crate) async fn create(context: &Context<'_>, request: &CreateTopicsRequest) -> CreateTopicsResponse {
    let mut topics = Vec::with_capacity(request.topics.len());
    for wanted in &request.topics {
        let result = if topics.len() < MAX_DESCRIBED {
            create_one(context, wanted, request.validate_only).await
        } else {
            Err((ErrorCode::POLICY_VIOLATION, too_many_entries()))
        };
        topics.push(match result {
            Ok((partitions, config)) => CreatedTopic {
                name: wanted.name.clone(),
                id: context
                    .topic(&wanted.name)
                    .map(|topic| topic.id)
                    .unwrap_or_default(),
                partitions: partitions as i32,
                replicas: config.num_replicas as i16,
                configs: Some(
                    describe_topic_configs(context.client, &config)
                        .into_iter()
                        .map(to_created_config)
                        .collect(),
                ),
                ..CreatedTopic::default()
            },
            Err((error, reason)) => CreatedTopic {
                name: wanted.name.clone(),
                error,
                error_message: (!reason.is_empty()).then_some(reason),
                configs: Some(Vec::new()),
                ..CreatedTopic::default()
            },
        });
    }
    CreateTopicsResponse {
        throttle_ms: 0,
        topics,
    }
}

async fn create_one(
    context: &Context<'_>,
    wanted: &NewTopic,
    validate_only: bool,
) -> Result<(u32, StreamConfig), Refused> {
    if !assigns_all_brokers(
        context,
        wanted
            .assignments
            .iter()
            .map(|assignment| &assignment.brokers)
            .collect(),
    )
    .await
    {
        return Err((
            ErrorCode::INVALID_REPLICA_ASSIGNMENT,
            MANUAL_ASSIGNMENT_UNSUPPORTED.to_owned(),
        ));
    }
    let (partitions, replicas) = match wanted.assignments.first() {
        Some(first) => (wanted.assignments.len() as i32, first.brokers.len() as i16),
        None => (wanted.partitions, wanted.replicas),
    };
    let spec = TopicSpec {
        name: &wanted.name,
        partitions: (partitions != -1).then_some(partitions),
        replicas: (replicas != -1).then_some(replicas),
        settings: wanted
            .configs
            .iter()
            .map(|config| (config.name.clone(), config.value.clone()))
            .collect(),
    };
    context.create_topic(&spec, validate_only).await
}

/// Whether every replica assignment lists all brokers, the only placement that can be guaranteed.
async fn assigns_all_brokers(context: &Context<'_>, wanted: Vec<&Vec<i32>>) -> bool {
    if wanted.is_empty() {
        return true;
    }
    let all = context.brokers().await;
    wanted
        .iter()
        .all(|ids| ids.len() == all.len() && all.iter().all(|broker| ids.contains(&broker.id)))
}

pub(crate) async fn delete(context: &Context<'_>, request: DeleteTopicsRequest) -> DeleteTopicsResponse {
    let named = request.names.into_iter().map(|name| DeletedTopic {
        name: Some(name),
        ..DeletedTopic::default()
    });
    let mut topics = Vec::new();
    for DeletedTopic { name, id } in request.topics.into_iter().chain(named) {
        let name = name.or_else(|| Some(context.topic_by_id(&id)?.name));
        let deleted = match &name {
            Some(name) => context.delete_topic(name).await,
            None => Err((ErrorCode::UNKNOWN_TOPIC_ID, String::new())),
        };
        let (error, reason) = deleted.err().unwrap_or_default();
        topics.push(DeletedTopicResult {
            name,
            id,
            error,
            error_message: (!reason.is_empty()).then_some(reason),
        });
    }
    DeleteTopicsResponse {
        throttle_ms: 0,
        topics,
    }
}

pub(crate) async fn create_partitions(
    context: &Context<'_>,
    request: CreatePartitionsRequest,
) -> CreatePartitionsResponse {
    let mut topics = Vec::with_capacity(request.topics.len());
    for wanted in request.topics {
        let grown = add_partitions(context, &wanted, request.validate_only).await;
        let (error, reason) = grown.err().unwrap_or_default();
        topics.push(CreatePartitionsTopicResult {
            name: wanted.name,
            error,
            error_message: (!reason.is_empty()).then_some(reason),
        });
    }
    CreatePartitionsResponse {
        throttle_ms: 0,
        topics,
    }
}

async fn add_partitions(
    context: &Context<'_>,
    wanted: &CreatePartitionsTopic,
    validate_only: bool,
) -> Result<(), Refused> {
    let replicas = context
        .topic(&wanted.name)
        .map(|topic| topic.config.num_replicas.max(1));
    let assignments: Vec<_> = wanted
        .assignments
        .iter()
        .flatten()
        .map(|assignment| &assignment.brokers)
        .collect();
    let changes_replica_count = assignments
        .iter()
        .any(|brokers| replicas.is_some_and(|replicas| brokers.len() as i32 != replicas));
    if changes_replica_count || !assigns_all_brokers(context, assignments).await {
        return Err((
            ErrorCode::INVALID_REPLICA_ASSIGNMENT,
            MANUAL_ASSIGNMENT_UNSUPPORTED.to_owned(),
        ));
    }
    context
        .grow_topic(&wanted.name, wanted.count, validate_only)
        .await
}
