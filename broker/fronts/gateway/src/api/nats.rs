//! `/v1/nats`: publish, subscribe and request.

use std::time::Duration;

use axum::extract::Path;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderName, HeaderValue};
use axum::response::IntoResponse;
use front_clients::Kind;
use front_clients::nats::{Client, Publish, Pull, Start};
use serde::Deserialize;
use utoipa::IntoParams;

use super::no_content;
use crate::call::{Call, HEADER_PREFIX, parse_duration_param};
use crate::consume::response::Messages;
use crate::consume::source::Source;
use crate::consume::subscription::Options;
use crate::consume::{self, AckMode, MAX_DURATION, Read, ReadParams};
use crate::error::{Error, Result};
use crate::publish::{HeaderParams, IdempotencyKeyParams, Published, idempotency};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Common HTTP clients refuse a response with more than 100 headers.
const MAX_RESPONSE_HEADERS: usize = 80;

fn connect(call: &Call) -> Client {
    Client::connect(call.clients(), call.principal())
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct PublishParams {
    /// The subject for responses.
    reply_to: Option<String>,
}

/// Publish
#[utoipa::path(
    post, path = "/v1/nats/{subject}", tag = "nats",
    params(("subject" = String, Path, example = "orders.new"), PublishParams, HeaderParams, IdempotencyKeyParams),
    request_body(content = String, content_type = "application/octet-stream"),
    responses((status = 200, description = "Stored by every durable destination", body = Published))
)]
pub(super) async fn publish(Path(subject): Path<String>, call: Call) -> Result {
    let params = call.query::<PublishParams>()?;
    let headers = call.headers_with_content_type()?;
    let message = Publish {
        subject: &subject,
        reply: params.reply_to.as_deref().unwrap_or_default(),
        headers: &headers,
        payload: &call.body,
        ..Publish::default()
    };
    let client = connect(&call);
    client.set_http_context(call.trace_context());
    idempotency::publish_once(&call, |id| async move {
        let receipt = client.publish(&Publish { id: &id, ..message }).await?.await?;
        let (stream, sequence) = receipt.position.unzip();
        Ok(Published {
            duplicate: receipt.duplicate,
            stream,
            sequence,
            ..Published::default()
        })
    })
    .await
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct SubscribeParams {
    /// Share live messages with the other members of this queue group.
    queue: Option<String>,
    /// Read through this durable pull consumer, which is created if it does not exist.
    durable: Option<String>,
    /// Replay a stream, or start a new durable consumer, from `all`, `new`, `last`, `last_per_subject`, a sequence or an RFC 3339 time.
    #[param(example = "all")]
    replay: Option<String>,
    /// By default, the stream that captures the subject.
    stream: Option<String>,
}

/// Subscribe
#[utoipa::path(
    get, path = "/v1/nats/{subject}", tag = "nats",
    params(
        ("subject" = String, Path, example = "orders.new"),
        SubscribeParams, ReadParams,
        ("also" = Option<Vec<String>>, Query, description = "More filters."),
    ),
    responses((status = 200, description = "A batch, or one event per message",
        content((Messages = "application/json"), (String = "text/event-stream"))))
)]
pub(super) async fn read(Path(subject): Path<String>, call: Call) -> Result {
    let params = call.query::<SubscribeParams>()?;
    let read = Read::new(&call, AckMode::Manual)?;
    let filters = consume::filters(&call, subject)?;
    let is_durable = params.durable.is_some();
    let is_replay = params.durable.is_none() && (params.replay.is_some() || params.stream.is_some());
    if !is_replay && let Some(response) = read.resume().await? {
        return Ok(response);
    }
    let mut client = connect(&call);
    if is_durable || is_replay {
        if params.queue.is_some() || filters.len() > 1 {
            return Err(Error::invalid(
                "queue and also apply to live subscriptions only; readers of one durable already share its messages",
            ));
        }
        let next = if is_replay { read.next_position()? } else { None };
        let start = next.map_or_else(
            || parse_replay_start(params.replay.as_deref().unwrap_or("all")),
            |next| Ok(Start::Sequence(next)),
        )?;
        let pull = Pull::open(
            client,
            &filters[0],
            params.stream.as_deref(),
            params.durable.as_deref(),
            &start,
        )
        .await?;
        return read
            .start(
                Source::Stream(Box::new(pull)),
                Options {
                    is_durable,
                    is_replay,
                    ..Options::default()
                },
            )
            .await;
    }
    let is_single_batch = !read.mode.is_event_stream && read.keep.is_none_or(|keep| keep.is_zero());
    for filter in &filters {
        client
            .subscribe_up_to(
                filter,
                params.queue.as_deref(),
                if is_single_batch { read.mode.max.into() } else { 0 },
            )
            .await?;
    }
    read.start(
        Source::Nats(Box::new(client)),
        Options {
            is_shared: params.queue.is_some(),
            group: params.queue,
            ..Options::default()
        },
    )
    .await
}

