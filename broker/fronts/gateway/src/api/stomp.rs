//! `/v1/stomp`: sending, subscribing, acknowledgements and transactions.

use std::time::Duration;

use axum::Json;
use axum::extract::Path;
use axum::response::IntoResponse;
use front_clients::stomp::Client;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::amqp::refers_to_stream_queue;
use super::no_content;
use crate::call::{Call, parse_duration_param};
use crate::consume::response::Messages;
use crate::consume::settle::{self, Action};
use crate::consume::source::Source;
use crate::consume::subscription::Options;
use crate::consume::{self, AckMode, MAX_DURATION, Read, ReadParams, UNKNOWN_BACKLOG_WAIT};
use crate::error::{Error, Result};
use crate::publish::{HeaderParams, IdempotencyKeyParams, Published, idempotency};
use crate::session::token::Token;
use crate::session::transaction::{self, Step};

const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(60);
const DURABLE_HEADERS: [(&str, &str); 2] = [("durable", "true"), ("auto-delete", "false")];

/// Restores the destination's leading slash, which the URL path omits unless the client doubled it.
fn absolute_destination(path: &str) -> String {
    format!("/{}", path.strip_prefix('/').unwrap_or(path))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct SendParams {
    /// Returned in the response, which is the receipt.
    #[param(max_length = 255)]
    receipt: Option<String>,
    /// Hold the message until this transaction commits; answered with 202.
    transaction: Option<String>,
}

/// Send
#[utoipa::path(
    post, path = "/v1/stomp/{destination}", tag = "stomp",
    params(("destination" = String, Path, example = "queue/jobs"), SendParams, HeaderParams, IdempotencyKeyParams),
    request_body(content = String, content_type = "application/octet-stream"),
    responses(
        (status = 200, description = "Stored by every durable destination", body = Published),
        (status = 202, description = "Accepted, but not stored yet", body = Published),
    )
)]
pub(super) async fn send(Path(destination): Path<String>, call: Call) -> Result {
    let SendParams { receipt, transaction } = call.query()?;
    let call = &call;
    let destination = absolute_destination(&destination);
    let headers = call.headers_with_content_type()?;
    if receipt
        .as_ref()
        .is_some_and(|receipt| receipt.chars().count() > 255)
    {
        return Err(Error::invalid("receipt is longer than 255 characters"));
    }
    if let Some(text) = transaction {
        let token = Token::parse("transaction", &text)?;
        if call.is_peer(token.node) {
            return call.forward(token.node).await;
        }
        return Ok(Published {
            receipt,
            ..transaction::send(call, token.id, &destination, headers).await?
        }
        .into_response());
    }
    idempotency::publish_once(call, |id| async move {
        let mut client = Client::connect(call.clients(), call.principal()).await?;
        client.set_message_id(id.as_bytes());
        client.set_http_context(call.trace_context());
        client.publish(&destination, &headers, &call.body).await?;
        client.confirm().await?;
        Ok(Published {
            receipt,
            ..Published::default()
        })
    })
    .await
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct SubscribeParams {
    /// The ID of a durable subscription to a topic or an exchange, which is created if it does not exist.
    durable: Option<String>,
    /// An SQL-92 condition on the headers.
    selector: Option<String>,
}

/// Subscribe
///
/// `header` adds headers to the SUBSCRIBE frame, such as queue arguments.
#[utoipa::path(
    get, path = "/v1/stomp/{destination}", tag = "stomp",
    params(
        ("destination" = String, Path, example = "queue/jobs"),
        SubscribeParams, ReadParams, HeaderParams,
    ),
    responses((status = 200, description = "A batch, or one event per message",
        content((Messages = "application/json"), (String = "text/event-stream"))))
)]
pub(super) async fn read(Path(destination): Path<String>, call: Call) -> Result {
    let params = call.query::<SubscribeParams>()?;
    let read = Read::new(&call, AckMode::Manual)?;
    let destination = absolute_destination(&destination);
    if let Some(response) = read.resume().await? {
        return Ok(response);
    }
    let client = Box::new(subscribe(&call, &destination, &params, read.mode.max).await?);
    let options = Options {
        is_durable: params.durable.is_some()
            || queue_of(&destination).is_some_and(|queue| !refers_to_stream_queue(&call, None, queue)),
        latency: if is_live_subscription(&destination, &params) {
            Duration::ZERO
        } else {
            UNKNOWN_BACKLOG_WAIT
        },
        ..Options::default()
    };
    read.start(
        Source::Stomp {
            client,
            id: params.id().to_owned(),
            is_paused: false,
        },
        options,
    )
    .await
}

impl SubscribeParams {
    fn id(&self) -> &str {
        self.durable.as_deref().unwrap_or("http")
    }
}

fn queue_of(destination: &str) -> Option<&str> {
    destination
        .strip_prefix("/queue/")
        .or(destination.strip_prefix("/amq/queue/"))
}

fn is_live_subscription(destination: &str, params: &SubscribeParams) -> bool {
    params.durable.is_none()
        && (destination.starts_with("/topic/") || destination.starts_with("/exchange/amq.topic/"))
}

