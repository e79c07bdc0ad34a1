//! Handlers of JetStream API requests, one file per group of related operations.

mod account;
mod consumer_control;
mod consumer_create;
mod consumers;
mod import;
mod leaders;
mod maintenance;
mod messages;
mod nodes;
pub(super) mod stream_create;
mod streams;

use std::sync::Arc;

use mainstem_streams::Streams;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::JetStream;
use super::api::Request;
use super::error::ApiError;
use super::json::{self, info::Success};
use super::subject::Op;

/// Page size of name listings.
const NAMES_PAGE_SIZE: usize = 1024;
/// Page size of detailed listings.
const LIST_PAGE_SIZE: usize = 256;

/// An encoded API response.
pub(crate) struct ApiResponse {
    /// `None` if the outcome is unknown, in which case no response is sent.
    pub(crate) json: Option<Vec<u8>>,
    pub(crate) failed: bool,
    /// Whether the service was temporarily unavailable, so that the request had no effect.
    pub(crate) is_unavailable: bool,
}

/// The request and the services that a handler needs.
struct Context<'a> {
    jetstream: &'a JetStream,
    streams: &'a Streams,
    account: &'a str,
    request: &'a Request,
}

impl Context<'_> {
    /// The grant to store with the stream or push consumer that the request creates or updates.
    fn route_grant(&self) -> Option<String> {
        let grant = self.request.owner.as_deref()?;
        Some(self.jetstream.front.access.to_route_grant(grant))
    }

    fn body(&self) -> &[u8] {
        &self.request.body
    }

    fn parse_body<Body: DeserializeOwned + Default>(&self) -> Result<Body, ApiError> {
        json::parse_body(self.body(), self.jetstream.config.strict)
    }

    /// Parses the body, treating one that does not look like JSON as empty.
    fn parse_optional_body<Body: DeserializeOwned + Default>(&self) -> Result<Body, ApiError> {
        json::parse_optional_body(self.body(), self.jetstream.config.strict)
    }

    fn expect_empty(&self) -> Result<(), ApiError> {
        if json::is_empty(self.body()) {
            Ok(())
        } else {
            Err(ApiError::payload_not_empty())
        }
    }

    fn expect_body(&self) -> Result<(), ApiError> {
        if json::is_empty(self.body()) {
            Err(ApiError::bad_request())
        } else {
            Ok(())
        }
    }

    fn domain(&self) -> Option<Box<str>> {
        self.jetstream.config.domain.clone()
    }
}

/// Executes a request on this node.
pub(crate) async fn execute(jetstream: &Arc<JetStream>, request: &Request) -> ApiResponse {
    let streams = jetstream.streams();
    let op = Op::parse(&request.subject);
    let (Some(streams), Some(op)) = (streams, op) else {
        return build_response::<Success>("system", &Err(ApiError::bad_request()));
    };
    let context = Context {
        jetstream,
        streams: &streams,
        account: &request.account.name,
        request,
    };
    run(op, &context).await
}

/// Builds the error response for a request that could not be dispatched.
pub(crate) fn refuse(error: &ApiError) -> ApiResponse {
    build_response::<Success>("system", &Err(error.clone()))
}

async fn run(op: Op<'_>, context: &Context<'_>) -> ApiResponse {
    match op {
        Op::AccountInfo => run_checked("account_info", context, account::info(context)).await,
        Op::StreamCreate { stream } => {
            run_checked("stream_create", context, stream_create::create(context, stream)).await
        }
        Op::StreamUpdate { stream } => {
            run_checked("stream_update", context, stream_create::update(context, stream)).await
        }
        Op::StreamImport { stream } => {
            run_checked("stream_import", context, import::import(context, stream)).await
        }
        Op::StreamNames => run_checked("stream_names", context, streams::names(context)).await,
        Op::StreamList => run_checked("stream_list", context, streams::list(context)).await,
        Op::StreamInfo { stream } => {
            run_checked("stream_info", context, streams::info(context, stream)).await
        }
        Op::StreamDelete { stream } => {
            run_checked("stream_delete", context, streams::delete(context, stream)).await
        }
        Op::StreamPurge { stream } => {
            run_checked("stream_purge", context, streams::purge(context, stream)).await
        }
        Op::MessageGet { stream } => {
            run_checked("stream_msg_get", context, messages::get(context, stream)).await
        }
        Op::MessageDelete { stream } => {
            run_checked("stream_msg_delete", context, messages::delete(context, stream)).await
        }
        Op::ConsumerCreate(subject) => {
            run_checked(
                "consumer_create",
                context,
                consumer_create::create(context, subject),
            )
            .await
        }
        Op::ConsumerNames { stream } => {
            run_checked("consumer_names", context, consumers::names(context, stream)).await
        }
        Op::ConsumerList { stream } => {
            run_checked("consumer_list", context, consumers::list(context, stream)).await
        }
        Op::ConsumerInfo { stream, consumer } => {
            run_checked(
                "consumer_info",
                context,
                consumers::info(context, stream, consumer),
            )
            .await
        }
        Op::ConsumerDelete { stream, consumer } => {
            run_checked(
                "consumer_delete",
                context,
                consumers::delete(context, stream, consumer),
            )
            .await
        }
        Op::ConsumerControl {
            verb,
            stream,
            consumer,
        } => consumer_control::execute(context, verb, stream, consumer).await,
        Op::StreamStepDown { stream } => {
            run_checked(
                "stream_leader_stepdown",
                context,
                leaders::step_down_stream(context, stream),
            )
            .await
        }
        Op::ConsumerStepDown { stream, consumer } => {
            run_checked(
                "consumer_leader_stepdown",
                context,
                leaders::step_down_consumer(context, stream, consumer),
            )
            .await
        }
        Op::StreamPeerRemove { stream } => {
            run_checked("stream_remove_peer", context, nodes::remove_peer(context, stream)).await
        }
        Op::ServerRemove => run_checked("meta_server_remove", context, nodes::remove_server(context)).await,
        Op::Nodes(verb) => nodes::execute(context, verb).await,
        Op::MetaStepDown => {
            run_checked(
                "meta_leader_stepdown",
                context,
                leaders::step_down_metadata(context),
            )
            .await
        }
        // These operations have their own handlers and never reach this function.
        Op::Transfer(_) | Op::Next { .. } | Op::DirectGet { .. } | Op::DirectGetLast { .. } => {
            build_response::<Success>("system", &Err(ApiError::bad_request()))
        }
    }
}

/// Runs an operation if the API level is supported and the account has JetStream, and encodes the result.
async fn run_checked<Body: Serialize + Default>(
    kind: &str,
    context: &Context<'_>,
    operation: impl Future<Output = Result<Body, ApiError>>,
) -> ApiResponse {
    let result = if context.request.requires_newer_api {
        Err(ApiError::required_api_level())
    } else if !context.request.enabled {
        Err(ApiError::not_enabled_for_account())
    } else {
        operation.await
    };
    build_response(kind, &result)
}

fn build_response<Body: Serialize + Default>(kind: &str, result: &Result<Body, ApiError>) -> ApiResponse {
    let error = result.as_ref().err();
    let should_respond = error.is_none_or(ApiError::should_respond);
    ApiResponse {
        json: should_respond.then(|| json::encode_response(kind, result)),
        failed: error.is_some(),
        is_unavailable: error.is_some_and(ApiError::is_unavailable),
    }
}
