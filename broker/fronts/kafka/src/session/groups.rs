//! Group requests that depend on the connection or the version.

use mainstem_topics::error::Refused;
use mainstem_topics::groups::Caller;
use wire_kafka::ErrorCode;
use wire_kafka::messages::{
    ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatResponse, Coordinator as Found, DescribeGroupsRequest, DescribeGroupsResponse,
    DescribedConsumers, DescribedGroup, FindCoordinatorRequest, FindCoordinatorResponse, HeartbeatRequest,
    HeartbeatResponse, JoinGroupRequest, JoinGroupResponse, LeaveGroupRequest, LeaveGroupResponse,
    LeavingMember,
};

use crate::admin::acls::if_requested;
use crate::admin::brokers::id_of;
use crate::connection::{Context, dedup};

/// Describes the client for a request that joins a group. Only JoinGroup uses the version-dependent flags.
pub(crate) fn caller(context: &Context<'_>) -> Caller {
    Caller {
        client_id: context.client_id.unwrap_or_default().to_owned(),
        host: context.client.peer.ip().to_string(),
        requires_member_id: context.version >= 4,
        can_skip_assignment: context.version >= 9,
    }
}

/// Records the connection's member ID in a group for the list of connections, or with `None` that it is no member.
pub(crate) fn set_member(context: &Context<'_>, group: &str, member: Option<&str>) {
    let client = context.client;
    client
        .activity
        .lock()
        .set_member(&client.registration, group, member);
}

pub(crate) async fn join(context: &Context<'_>, request: JoinGroupRequest) -> JoinGroupResponse {
    let group = request.group.clone();
    let response = context.join(request, caller(context)).await;
    set_member(
        context,
        &group,
        response.error.is_none().then_some(&response.member),
    );
    response
}

pub(crate) async fn heartbeat(context: &Context<'_>, request: HeartbeatRequest) -> HeartbeatResponse {
    let response = context.heartbeat(&request).await;
    let is_member = response.error.is_none() || response.error == ErrorCode::REBALANCE_IN_PROGRESS;
    set_member(context, &request.group, is_member.then_some(&request.member));
    response
}

pub(crate) async fn consumer_group_heartbeat(
    context: &Context<'_>,
    request: ConsumerGroupHeartbeatRequest,
) -> ConsumerGroupHeartbeatResponse {
    let group = request.group.clone();
    let sent = request.member.clone();
    let response = context.consumer_group_heartbeat(request, caller(context)).await;
    let is_member = response.error.is_none() && response.epoch >= 0;
    let member = response.member.as_deref().unwrap_or(&sent);
    set_member(context, &group, is_member.then_some(member));
    response
}

pub(crate) async fn find_coordinator(
    context: &Context<'_>,
    request: FindCoordinatorRequest,
) -> FindCoordinatorResponse {
    let found = match request.kind {
        0 | 1 => coordinator(context).await,
        _ => Err((
            ErrorCode::INVALID_REQUEST,
            "only groups and transactions have a coordinator".to_owned(),
        )),
    };
    if request.kind == 0 {
        context.count_group_lookup(matches!(found, Err((ErrorCode::COORDINATOR_NOT_AVAILABLE, _))));
    }
    let coordinator_for = |key: String| {
        let allowed = match request.kind {
            0 => context.check_group(&key),
            1 => context.check_transactional_id(&key),
            _ => Ok(()),
        };
        let allowed = allowed.map_err(|error| (error, "permission denied".to_owned()));
        let (error, error_message, (node_id, host, port)) = match allowed.and_then(|()| found.clone()) {
            Ok(node) => (ErrorCode::NONE, None, node),
            Err((error, reason)) => (error, Some(reason), (-1, String::new(), -1)),
        };
        Found {
            key,
            node_id,
            host,
            port,
            error,
            error_message,
        }
    };
    if context.version < 4 {
        let only = coordinator_for(request.key);
        return FindCoordinatorResponse {
            error: only.error,
            error_message: only.error_message,
            node_id: only.node_id,
            host: only.host,
            port: only.port,
            ..FindCoordinatorResponse::default()
        };
    }
    FindCoordinatorResponse {
        coordinators: request.keys.into_iter().map(coordinator_for).collect(),
        ..FindCoordinatorResponse::default()
    }
}

async fn coordinator(context: &Context<'_>) -> Result<(i32, String, i32), Refused> {
    let id = id_of(context.coordinator().await?);
    let broker = context.brokers().await.into_iter().find(|broker| broker.id == id);
    let broker = broker.ok_or_else(|| {
        (
            ErrorCode::COORDINATOR_NOT_AVAILABLE,
            "coordinator address is unknown".to_owned(),
        )
    })?;
    Ok((broker.id, broker.host, broker.port.into()))
}

pub(crate) async fn leave(context: &Context<'_>, request: LeaveGroupRequest) -> LeaveGroupResponse {
    set_member(context, &request.group, None);
    let is_single = context.version < 3;
    let members = if is_single {
        vec![LeavingMember {
            member: request.member,
            ..LeavingMember::default()
        }]
    } else {
        request.members
    };
    let (error, members) = match context.leave(&request.group, members).await {
        Ok(left) => (
            left.first()
                .filter(|_| is_single)
                .map_or(ErrorCode::NONE, |member| member.error),
            left,
        ),
        Err(error) => (error, Vec::new()),
    };
    LeaveGroupResponse {
        throttle_ms: 0,
        error,
        members,
    }
}

pub(crate) async fn describe_groups(
    context: &Context<'_>,
    request: DescribeGroupsRequest,
) -> DescribeGroupsResponse {
    let mut groups = Vec::new();
    for group in dedup::unique_names(request.groups) {
        groups.push(match context.describe_classic(&group).await {
            Ok(described) => DescribedGroup {
                operations: if_requested(request.with_operations, || context.group_operations(&group)),
                ..described
            },
            Err(error) => DescribedGroup {
                error,
                group,
                ..DescribedGroup::default()
            },
        });
    }
    DescribeGroupsResponse {
        throttle_ms: 0,
        groups,
    }
}

pub(crate) async fn describe_consumer_groups(
    context: &Context<'_>,
    request: ConsumerGroupDescribeRequest,
) -> ConsumerGroupDescribeResponse {
    let mut groups = Vec::new();
    for group in dedup::unique_names(request.groups) {
        groups.push(match context.describe_assigned(&group).await {
            Ok(described) => DescribedConsumers {
                operations: if_requested(request.with_operations, || context.group_operations(&group)),
                ..described
            },
            Err(error) => DescribedConsumers {
                error,
                group,
                ..DescribedConsumers::default()
            },
        });
    }
    ConsumerGroupDescribeResponse {
        throttle_ms: 0,
        groups,
    }
}