async fn subscribe(call: &Call, destination: &str, params: &SubscribeParams, window: u16) -> Result<Client> {
    let user_headers = call.user_headers()?;
    let window = window.to_string();
    if queue_of(destination).is_some() && params.durable.is_some() {
        return Err(Error::invalid("durable applies to topics and exchanges"));
    }
    if queue_of(destination).is_none()
        && user_headers
            .iter()
            .any(|(name, _)| matches!(&**name, "durable" | "persistent" | "auto-delete"))
    {
        return Err(Error::invalid(
            "use the parameter durable for a durable subscription",
        ));
    }
    let ack = if is_live_subscription(destination, params) {
        "auto"
    } else {
        "client-individual"
    };
    let mut headers = vec![
        ("destination", destination),
        ("id", params.id()),
        ("ack", ack),
        ("prefetch-count", &window),
    ];
    headers.extend(params.selector.as_deref().map(|selector| ("selector", selector)));
    headers.extend(params.durable.iter().flat_map(|_| DURABLE_HEADERS));
    let mut client = Client::connect(call.clients(), call.principal()).await?;
    client.call("SUBSCRIBE", &headers, &user_headers).await?;
    Ok(client)
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct UnsubscribeParams {
    /// End the subscription of this cursor, event ID or handle. Its leased messages are requeued.
    cursor: Option<String>,
    /// Delete this durable subscription with its messages.
    durable: Option<String>,
}

/// Unsubscribe
#[utoipa::path(
    delete, path = "/v1/stomp/{destination}", tag = "stomp",
    params(("destination" = String, Path, example = "queue/jobs"), UnsubscribeParams, HeaderParams),
    responses((status = 204, description = "Unsubscribed"))
)]
pub(super) async fn unsubscribe(Path(destination): Path<String>, call: Call) -> Result {
    let params = match call.query()? {
        UnsubscribeParams {
            cursor: Some(cursor),
            durable: None,
        } => return consume::close(&call, &cursor).await,
        UnsubscribeParams {
            cursor: None,
            durable: durable @ Some(_),
        } => SubscribeParams {
            durable,
            selector: None,
        },
        _ => return Err(Error::invalid("pass either cursor or durable")),
    };
    // UNSUBSCRIBE can only delete a subscription that is active on its connection, so subscribe first.
    let mut client = subscribe(&call, &absolute_destination(&destination), &params, 1).await?;
    client
        .call(
            "UNSUBSCRIBE",
            &[("id", params.id()), DURABLE_HEADERS[0], DURABLE_HEADERS[1]],
            &[],
        )
        .await?;
    no_content()
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct BeginParams {
    /// The transaction is aborted after this long; 60s by default.
    #[param(example = "60s")]
    timeout: Option<String>,
}

#[derive(Deserialize, Serialize, IntoParams, ToSchema)]
#[into_params(parameter_in = Query)]
pub(super) struct Transaction {
    transaction: String,
}

fn transaction_of(call: &Call) -> Result<Token> {
    Token::parse("transaction", &call.query::<Transaction>()?.transaction)
}

/// Begin a transaction
#[utoipa::path(
    put, path = "/v1/stomp/begin", tag = "stomp",
    params(BeginParams),
    responses((status = 200, description = "Begun", body = Transaction))
)]
pub(super) async fn begin(call: Call) -> Result<Json<Transaction>> {
    let timeout = parse_duration_param(
        "timeout",
        call.query::<BeginParams>()?.timeout.as_deref(),
        MAX_DURATION,
    )?
    .unwrap_or(TRANSACTION_TIMEOUT);
    Ok(Json(Transaction {
        transaction: transaction::begin(&call, timeout).await?.to_string(),
    }))
}

/// Commit a transaction
#[utoipa::path(
    put, path = "/v1/stomp/commit", tag = "stomp",
    params(Transaction),
    responses((status = 204, description = "Its messages and acknowledgements are stored"))
)]
pub(super) async fn commit(call: Call) -> Result {
    let token = transaction_of(&call)?;
    tokio::spawn(transaction::commit(call, token))
        .await
        .map_err(Error::unavailable)??;
    no_content()
}

/// Abort a transaction
#[utoipa::path(
    put, path = "/v1/stomp/abort", tag = "stomp",
    params(Transaction),
    responses((status = 204, description = "Aborted; its leases continue"))
)]
pub(super) async fn abort(call: Call) -> Result {
    Step::Abort.run(&call, transaction_of(&call)?).await?;
    no_content()
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct AckParams {
    handle: String,
    /// Take effect when this transaction commits.
    transaction: Option<String>,
}

/// Acknowledge a message
#[utoipa::path(
    put, path = "/v1/stomp/ack", tag = "stomp",
    params(AckParams),
    responses((status = 204, description = "Done"))
)]
pub(super) async fn ack(call: Call) -> Result {
    settle_message(&call, Action::Ack).await
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct NackParams {
    /// With false, the message is dead-lettered or dropped.
    requeue: Option<bool>,
}

/// Requeue or reject a message
#[utoipa::path(
    put, path = "/v1/stomp/nack", tag = "stomp",
    params(AckParams, NackParams),
    responses((status = 204, description = "Done"))
)]
pub(super) async fn nack(call: Call) -> Result {
    let NackParams { requeue } = call.query()?;
    settle_message(
        &call,
        if requeue.unwrap_or(true) {
            Action::Nack
        } else {
            Action::Reject
        },
    )
    .await
}

async fn settle_message(call: &Call, action: Action) -> Result {
    let params: AckParams = call.query()?;
    let settlements = vec![action.for_handle(&params.handle)?];
    match params.transaction {
        Some(text) => drop(
            Step::Add(settlements)
                .run(call, Token::parse("transaction", &text)?)
                .await?,
        ),
        None => settle::apply_on_owning_nodes(call, settlements).await?,
    }
    no_content()
}
