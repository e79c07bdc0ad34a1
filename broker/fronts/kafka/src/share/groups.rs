//! The requests that a share group's coordinator answers.

use mainstem_topics::error::error_fields;
use mainstem_topics::groups::share::ShareOffsetReset;
use wire_kafka::messages::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse, AlteredShareTopic,
    DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsResponse, DeletedShareTopic,
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsResponse, DescribedShareGroup,
    PartitionOutcome, ShareGroupDescribeRequest, ShareGroupDescribeResponse, ShareGroupHeartbeatRequest,
    ShareGroupHeartbeatResponse, ShareOffsetsGroup,
};

use crate::admin::acls::if_requested;
use crate::connection::{Context, dedup};
use crate::session::groups::{caller, set_member};

pub(crate) async fn heartbeat(
    context: &Context<'_>,
    request: ShareGroupHeartbeatRequest,
) -> ShareGroupHeartbeatResponse {
    let response = context.share_group_heartbeat(&request, caller(context)).await;
    let is_member = response.error.is_none() && response.epoch >= 0;
    set_member(context, &request.group, is_member.then_some(&request.member));
    response
}

pub(crate) async fn describe(
    context: &Context<'_>,
    request: ShareGroupDescribeRequest,
) -> ShareGroupDescribeResponse {
    let mut response = ShareGroupDescribeResponse::default();
    for group in dedup::unique_names(request.groups) {
        response
            .groups
            .push(match context.describe_share_group(&group).await {
                Ok(described) => DescribedShareGroup {
                    operations: if_requested(request.with_operations, || context.group_operations(&group)),
                    ..described
                },
                Err(refusal) => {
                    let (error, error_message) = error_fields(Err(refusal));
                    DescribedShareGroup {
                        error,
                        error_message,
                        group,
                        ..DescribedShareGroup::default()
                    }
                }
            });
    }
    response
}

pub(crate) async fn describe_offsets(
    context: &Context<'_>,
    mut request: DescribeShareGroupOffsetsRequest,
) -> DescribeShareGroupOffsetsResponse {
    // Repeating a group would multiply the size of the response.
    let mut seen = std::collections::BTreeSet::new();
    request.groups.retain(|query| seen.insert(query.group.clone()));
    let mut response = DescribeShareGroupOffsetsResponse::default();
    for query in request.groups {
        let mut group = ShareOffsetsGroup::default();
        match context.share_offsets(&query.group, query.topics).await {
            Ok(topics) => group.topics = topics,
            Err(refusal) => (group.error, group.error_message) = error_fields(Err(refusal)),
        }
        group.group = query.group;
        response.groups.push(group);
    }
    response
}

pub(crate) async fn alter_offsets(
    context: &Context<'_>,
    mut request: AlterShareGroupOffsetsRequest,
) -> AlterShareGroupOffsetsResponse {
    let topics = request
        .topics
        .iter_mut()
        .map(|topic| (&topic.name, &mut topic.partitions));
    dedup::retain_unique_partitions(topics, |item| item.partition);
    let mut resets = Vec::new();
    for topic in &request.topics {
        resets.extend(topic.partitions.iter().map(|item| ShareOffsetReset {
            topic: &topic.name,
            partition: item.partition,
            offset: item.start_offset,
        }));
    }
    let mut response = AlterShareGroupOffsetsResponse::default();
    let mut outcomes = match context.reset_share_offsets(&request.group, &resets).await {
        Ok(outcomes) => outcomes.into_iter(),
        Err(refusal) => {
            (response.error, response.error_message) = error_fields(Err(refusal));
            return response;
        }
    };
    for topic in &request.topics {
        let partitions = topic.partitions.iter().zip(&mut outcomes).map(|(item, outcome)| {
            let (error, error_message) = error_fields(outcome);
            PartitionOutcome {
                partition: item.partition,
                error,
                error_message,
            }
        });
        response.topics.push(AlteredShareTopic {
            name: topic.name.clone(),
            id: context.visible_topic_id(&topic.name),
            partitions: partitions.collect(),
        });
    }
    response
}

pub(crate) async fn delete_offsets(
    context: &Context<'_>,
    request: DeleteShareGroupOffsetsRequest,
) -> DeleteShareGroupOffsetsResponse {
    let names = dedup::unique_names(request.topics.into_iter().map(|topic| topic.name).collect());
    let mut response = DeleteShareGroupOffsetsResponse::default();
    match context.delete_share_offsets(&request.group, &names).await {
        Ok(outcomes) => {
            for (name, outcome) in names.into_iter().zip(outcomes) {
                let (error, error_message) = error_fields(outcome);
                response.topics.push(DeletedShareTopic {
                    id: context.visible_topic_id(&name),
                    name,
                    error,
                    error_message,
                });
            }
        }
        Err(refusal) => (response.error, response.error_message) = error_fields(Err(refusal)),
    }
    response
}