fn parse_replay_start(text: &str) -> Result<Start> {
    Ok(match (text, text.parse::<u64>()) {
        ("all", _) | (_, Ok(0)) => Start::All,
        ("new", _) => Start::New,
        ("last", _) => Start::Last,
        ("last_per_subject", _) => Start::LastPerSubject,
        (_, Ok(sequence)) => Start::Sequence(sequence),
        // An unescaped plus sign arrives as a space.
        _ if text.contains('T') => Start::Time(text.replace(' ', "+")),
        _ => {
            return Err(Error::invalid(format!(
                "invalid replay {text:?}: expected all, new, last, last_per_subject, a sequence or an RFC 3339 time"
            )));
        }
    })
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct RequestParams {
    /// 5s by default.
    #[param(example = "5s")]
    timeout: Option<String>,
}

/// Request
///
/// Fails with 404 if there is no responder, and with 504 after the timeout.
#[utoipa::path(
    put, path = "/v1/nats/{subject}", tag = "nats",
    params(("subject" = String, Path, example = "orders.new"), RequestParams, HeaderParams),
    request_body(content = String, content_type = "application/octet-stream"),
    responses((status = 200, description = "The response, with `X-Header-*`", content_type = "*/*"))
)]
pub(super) async fn request(Path(subject): Path<String>, call: Call) -> Result {
    call.caller.admit_messages(1, call.body.len()).await?;
    let timeout = parse_duration_param(
        "timeout",
        call.query::<RequestParams>()?.timeout.as_deref(),
        MAX_DURATION,
    )?
    .unwrap_or(REQUEST_TIMEOUT);
    let headers = call.headers_with_content_type()?;
    let message = Publish {
        subject: &subject,
        headers: &headers,
        payload: &call.body,
        ..Publish::default()
    };
    let client = connect(&call);
    client.set_http_context(call.trace_context());
    let reply = client
        .request(&message, timeout)
        .await
        .map_err(|error| match error.kind {
            Kind::Timeout => {
                Kind::Timeout.with_message(format!("no response on {subject:?} within {timeout:?}"))
            }
            _ => error,
        })?;
    let mut response = reply.payload.clone().into_response();
    for (name, value) in reply.headers.iter().take(MAX_RESPONSE_HEADERS) {
        let Ok(value) = HeaderValue::from_bytes(value.as_bytes()) else {
            continue;
        };
        if name.eq_ignore_ascii_case("content-type") {
            response.headers_mut().insert(CONTENT_TYPE, value);
        } else if let Ok(name) = HeaderName::try_from(format!("{HEADER_PREFIX}{name}")) {
            response.headers_mut().append(name, value);
        }
    }
    Ok(response)
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct UnsubscribeParams {
    /// End the subscription of this cursor or event ID.
    cursor: Option<String>,
    /// Delete this durable consumer.
    durable: Option<String>,
    /// By default, the stream that captures the subject.
    stream: Option<String>,
}

/// Unsubscribe
#[utoipa::path(
    delete, path = "/v1/nats/{subject}", tag = "nats",
    params(("subject" = String, Path, example = "orders.new"), UnsubscribeParams),
    responses((status = 204, description = "Unsubscribed"))
)]
pub(super) async fn unsubscribe(Path(subject): Path<String>, call: Call) -> Result {
    let params: UnsubscribeParams = call.query()?;
    match (params.cursor, params.durable) {
        (Some(cursor), None) => return consume::close(&call, &cursor).await,
        (None, Some(durable)) => {
            connect(&call)
                .delete_durable(&subject, params.stream.as_deref(), &durable)
                .await?
        }
        _ => return Err(Error::invalid("pass either cursor or durable")),
    }
    no_content()
}
