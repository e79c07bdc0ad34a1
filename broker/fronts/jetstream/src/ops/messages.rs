//! `STREAM.MSG.GET` and `STREAM.MSG.DELETE`.

use serde::Serialize;

use super::Context;
use crate::error::ApiError;
use crate::json::info::{StoredMessage, Success};
use crate::json::request::{MessageDelete, MessageGet};

#[derive(Debug, Default, Serialize)]
pub(super) struct MessageGetResponse {
    #[serde(skip_serializing_if = "Option::is_none")]
    message: Option<StoredMessage>,
}

pub(super) async fn get(context: &Context<'_>, stream: &str) -> Result<MessageGetResponse, ApiError> {
    context.expect_body()?;
    let get: MessageGet = context.parse_body()?;
    let is_batch = get.batch > 0 || get.max_bytes > 0;
    let single = MessageGet {
        multi_last: Vec::new(),
        ..get.clone()
    };
    if is_batch || get.is_contradictory() || !single.has_selector() {
        return Err(ApiError::bad_request());
    }
    let message = context
        .streams
        .reads()
        .get_message(context.account, stream, get.to_single_query())
        .await?;
    if !context.request.reader.may_read(&message.subject) {
        return Err(ApiError::denied());
    }
    Ok(MessageGetResponse {
        message: Some(StoredMessage::new(message, !get.no_hdr)),
    })
}

pub(super) async fn delete(context: &Context<'_>, stream: &str) -> Result<Success, ApiError> {
    context.expect_body()?;
    let delete: MessageDelete = context.parse_body()?;
    context
        .streams
        .delete_message(context.account, stream, delete.seq, !delete.no_erase)
        .await?;
    Ok(Success::DONE)
}
