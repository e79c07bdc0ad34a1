//! Version differences of the transaction requests.

use wire_kafka::ErrorCode;
use wire_kafka::messages::{
    AddOffsetsToTxnRequest, AddOffsetsToTxnResponse, AddPartitionsToTxnRequest, AddPartitionsToTxnResponse,
    DescribeTransactionsRequest, DescribeTransactionsResponse, EndTxnRequest, EndTxnResponse,
    InitProducerIdRequest, InitProducerIdResponse, TxnOffsetCommitRequest, TxnOffsetCommitResponse,
};

use crate::connection::{Context, dedup};

/// From this version on, EndTxn and TxnOffsetCommit follow KIP-890.
const FIRST_KIP_890_VERSION: i16 = 5;

/// Maps `PRODUCER_FENCED` to `INVALID_PRODUCER_EPOCH` for request versions before `since`, which lack it.
fn downgrade_fenced(context: &Context<'_>, error: &mut ErrorCode, since: i16) {
    if *error == ErrorCode::PRODUCER_FENCED && context.version < since {
        *error = ErrorCode::INVALID_PRODUCER_EPOCH;
    }
}

pub(crate) async fn init_producer(
    context: &Context<'_>,
    request: InitProducerIdRequest,
) -> InitProducerIdResponse {
    let mut response = context.init_producer(request).await;
    downgrade_fenced(context, &mut response.error, 4);
    response
}

pub(crate) async fn add_partitions(
    context: &Context<'_>,
    request: AddPartitionsToTxnRequest,
) -> AddPartitionsToTxnResponse {
    let mut response = context.add_partitions(request).await;
    for partition in response.topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
        downgrade_fenced(context, &mut partition.error, 2);
    }
    response
}

pub(crate) async fn add_offsets(
    context: &Context<'_>,
    request: AddOffsetsToTxnRequest,
) -> AddOffsetsToTxnResponse {
    let id = request.transactional_id.clone();
    let mut response = context.add_offsets(request).await;
    if response.error.is_none() {
        context.expect_offsets(id);
    }
    downgrade_fenced(context, &mut response.error, 2);
    response
}

pub(crate) async fn end_transaction(context: &Context<'_>, request: EndTxnRequest) -> EndTxnResponse {
    let mut response = context
        .end_transaction(request, context.version >= FIRST_KIP_890_VERSION)
        .await;
    downgrade_fenced(context, &mut response.error, 2);
    response
}

pub(crate) async fn txn_offset_commit(
    context: &Context<'_>,
    request: TxnOffsetCommitRequest,
) -> TxnOffsetCommitResponse {
    context
        .commit_in_transaction(request, context.version >= FIRST_KIP_890_VERSION)
        .await
}

pub(crate) async fn describe_transactions(
    context: &Context<'_>,
    mut request: DescribeTransactionsRequest,
) -> DescribeTransactionsResponse {
    request.transactional_ids = dedup::unique_names(request.transactional_ids);
    context.describe_transactions(request).await
}
